//! Says why an agent cannot work, or why a statement failed.
//!
//! The kind of an error decides whether the session goes on, and no message contains a password.

use std::any::Any;
use std::panic::AssertUnwindSafe;

use covenant_agent::progress::Stop;
use covenant_proto::v1::Outage;
use futures_util::FutureExt;

use crate::Problem;

/// Why a session ended or could not begin. No message contains a password.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The database's URL cannot be used.
    #[error("{0}")]
    Address(String),
    /// The server cannot be reached, refused the login, or lost the connection.
    #[error("{0}")]
    Unavailable(String),
    /// The server refused one statement, and the connection still works.
    #[error("{0}")]
    Statement(String),
    /// The database is set up in a way that would break a promise.
    #[error("{}", Vec::from_iter(.0.iter().map(Problem::to_string)).join(". Also, "))]
    Unsuitable(Vec<Problem>),
    /// The agent's tables hold something that this version cannot read.
    #[error("{0}")]
    Stored(String),
    /// The database was restored, or is another one than before.
    #[error("{0}")]
    OtherCopy(&'static str),
    /// The coordinator cannot be reached, or ended the session.
    #[error("the coordinator is not available: {0}")]
    Coordinator(String),
    /// The coordinator does not admit this agent or its database.
    #[error("the coordinator refuses the agent: {0}")]
    Refused(String, Outage),
    /// Another agent or participant has the name.
    #[error("another agent or participant with this name is connected; this agent takes over when it stops")]
    Replaced,
    /// New connections reach another server than the session's.
    #[error("the database's address now leads to another server, as after a failover; the agent moves there")]
    Moved,
    /// The agent has a defect.
    #[error("the agent failed and was started again; please report this defect: {0}")]
    Panicked(String),
}

impl Error {
    pub(crate) fn of_panic(panic: &(dyn Any + Send)) -> Self {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Self::Panicked(text.unwrap_or("a panic without a message").to_owned())
    }

    /// Whether a further connection has shown that the session's database is no longer the one at its address.
    pub(crate) fn is_another_database(&self) -> bool {
        matches!(
            self,
            Self::Moved | Self::Replaced | Self::Stored(_) | Self::OtherCopy(_)
        )
    }

    pub(crate) fn of_refusal(refusal: &covenant_client::Refusal) -> Self {
        let outage = match &*refusal.reason {
            "STATE_ROLLED_BACK" | "LINEAGE_CHANGED" | "OTHER_SITE" => Outage::OtherCopy,
            _ => Outage::Server,
        };
        Self::Refused(refusal.to_string(), outage)
    }

    pub(crate) fn outage(&self) -> Outage {
        match self {
            Self::OtherCopy(_) => Outage::OtherCopy,
            Self::Refused(_, outage) => *outage,
            _ => Outage::Server,
        }
    }

    /// Fails if any of these problems is refused.
    pub(crate) fn if_refused(mut problems: Vec<Problem>) -> Result<(), Self> {
        problems.retain(|problem| problem.refused);
        match problems.is_empty() {
            true => Ok(()),
            false => Err(Self::Unsuitable(problems)),
        }
    }
}

/// Turns a panic into an error, so that the agent goes on. It keeps nothing that a new session would not read again.
pub(crate) async fn guarded<T>(work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let ended = AssertUnwindSafe(work).catch_unwind().await;
    ended.unwrap_or_else(|panic| Err(Error::of_panic(&*panic)))
}

impl From<Stop> for Error {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Replaced => Self::Replaced,
            Stop::TablesMissing => Self::OtherCopy(
                "the database lacks the agent's tables, although it had them when it last joined; correct the URL or \
                 restore the database. To begin again without its commits, run `covenant participant retire NAME`",
            ),
            Stop::Restored => Self::OtherCopy(
                "the agent's tables were replaced with other or older ones while it was running",
            ),
            Stop::Restarted => Self::Coordinator("it has started again meanwhile".into()),
            Stop::Retired => Self::Coordinator("the agent's name was retired meanwhile".into()),
        }
    }
}

impl From<covenant_postgres::Error> for Error {
    fn from(error: covenant_postgres::Error) -> Self {
        use covenant_postgres::Error::{Address, Database, NewerSchema, UnescapedPassword, Unsupported};
        let mut text = error.to_string();
        match &error {
            Address(cause) => {
                let cause = std::error::Error::source(cause).unwrap_or(cause);
                text += &format!(" ({cause})");
                Self::Address(text)
            }
            UnescapedPassword | Unsupported(_) => Self::Address(text),
            NewerSchema { .. } => Self::Stored(text),
            Database(cause) if !error.is_away() && is_only_an_error(cause) => Self::Statement(text),
            _ => Self::Unavailable(text),
        }
    }
}

impl From<covenant_postgres_login::Error> for Error {
    fn from(error: covenant_postgres_login::Error) -> Self {
        covenant_postgres::Error::from(error).into()
    }
}

/// FATAL and PANIC end the connection.
pub(crate) fn is_only_an_error(error: &tokio_postgres::Error) -> bool {
    let severity = error.as_db_error().and_then(|error| error.parsed_severity());
    severity == Some(tokio_postgres::error::Severity::Error)
}

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Self {
        covenant_postgres::Error::from(error).into()
    }
}

impl From<mysql_async::Error> for Error {
    fn from(error: mysql_async::Error) -> Self {
        let mysql_async::Error::Server(said) = &error else {
            let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |one| one.source());
            let cause = causes.last().unwrap_or(&error);
            return Self::Unavailable(format!("MySQL or MariaDB: {cause}"));
        };
        let text = format!("MySQL or MariaDB: {} ({})", said.message, said.code);
        match (said.code, &*said.state) {
            // The server is read-only now, or is ending the connection.
            (1290 | 1836 | 1927 | 4031, _) | (_, "08S01") => Self::Unavailable(text),
            _ => Self::Statement(text),
        }
    }
}
