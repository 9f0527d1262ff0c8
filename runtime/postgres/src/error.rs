//! Says why a login failed, and how to fix that.

use std::error::Error as _;

use tokio_postgres::Config;
use tokio_postgres::error::SqlState;

use crate::CONNECT_TIMEOUT_MS;

/// The message of [`Error::Address`].
pub const ADDRESS: &str = "the address of PostgreSQL cannot be used; give postgresql://USER@HOST:PORT/DATABASE with a database that exists";

/// The message of [`Error::UnescapedPassword`].
pub const UNESCAPED_PASSWORD: &str = "the address of PostgreSQL has more than one '@'; in user and password write @ as %40 and % as %25, or put the password in PGPASSWORD as it is";

/// The message of [`Error::ReadOnly`].
pub const READ_ONLY: &str = "PostgreSQL is read-only (a standby, or default_transaction_read_only is on); promote it, or name the primary too: postgresql://USER@HOST1,HOST2/DATABASE. If it is the primary: ALTER ROLE USER SET default_transaction_read_only = off";

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address does not parse, or no server will ever accept it.
    #[error("{ADDRESS}")]
    Address(#[source] tokio_postgres::Error),
    /// A TLS setting or file is unusable, or one side refused the other's certificate.
    #[error("TLS to PostgreSQL: {0}")]
    Tls(String),
    /// A parameter of the address asks for something that Covenant cannot do.
    #[error("the address of PostgreSQL has a value that is not supported: {0}")]
    Unsupported(String),
    /// The user or the password in the URL has an `@` that is not percent-encoded.
    #[error("{UNESCAPED_PASSWORD}")]
    UnescapedPassword,
    /// The server asks for a password, and none was given.
    #[error("PostgreSQL asks for a password, and none was given; {way}")]
    MissingPassword {
        /// Where to put the password.
        way: String,
    },
    /// The server, or a pooler in front of it, does not answer.
    #[error(
        "PostgreSQL did not answer within {CONNECT_TIMEOUT_MS} ms: the server or its pooler hangs or is overloaded"
    )]
    Silent,
    /// No host of the address accepts writes.
    #[error("{READ_ONLY}")]
    ReadOnly,
    /// The database did not answer, or answered with an error.
    #[error("PostgreSQL: {}", said(.0))]
    Database(#[from] tokio_postgres::Error),
    /// The database user cannot log in, or lacks a privilege needed at start-up.
    #[error("PostgreSQL: {said}; {way}")]
    NotAllowed {
        /// The server's message.
        said: String,
        /// How to fix it.
        way: String,
    },
}

impl Error {
    pub(crate) fn is_away(&self) -> bool {
        match self {
            Self::Database(error) => is_unavailable(error),
            other => matches!(other, Self::Silent | Self::ReadOnly),
        }
    }
}

/// Formats the server's message, which the driver's `Display` leaves out.
#[must_use]
pub fn said(error: &tokio_postgres::Error) -> String {
    match error.as_db_error() {
        Some(error) => format!("{} ({})", error.message(), error.code().code()),
        None => match error.source() {
            Some(cause) => format!("{error}: {cause}"),
            None => error.to_string(),
        },
    }
}

/// Whether the error is temporary: the connection failed (08), or the server is starting or stopping (57P) or read-only
/// (25006).
#[must_use]
pub fn is_unavailable(error: &tokio_postgres::Error) -> bool {
    let is_broken = |cause: &(dyn std::error::Error + 'static)| cause.is::<std::io::Error>();
    match error.code() {
        Some(code) => ["08", "57P", "25006"]
            .iter()
            .any(|one| code.code().starts_with(one)),
        None => error.is_closed() || error.source().is_some_and(is_broken),
    }
}

/// Classifies a failed login. `advice` says where to correct the password.
pub(crate) fn refused(config: &Config, error: tokio_postgres::Error, advice: String) -> Error {
    let (code, said) = (error.code().map_or("", SqlState::code), said(&error));
    // Match on the text, because PgBouncer uses one code for all its errors and the driver's have none.
    let says = |words: &[&str]| ["08P01", ""].contains(&code) && words.iter().any(|one| said.contains(one));
    let way = if code.is_empty() && says(&["password missing"]) {
        return Error::MissingPassword { way: advice };
    } else if code.starts_with("28") || says(&["authentication failed"]) {
        advice
    } else if code == SqlState::INSUFFICIENT_PRIVILEGE.code() {
        let user = config.get_user().unwrap_or("USER");
        let database = config.get_dbname().unwrap_or(user);
        format!("run as its owner: GRANT CONNECT ON DATABASE {database} TO {user}")
    } else if code == SqlState::INVALID_CATALOG_NAME.code()
        || says(&["no such", "unsupported startup parameter"])
        || (code.is_empty() && !is_unavailable(&error))
    {
        return Error::Address(error);
    } else {
        return Error::Database(error);
    };
    Error::NotAllowed { said, way }
}
