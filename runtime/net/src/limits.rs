//! The limits of each port. An *unknown peer*, `STRANGER` in the names below, is a connection that has not yet shown a valid certificate or token.

use std::time::Duration;

/// The maximum number of open connections of a gRPC port. Further ones are closed at once.
pub const MAX_CONNECTIONS: usize = 10_000;

/// The maximum number of unknown peers. Beyond it, the address with the most loses its oldest, so others still get in.
pub const MAX_STRANGERS: usize = 256;

/// How long a connection may stay an unknown peer or, where clear text is allowed, take to send its HTTP/2 preface.
pub const STRANGER_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of bytes read from an unknown peer, including its handshake. The rest waits in the kernel.
pub const MAX_STRANGER_BYTES: usize = 48 * 1024;

/// The maximum number of calls by an unknown peer. The next one closes the connection.
pub const MAX_STRANGER_CALLS: usize = 64;

/// The maximum size of a request to the health service, the only service that unknown peers may call.
pub const MAX_HEALTH_REQUEST_BYTES: usize = 1024;

/// The maximum total size of partly received health checks. Authenticated peers' messages have a separate budget.
pub const MAX_UNFINISHED_HEALTH_BYTES: usize = 512 * 1024;

/// The maximum number of handshakes started per second. Further ones wait.
pub const MAX_HANDSHAKES_PER_SECOND: u32 = 1_000;

/// The maximum size of a file of certificates, keys or tokens.
pub const MAX_FILE_BYTES: usize = 4 << 20;

/// How often the files are checked. A change is loaded once two checks in a row agree, so a copy can finish.
pub(crate) const RELOAD_PERIOD: Duration = Duration::from_millis(100);

/// Warnings begin this many seconds before a certificate expires: two weeks.
pub(crate) const EXPIRY_WARNING_SECONDS: i64 = 14 * 86_400;
