//! An outbox and an inbox in a service's own database.
//!
//! `emit` writes events in the caller's transaction, and `covenant relay` publishes them after the commit. `once` runs an
//! effect and records its event in the caller's transaction, so that a repeat has no second effect. Both exist in the
//! modules `postgres` and `sqlite`, and neither begins or commits a transaction. The guide is docs/guides/outbox.md.
//!
//! # Features
//!
//! A service that uses only SQLite depends on this crate with `default-features = false, features = ["sqlite"]`, and
//! then compiles nothing for PostgreSQL. The features `sqlite` and `postgres` are both on by default. Each one adds the
//! module of the same name and that database's variants of [`Error`].

// Without a database, nothing calls the code that the two databases share.
#![cfg_attr(not(any(feature = "postgres", feature = "sqlite")), allow(dead_code))]

mod checks;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "sqlite")]
pub mod sqlite;

pub use checks::{MAX_NAME_BYTES, check_event_id};
pub use covenant_proto::v1::Event;

/// The result of `once`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Taken {
    /// What the effect returned, now or the first time.
    pub result: Vec<u8>,
    /// Whether the event was recorded already, so that the effect did not run.
    pub repeat: bool,
}

/// Why a call failed. Roll the transaction back.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An argument is out of bounds.
    #[error("{0}")]
    Invalid(String),
    /// The connection is in autocommit mode.
    #[error("no transaction is open; make this call in the transaction that changes your own tables")]
    NoTransaction,
    /// An event with this id and other content waits in the outbox.
    #[error("the outbox holds a different event {0}; give all events of one business id in one call")]
    IdInUse(String),
    /// The slot is missing or unusable, so a message for it could never be read.
    #[error("this database has no usable slot {0:?}; start `covenant relay --slot {0}` first")]
    NoSlot(String),
    /// The event is older than the inbox's horizon, so its record may have been pruned.
    #[error(
        "the event {event_id} is older than the inbox remembers (its time is {time_ms} ms, the horizon {horizon_ms} ms); \
         check manually whether it had its effect"
    )]
    TooOld {
        /// The event's id.
        event_id: String,
        /// The event's time, in milliseconds since the Unix epoch.
        time_ms: i64,
        /// Records of events before this time are gone.
        horizon_ms: i64,
    },
    /// The event has a record without a result.
    #[error(
        "the effect of the event {0} began and did not end: it called `once` for itself, or was committed half done; \
         check it manually, then delete its row in covenant_inbox"
    )]
    Unfinished(String),
    /// PostgreSQL failed or refused. After a serialization failure, run the whole transaction again.
    #[cfg(feature = "postgres")]
    #[error("PostgreSQL: {}", .0.as_db_error().map_or_else(|| .0.to_string(), ToString::to_string))]
    Postgres(#[from] tokio_postgres::Error),
    /// SQLite failed or refused.
    #[cfg(feature = "sqlite")]
    #[error("SQLite: {0}")]
    Sqlite(#[from] rusqlite::Error),
}

const SAVEPOINT: &str = "SAVEPOINT covenant_once";
const RELEASE: &str = "RELEASE covenant_once";
const UNDO: &str = "ROLLBACK TO covenant_once; RELEASE covenant_once";

/// The named statement of outbox.sql, which the Python package uses too.
fn statement(name: &str) -> &'static str {
    let named = include_str!("../sql/outbox.sql").split("-- name: ");
    let mut named = named.filter_map(|part| part.split_once(char::is_whitespace));
    let (_, sql) = named.find(|(is, _)| *is == name).expect("outbox.sql has it");
    sql.trim()
}
