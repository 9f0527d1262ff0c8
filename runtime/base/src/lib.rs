//! Plumbing that needs neither a network nor a store, so that the journal and the libraries can both use it.

pub mod histogram;
pub mod text_file;
