//! Logs in to PostgreSQL as libpq does: its addresses, variables, password files, TLS modes and lists of hosts.
//!
//! Participants and the coordinator's log both use it, so one address means the same everywhere.

mod address;
pub mod error;
mod hosts;
mod overridden;
mod parameters;
mod password;
mod tls;

pub use deadpool_postgres::ClientWrapper as Connection;
pub use error::Error;
pub use hosts::{Hosts, check_writable, value};

/// The timeout for connecting and logging in to one host, in milliseconds.
pub const CONNECT_TIMEOUT_MS: u64 = 5_000;

/// After how many milliseconds without a sign of life either end gives up a TCP connection.
pub const SILENCE_MS: u64 = 10_000;

/// TCP keep-alive probes begin after this many seconds of silence, and follow once a second.
pub const PROBE_AFTER_S: u64 = SILENCE_MS / 2_000;
