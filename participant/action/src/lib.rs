//! Serves the actions of sagas, once for each key.
//!
//! A service implements the `Handler` of the module `sqlite` or `postgres` and calls `serve`. Each answer is stored in a
//! barrier table, in the same local transaction as the effect. The guide is docs/guides/actions.md.
//!
//! # Features
//!
//! A service that uses only SQLite depends on this crate with `default-features = false, features = ["sqlite"]`, and
//! then compiles nothing for PostgreSQL. The features `sqlite` and `postgres` are both on by default. Each one adds the
//! module of the same name and that database's variants of [`Error`].

// Without a database, nothing calls the code that the two databases share.
#![cfg_attr(not(any(feature = "postgres", feature = "sqlite")), allow(dead_code))]

mod barrier;
mod history;
mod limits;
#[cfg(feature = "postgres")]
pub mod postgres;
mod session;
#[cfg(feature = "sqlite")]
pub mod sqlite;
mod store;

pub use covenant_proto::v1::Action;

/// The longest result of an action, in bytes.
pub const MAX_RESULT_BYTES: usize = 1024;

/// What a handler answers. It is stored, and every repeat gets the same.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// It took effect, with this result of at most [`MAX_RESULT_BYTES`].
    Done(Vec<u8>),
    /// The service refuses the action, for this reason. The handler's writes are rolled back.
    Refused(String),
    /// The service will call `complete` later.
    Accepted,
}

/// Why a handler has no answer. Its writes are rolled back, and nothing is stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Failure {
    /// Another try may work. `?` turns any error into this.
    TryAgain(String),
    /// No try will work until an operator acts.
    Impossible(String),
}

impl<E: Into<Box<dyn std::error::Error>>> From<E> for Failure {
    fn from(error: E) -> Self {
        let error = error.into();
        let causes = std::iter::successors(Some(&*error), |error| error.source());
        Self::TryAgain(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
    }
}

/// Why `serve` or `complete` failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An argument cannot be used.
    #[error("{0}")]
    Invalid(String),
    /// The connection is in autocommit mode.
    #[error("no transaction is open; make this call in the transaction that changes your own tables")]
    NoTransaction,
    /// The key was never answered with [`Answer::Accepted`].
    #[error("the action {0:?} was not accepted in this database; give the key of one that was")]
    NotAccepted(String),
    /// The action was already completed with a different answer.
    #[error("the action {0:?} was already completed with another answer, which stands; roll back")]
    Completed(String),
    /// The coordinator refused or ended the session.
    #[error("the coordinator: {:?}: {}", .0.code(), .0.message())]
    Coordinator(#[from] tonic::Status),
    /// There is no connection to PostgreSQL.
    #[cfg(feature = "postgres")]
    #[error(transparent)]
    Connect(#[from] covenant_postgres::Error),
    /// PostgreSQL failed or refused.
    #[cfg(feature = "postgres")]
    #[error("PostgreSQL: {}", .0.as_db_error().map_or_else(|| .0.to_string(), ToString::to_string))]
    Postgres(#[from] tokio_postgres::Error),
    /// SQLite failed or refused.
    #[cfg(feature = "sqlite")]
    #[error("SQLite: {0}")]
    Sqlite(#[from] rusqlite::Error),
}
