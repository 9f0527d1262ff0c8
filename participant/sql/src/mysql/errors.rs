//! Explains the errors of MySQL, MariaDB and their driver.

use std::sync::Arc;

use crate::Error;
use crate::session::Harm;
use crate::text::Text;

pub(super) const DUPLICATE_KEY: u16 = 1062;
pub(super) const UNKNOWN_XID: u16 = 1397;
pub(super) const ROLLED_BACK: u16 = 1402;
const NOT_IN_THIS_XA_STATE: u16 = 1399;
const LOCK_TIMEOUT: u16 = 1205;
/// MySQL's error for NOWAIT.
const LOCKED: u16 = 3572;
/// A deadlock, a lock timeout and a deadlock that ended an XA transaction, MariaDB's snapshot isolation, and a commit that
/// Group Replication rolled back.
const ENDING_CONFLICTS: [u16; 5] = [1213, 1613, 1614, 1020, 3101];
/// No schema is selected, the table is missing, or a column got NULL because the identity is another.
const NOT_THE_AGENTS: [u16; 3] = [1046, 1146, 1048];
const DENIED: [u16; 3] = [1044, 1142, 1143];
/// Access is denied, the host is not allowed, the password has expired, or the account is locked.
const REFUSED_LOGINS: [u16; 8] = [1044, 1045, 1698, 1130, 1820, 1862, 3118, 4151];
const DUPLICATES: [&str; 3] = ["1022", "1062", "1586"];

/// Explains why the pool gave no connection.
pub(super) fn no_connection(database: &str, error: &mysql_async::Error) -> Error {
    match code(error) {
        Some(code) if REFUSED_LOGINS.contains(&code) => Error::login_refused(database, describe(error)),
        _ => Error::unreachable(database, describe(error)),
    }
}

/// Explains the error of one of the application's statements.
pub(super) fn failure(database: &str, error: mysql_async::Error) -> Error {
    let (database, message) = (database.to_owned(), describe(&error));
    match code(&error) {
        _ if is_conflict(&error) => Error::Conflict { database, message },
        Some(NOT_IN_THIS_XA_STATE) => Error::misuse(
            "ENDED_BY_APPLICATION",
            format!(
                "{database} refused a statement that would commit by itself, such as DDL, COMMIT or LOCK TABLES: {message}; run it outside the transaction"
            ),
        ),
        _ if matches!(error, mysql_async::Error::Io(_)) => Error::unreachable(&database, message),
        code => Error::Statement {
            database,
            code: code.map(|code| code.to_string()),
            message,
            driver: Arc::new(error),
            at_commit: false,
        },
    }
}

/// Whether the agent's tables may be in another database than the selected one.
pub(super) fn is_elsewhere(error: &mysql_async::Error) -> bool {
    code(error).is_some_and(|code| NOT_THE_AGENTS.contains(&code) || DENIED.contains(&code))
}

/// Explains the error of one of the library's statements.
pub(super) fn own_failure(database: &str, error: mysql_async::Error) -> Error {
    match code(&error) {
        Some(code) if NOT_THE_AGENTS.contains(&code) => Error::other_database(database),
        Some(code) if DENIED.contains(&code) => Error::Setup(format!(
            "the pool's user lacks a right in {database}: {}; check that the pool selects the agent's schema, and grant SELECT and INSERT on covenant_identity, covenant_proof, covenant_key and covenant_session, and DELETE on covenant_session",
            describe(&error)
        )),
        Some(code) if code != NOT_IN_THIS_XA_STATE || is_conflict(&error) => failure(database, error),
        Some(_) | None => Error::unreachable(database, describe(&error)),
    }
}

/// The server refuses to commit a branch that it has rolled back, so no mistake here can commit half of one.
pub(super) fn harm(text: &Text<'_>, error: &Error) -> Harm {
    let is_single = |keywords: &[&str]| !text.is_batch && text.begins_with(keywords);
    let has_code = |message: &str, code| message.ends_with(&format!("(error {code})"));
    match error {
        Error::Conflict { message, .. } if has_code(message, LOCK_TIMEOUT) || has_code(message, LOCKED) => {
            Harm::IfGlobal
        }
        Error::Statement { code, .. } => {
            // A procedure that fails has done a part of its work.
            let is_duplicate = code.as_deref().is_some_and(|code| DUPLICATES.contains(&code))
                && is_single(&["INSERT", "UPDATE", "REPLACE"]);
            let only_asks = is_single(&["SELECT", "SHOW", "DESCRIBE", "DESC", "EXPLAIN", "RELEASE"]);
            if is_duplicate || only_asks && !error.is_cancellation() {
                Harm::Harmless
            } else {
                Harm::IfGlobal
            }
        }
        _ => Harm::Always,
    }
}

/// With innodb_rollback_on_timeout, a lock timeout that the application caught leaves the branch in the state ROLLBACK ONLY.
pub(super) fn is_conflict(error: &mysql_async::Error) -> bool {
    code(error).is_some_and(|code| match code {
        NOT_IN_THIS_XA_STATE => describe(error).contains("ROLLBACK ONLY"),
        _ => [LOCK_TIMEOUT, LOCKED].contains(&code) || ENDING_CONFLICTS.contains(&code),
    })
}

pub(super) fn code(error: &mysql_async::Error) -> Option<u16> {
    match error {
        mysql_async::Error::Server(error) => Some(error.code),
        _ => None,
    }
}

pub(super) fn describe(error: &mysql_async::Error) -> String {
    match error {
        mysql_async::Error::Server(error) => format!("{} (error {})", error.message, error.code),
        other => other.to_string(),
    }
}
