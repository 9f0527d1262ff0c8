//! Holds the formats that all libraries share, and what the coordinator says about the databases.

pub(crate) mod directory;
pub(crate) mod headers;
pub(crate) mod tree;
pub(crate) mod wire;
pub(crate) mod work;
