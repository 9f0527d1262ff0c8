//! The limits of each port. A *stranger* is a connection that has not yet shown a valid certificate or token.

use std::time::Duration;

/// The most connections at a time; one beyond it is closed at once.
pub const MAX_CONNECTIONS: usize = 10_000;

/// The most strangers at a time. Beyond it, the address that has the most loses its oldest, so others still get in.
pub const MAX_STRANGERS: usize = 256;

/// How long a connection may stay a stranger. Where clear text is allowed: how long it may take to begin speaking.
pub const STRANGER_TIMEOUT: Duration = Duration::from_secs(5);

/// The most bytes that are read from a stranger, its handshake included. The rest waits in the kernel.
pub const MAX_STRANGER_BYTES: usize = 48 * 1024;

/// The most calls of a stranger; the next one closes the connection.
pub const MAX_STRANGER_CALLS: usize = 64;

/// The longest request of the health service, the only one that strangers may call.
pub const MAX_HEALTH_REQUEST_BYTES: usize = 1024;

/// What partly received health checks may hold together. It is separate from what known peers' messages may hold.
pub const MAX_UNFINISHED_HEALTH_BYTES: usize = 512 * 1024;

/// The most handshakes that begin in a second; others wait for their turn.
pub const MAX_HANDSHAKES_PER_SECOND: u32 = 1_000;

/// The largest file of certificates, keys or tokens.
pub const MAX_FILE_BYTES: u64 = 4 << 20;

/// How often the files are looked at. A change counts when it has been seen twice, so a copy can finish.
pub const RELOAD_PERIOD: Duration = Duration::from_millis(100);

/// A certificate needs an operator this many seconds before it expires: two weeks.
pub const EXPIRY_WARNING_SECONDS: i64 = 14 * 86_400;
