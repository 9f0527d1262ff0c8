//! A PostgreSQL server of one's own, for the demo, the bench and tests.
//!
//! It is made from Debian's packages, as the user postgres where root asks for it, and ends with the process that
//! started it, however that ends: a shell between the two sees that its input is over.

mod installed;
mod server;

pub use installed::Installed;
pub use server::{START_TIMEOUT, Server};

/// Why there is no server.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// PostgreSQL is not on this machine, or is too old.
    #[error(
        "{0}; PostgreSQL 13 or later is needed: apt-get install postgresql, or set PG_BINDIR to its programs"
    )]
    NotInstalled(String),
    /// The operating system refused something.
    #[error("PostgreSQL's server: {0}")]
    Io(#[from] std::io::Error),
    /// It did not start, or not end.
    #[error("PostgreSQL's server: {0}")]
    Server(String),
}
