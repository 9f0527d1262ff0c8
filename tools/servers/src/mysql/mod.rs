//! Runs a temporary MariaDB or MySQL server for the demo and tests.
//!
//! It uses the installed programs, as the user nobody if the caller is root. The server is killed when the calling
//! process ends, even by a kill: a shell beside the server sees its stdin close.

mod installed;
mod server;

pub use installed::Installed;
pub use server::{START_TIMEOUT, Server};

/// Why the server could not be found, started or stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Neither MariaDB nor MySQL is on this machine.
    #[error(
        "{0}; MariaDB or MySQL is needed: apt-get install mariadb-server, or set MYSQL_BINDIR to the directory of \
         mariadbd or mysqld"
    )]
    NotInstalled(String),
    /// An operating-system call failed.
    #[error("the MariaDB or MySQL server: {0}")]
    Io(#[from] std::io::Error),
    /// The server did not start, or did not stop.
    #[error("the MariaDB or MySQL server: {0}")]
    Server(String),
}
