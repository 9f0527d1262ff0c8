//! Defines the timeouts of connections and statements, and the default size of the pool.

pub use covenant_postgres_login::{CONNECT_TIMEOUT_MS, LOCK_TIMEOUT_MS, SILENCE_MS, STATEMENT_TIMEOUT_MS};

/// The default size of the pool. A connection runs one step of one branch at a time.
pub const CONNECTIONS: usize = 16;

/// How long the client waits for an answer, in milliseconds. A frozen session enforces no timeout of its own.
pub const ANSWER_TIMEOUT_MS: u64 = STATEMENT_TIMEOUT_MS + SILENCE_MS;

/// How long a start waits for a server that is down, silent or read-only, in milliseconds.
pub const START_WAIT_MS: u64 = 25_000;
