//! Explains the errors of PostgreSQL and of its driver.

use std::error::Error as _;
use std::sync::Arc;

use tokio_postgres::error::{DbError, Severity};

use crate::Error;

/// A setting that does not exist. A commit asks for it, and so fails, if the transaction is not the library's any more.
pub(super) const ENDED: &str = "covenant.ended_by_application";

/// Explains why the pool gave no connection.
pub(super) fn no_connection(database: &str, error: &tokio_postgres::Error) -> Error {
    match code(error) {
        Some("28000" | "28P01") => Error::login_refused(database, describe(error)),
        _ => Error::unreachable(database, describe(error)),
    }
}

/// Explains the error of one of the application's statements.
pub(super) fn failure(database: &str, error: tokio_postgres::Error) -> Error {
    let (database, message) = (database.to_owned(), describe(&error));
    match code(&error) {
        Some("40001" | "40P01" | "55P03") => Error::Conflict { database, message },
        // The statement needs a transaction, and the connection has none any more.
        Some("25P01") => ended_by_application(&database),
        _ if error.is_closed() || error.as_db_error().is_some() && !is_refusal(&error) => {
            Error::unreachable(&database, message)
        }
        code => Error::Statement {
            database,
            code: code.map(str::to_owned),
            message,
            driver: Arc::new(error),
            at_commit: false,
        },
    }
}

/// Explains the error of one of the library's statements.
pub(super) fn own_failure(database: &str, error: tokio_postgres::Error) -> Error {
    let message = describe(&error);
    let hint = error.as_db_error().and_then(DbError::hint).unwrap_or_default();
    let of_agent = (error.as_db_error()).filter(|error| error.schema() == Some("covenant_agent"));
    match code(&error) {
        // The proof's INSERT gives NULL where a check fails.
        Some("23502") if of_agent.and_then(DbError::column) == Some("deadline") => {
            ended_by_application(database)
        }
        Some("23502") if of_agent.is_some() => Error::other_database(database),
        Some("42P01") if message.contains("covenant_agent.") => Error::other_database(database),
        Some("CV002") => ended_by_application(database),
        Some("42704") if message.contains(ENDED) => ended_by_application(database),
        // COMMIT AND CHAIN leaves the connection in a new transaction, which lacks a child's savepoint.
        Some("3B001") => not_atomic(
            database,
            format!(
                "{message}, so the application ran COMMIT or ROLLBACK itself, or ended an older savepoint inside a child"
            ),
        ),
        Some("25P02") => Error::aborted(
            "STATEMENT_FAILED",
            format!("an earlier statement failed in {database}"),
        ),
        Some("CV001" | "3F000") => Error::other_database(database),
        Some("42501") => Error::Setup(format!(
            "the application's current role lacks a right in {database}: {message}; with its name for app, run: GRANT USAGE ON SCHEMA covenant_agent TO app; GRANT SELECT ON covenant_agent.identity TO app; GRANT SELECT, INSERT ON covenant_agent.proof, covenant_agent.key TO app"
        )),
        // The hint names the setting in every language.
        Some("53200" | "55000") if hint.contains("max_prepared_transactions") => Error::Setup(format!(
            "{database} cannot prepare the transaction: {message}; raise max_prepared_transactions, for example to max_connections, and restart the server"
        )),
        _ => failure(database, error),
    }
}

pub(super) fn ended_by_application(database: &str) -> Error {
    not_atomic(
        database,
        "the application ran COMMIT or ROLLBACK itself".to_owned(),
    )
}

fn not_atomic(database: &str, cause: String) -> Error {
    Error::NotAtomic {
        database: database.to_owned(),
        message: cause + "; remove that statement",
        reason: "ENDED_BY_APPLICATION",
    }
}

pub(super) fn code(error: &tokio_postgres::Error) -> Option<&str> {
    error.code().map(|state| state.code())
}

/// Whether the server itself says that the statement failed. A fatal error may come after a commit, and an error of the
/// class 08 may be a pooler's.
pub(super) fn is_refusal(error: &tokio_postgres::Error) -> bool {
    let is_refusal = |error: &DbError| {
        error.parsed_severity() == Some(Severity::Error) && !error.code().code().starts_with("08")
    };
    error.as_db_error().is_some_and(is_refusal)
}

pub(super) fn describe(error: &tokio_postgres::Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(error), _) => format!("{} (SQLSTATE {})", error.message(), error.code().code()),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}
