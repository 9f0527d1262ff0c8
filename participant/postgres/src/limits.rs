//! Defines the timeouts of connections and statements, and the default size of the pool.

/// The default size of the pool. A connection runs one step of one branch at a time.
pub const CONNECTIONS: usize = 16;

/// How long a statement waits for a lock that another transaction holds, in milliseconds; then the vote is NO(`CONFLICT`).
/// This also ends a deadlock that the coordinator does not see, well before the default deadline of 5 s.
pub const LOCK_TIMEOUT_MS: u64 = 1_000;

/// How long one statement may take, in milliseconds. It equals the maximum deadline of a transaction.
pub const STATEMENT_TIMEOUT_MS: u64 = 60_000;

/// How long the client waits for an answer, in milliseconds. A frozen session enforces no timeout of its own.
pub const ANSWER_TIMEOUT_MS: u64 = STATEMENT_TIMEOUT_MS + SILENCE_MS;

/// How long a start waits for a server that is down, silent or read-only, in milliseconds.
pub const START_WAIT_MS: u64 = 25_000;

/// The timeout, in milliseconds, for connecting and logging in to one host, and for waiting for a free connection.
pub const CONNECT_TIMEOUT_MS: u64 = covenant_postgres_login::CONNECT_TIMEOUT_MS;

/// After how many milliseconds without a sign of life either end gives up a TCP connection.
pub const SILENCE_MS: u64 = covenant_postgres_login::SILENCE_MS;
