//! Accepts, opens and authenticates connections, with TLS, roles and tokens. `docs/operating/security.md` is the user's guide.
//!
//! [`Credentials`] reload a process's files. A server puts a [`Gate`] before its ports, and a client uses a [`Dialer`].
//! A certificate is checked on connecting, and again when the files change or it expires; a failure cuts the
//! connection.
//!
//! A server finishes the handshake whatever the client's certificate is, and refuses the calls. A TLS alert could not say
//! why, and in TLS 1.3 it comes after the client has sent its request, which would then be UNKNOWN. Tokens need connections
//! without a certificate anyway, and [`limits`] bounds what those can cost.

mod accept;
mod access;
mod connection;
mod connector;
mod credentials;
mod denied;
mod dialer;
pub mod external;
mod files;
mod follow;
mod gate;
mod guarded;
mod identity;
pub mod limits;
#[cfg(feature = "outbound")]
pub mod outbound;
pub mod roles;
mod search;
mod secret;
mod server_check;
mod socket;
mod tls;
mod unsupported;
mod verify;
mod visitor;

pub use access::token_hash;
pub use connection::Connection;
pub use credentials::Credentials;
pub use denied::Denied;
pub use dialer::Dialer;
pub use files::{Files, FilesError};
pub use follow::addresses;
pub use gate::{Gate, Holder, Overview};
pub use guarded::Guarded;
pub use identity::{Certificate, Identity, Peer, Role};
pub use secret::{Secret, may_be_the_secret};
pub use visitor::Visitor;

fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// The wall clock, in seconds since the Unix epoch.
fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

fn time_text(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds).map_or_else(|_| "the end of time".to_owned(), |at| at.to_string())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
