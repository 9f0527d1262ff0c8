//! Logs in to PostgreSQL as libpq does: its addresses, variables, password files, TLS modes and lists of hosts.
//!
//! Participants and the coordinator's log both use it, so one address means the same everywhere.

mod address;
mod connector;
pub mod error;
mod hosts;
mod overridden;
mod parameters;
mod password;
mod tls;

pub use connector::{Connector, bounded, configure, shares_sessions};
pub use deadpool_postgres::ClientWrapper as Connection;
pub use error::Error;
pub use hosts::{Hosts, check_writable, value};

/// The timeout for connecting and logging in to one host, in milliseconds.
pub const CONNECT_TIMEOUT_MS: u64 = 5_000;

/// After how many milliseconds without a sign of life either end gives up a TCP connection.
pub const SILENCE_MS: u64 = 10_000;

/// TCP keep-alive probes begin after this many seconds of silence, and follow once a second.
pub(crate) const PROBE_AFTER_S: u64 = SILENCE_MS / 2_000;

/// How long a statement waits for a lock that another transaction holds, in milliseconds.
/// This also ends a deadlock that the coordinator does not see, well before the default deadline of 5 s.
pub const LOCK_TIMEOUT_MS: u64 = 1_000;

/// How long one statement may take, in milliseconds. It equals the maximum deadline of a transaction.
pub const STATEMENT_TIMEOUT_MS: u64 = 60_000;
