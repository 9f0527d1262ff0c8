//! The operators' page, with real servers.

mod browser;
mod http;
mod troubles;
