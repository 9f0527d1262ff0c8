//! Runs a temporary PostgreSQL server for the demo, the bench and tests.
//!
//! It uses the installed programs, as the user postgres if the caller is root. The server stops when the calling
//! process ends, even by a kill: a shell between the two sees its stdin close.

mod installed;
mod server;

pub use installed::Installed;
pub use server::{START_TIMEOUT, Server};

/// Why the server could not be found, started or stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// PostgreSQL is not on this machine, or is too old.
    #[error(
        "{0}; PostgreSQL 13 or later is needed: apt-get install postgresql, or set PG_BINDIR to its programs"
    )]
    NotInstalled(String),
    /// An operating-system call failed.
    #[error("PostgreSQL's server: {0}")]
    Io(#[from] std::io::Error),
    /// The server did not start, or did not stop.
    #[error("PostgreSQL's server: {0}")]
    Server(String),
}
