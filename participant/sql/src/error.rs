//! Defines why a transaction did not simply commit.

use std::fmt::{self, Display};
use std::sync::Arc;

/// The code of an abort because the coordinator has another log than the one that the transaction names.
pub(crate) const OTHER_LOG: &str = "OTHER_LOG";
/// The code of an abort that breaks a deadlock.
pub(crate) const DEADLOCK: &str = "DEADLOCK";
/// PostgreSQL's SQLSTATE and MySQL's error number for a cancelled statement.
const CANCELLED: [&str; 2] = ["57014", "1317"];
/// The server is read-only, or cannot write to its disk. PostgreSQL says the latter with the classes 53 and 58.
const SERVER_FAILURES: [&str; 8] = ["25006", "1021", "1026", "1030", "1114", "1290", "1792", "1836"];

const LOGIN_REFUSED: &str = "LOGIN_REFUSED";

/// Why a transaction that began without the coordinator cannot become global, although the coordinator answers now.
const BEGUN_WITHOUT_LOG: &str =
    "the coordinator did not answer when its first branch began, so it cannot become global; run it again";

/// What took effect, in a transaction that ended with an [`Error`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Nothing took effect, and nothing will.
    Nothing,
    /// Everything or nothing took effect. Repeat the work only under the same key.
    Unknown,
    /// A part may have taken effect. Do not repeat the work.
    Partial,
    /// An earlier transaction with this key has committed, and this one did not run.
    Earlier,
}

impl Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nothing => "nothing",
            Self::Unknown => "unknown",
            Self::Partial => "partial",
            Self::Earlier => "earlier",
        })
    }
}

/// Why a transaction did not simply commit. **An error does not always mean that nothing happened**: match on it, or ask
/// [`Error::effect`].
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The transaction had no effect, and never will.
    #[error("the transaction is aborted ({code}): {message}")]
    #[non_exhaustive]
    Aborted {
        /// A stable code. It is the coordinator's or a participant's, such as `INSUFFICIENT_FUNDS`, or one of
        /// `DEADLINE_EXCEEDED`, `STATEMENT_FAILED`, `STATEMENT_CANCELLED`, `DATABASE_UNREACHABLE`,
        /// `COORDINATOR_UNREACHABLE`, `RECEIPT_INVALID`, `ROLLED_BACK` and `OTHER_LOG`.
        code: String,
        /// The cause, and what to do.
        message: String,
    },
    /// A lock timeout, a serialization failure, or a deadlock that one database found itself. A new run may succeed.
    /// It is also the error of a cancelled statement if the coordinator cannot be asked whether that broke a deadlock.
    #[error("the transaction conflicts with another one in {database}: {message}; run it again")]
    #[non_exhaustive]
    Conflict {
        /// The database's name.
        database: String,
        /// The database's message.
        message: String,
    },
    /// The coordinator chose this transaction as the victim of a deadlock. Neither a savepoint nor a nested transaction undoes
    /// that. A new run may succeed, unless the `length` is 1.
    #[error("the transaction is aborted ({DEADLOCK}): {description}")]
    #[non_exhaustive]
    Deadlock {
        /// Names the cycle's transactions, databases and tables.
        description: String,
        /// How many waits the cycle has, if that is known. With 1, the transaction waited for itself.
        length: Option<u32>,
    },
    /// A statement failed, or the database refused the commit, as for a deferred constraint.
    #[error("a statement failed in {database}: {message}")]
    #[non_exhaustive]
    Statement {
        /// The database's name.
        database: String,
        /// PostgreSQL's SQLSTATE or MySQL's error number; `None` if the error is the driver's own.
        code: Option<String>,
        /// The database's message.
        message: String,
        /// The driver's error, a `tokio_postgres::Error` or a `mysql_async::Error`.
        driver: Arc<dyn std::error::Error + Send + Sync>,
        /// Whether the database refused the commit, and not a statement of the application.
        at_commit: bool,
    },
    /// The transaction may have committed, or may still commit. **This is not a failure.**
    #[error(
        "the outcome is UNKNOWN, so the work may have taken effect: {message}; repeat the work only under the same key"
    )]
    #[non_exhaustive]
    Unknown {
        /// The transaction whose outcome is unknown; `None` if it is another run with the same key.
        transaction_id: Option<String>,
        /// The cause, and where to look.
        message: String,
        /// See [`Error::reason`].
        reason: &'static str,
    },
    /// A branch of this transaction, or of an earlier one with its key, was decided manually or lost. The databases may disagree.
    #[error(
        "only a part of the work may have taken effect: {message}; do not repeat it, and call an operator"
    )]
    #[non_exhaustive]
    Heuristic {
        /// The transaction.
        transaction_id: String,
        /// The decision, and the branches concerned.
        message: String,
        /// See [`Error::reason`].
        reason: &'static str,
    },
    /// The transaction is rolled back, but a part of its work may have taken effect outside it.
    #[error("a part of the work in {database} may have taken effect, and the rest is rolled back: {message}")]
    #[non_exhaustive]
    NotAtomic {
        /// The database's name.
        database: String,
        /// The cause, and what to do.
        message: String,
        /// See [`Error::reason`].
        reason: &'static str,
    },
    /// An earlier transaction with this key has committed, so nothing was run.
    #[error(
        "the key {key:?} has already taken effect, in transaction {transaction_id}; nothing was run again"
    )]
    #[non_exhaustive]
    AlreadyDone {
        /// The key.
        key: String,
        /// The earlier transaction.
        transaction_id: String,
    },
    /// The transaction was used after its end. This says nothing about its outcome.
    #[error(
        "transaction {transaction_id} has ended, and cannot be used any more; do all work before the commit or the response, or begin a new transaction"
    )]
    #[non_exhaustive]
    Ended {
        /// The transaction.
        transaction_id: String,
    },
    /// The program did something that a transaction does not allow.
    #[error("{0}")]
    Misuse(String),
    /// A setting of this library, of a database or of the coordinator is wrong.
    #[error("{0}")]
    Setup(String),
}

impl Error {
    /// The name of this failure, which is the same in all of Covenant's libraries. `docs/reference/library-errors.md` lists
    /// the names. It is empty for the database's own error of a statement, which has the database's `code` instead.
    #[must_use]
    pub fn reason(&self) -> &str {
        match self {
            Self::Aborted { code, .. } if code == "RECEIPT_INVALID" => "RECEIPT_MISSING",
            Self::Aborted { code, .. } => code,
            Self::Conflict { .. } => "CONFLICT",
            Self::Deadlock { .. } => DEADLOCK,
            Self::Statement { at_commit: true, .. } => "DATABASE_ERROR",
            Self::Statement { .. } => "",
            Self::Unknown { reason, .. }
            | Self::Heuristic { reason, .. }
            | Self::NotAtomic { reason, .. } => reason,
            Self::AlreadyDone { .. } => "ALREADY_DONE",
            Self::Ended { .. } => "ENDED",
            Self::Misuse(message) => reason_in(message).unwrap_or("MISUSE"),
            Self::Setup(message) => reason_in(message).unwrap_or("SETUP"),
        }
    }

    /// What took effect, if a commit or a run returned this error.
    #[must_use]
    pub fn effect(&self) -> Effect {
        match self {
            Self::Aborted { .. }
            | Self::Conflict { .. }
            | Self::Deadlock { .. }
            | Self::Statement { .. }
            | Self::Misuse(_)
            | Self::Setup(_) => Effect::Nothing,
            Self::Unknown { .. } | Self::Ended { .. } => Effect::Unknown,
            Self::Heuristic { .. } | Self::NotAtomic { .. } => Effect::Partial,
            Self::AlreadyDone { .. } => Effect::Earlier,
        }
    }

    /// Whether a commit or a run that returned this error certainly had no effect, and never will.
    #[must_use]
    pub fn had_no_effect(&self) -> bool {
        self.effect() == Effect::Nothing
    }

    /// Whether a new run of the same work is safe and may succeed.
    pub(crate) fn is_worth_a_new_run(&self) -> bool {
        match self {
            Self::Conflict { .. } => true,
            Self::Deadlock { length, .. } => *length != Some(1),
            Self::Aborted { code, message } => code == OTHER_LOG || message == BEGUN_WITHOUT_LOG,
            _ => false,
        }
    }

    /// The code for `ReportFailure`, if the database would fail other transactions in the same way.
    pub(crate) fn to_report(&self) -> Option<&str> {
        let is_servers = |code: &&str| {
            SERVER_FAILURES.contains(code) || code.len() == 5 && ["53", "58"].contains(&&code[..2])
        };
        match self {
            Self::Statement { code, .. } => code.as_deref().filter(is_servers),
            Self::Aborted { message, .. } if reason_in(message) == Some(LOGIN_REFUSED) => Some(LOGIN_REFUSED),
            _ => Some(self.reason())
                .filter(|one| ["DATABASE_UNREACHABLE", "WRONG_DATABASE", "SETUP"].contains(one)),
        }
    }

    /// Whether somebody cancelled the statement, perhaps to break a deadlock.
    pub(crate) fn is_cancellation(&self) -> bool {
        matches!(self, Self::Statement { code: Some(code), .. } if CANCELLED.contains(&code.as_str()))
    }

    pub(crate) fn aborted(code: &str, message: impl Into<String>) -> Self {
        Self::Aborted {
            code: code.to_owned(),
            message: message.into(),
        }
    }

    /// The variant has only a text, so the reason is the end of that text.
    pub(crate) fn misuse(reason: &str, message: impl Display) -> Self {
        Self::Misuse(format!("{message} [{reason}]"))
    }

    /// As [`Self::misuse`].
    pub(crate) fn setup(reason: &str, message: impl Display) -> Self {
        Self::Setup(format!("{message} [{reason}]"))
    }

    /// Marks the error of a statement that the library sent to commit.
    pub(crate) fn at_commit(mut self) -> Self {
        if let Self::Statement { at_commit, .. } = &mut self {
            *at_commit = true;
        }
        self
    }

    pub(crate) fn deadline() -> Self {
        let message = "its deadline has passed; do less in one transaction, or raise `Builder::timeout`, of which a global transaction gets at most 60 s";
        Self::aborted("DEADLINE_EXCEEDED", message)
    }

    pub(crate) fn begun_without_log() -> Self {
        Self::aborted("COORDINATOR_UNREACHABLE", BEGUN_WITHOUT_LOG)
    }

    pub(crate) fn key_in_use(key: &str) -> Self {
        Self::Unknown {
            transaction_id: None,
            message: format!("another run holds the key {key:?}, and may still commit"),
            reason: "KEY_IN_USE",
        }
    }

    pub(crate) fn unreachable(database: &str, why: impl Display) -> Self {
        let message = format!("the connection to {database} failed: {why}; check the database and its pool");
        Self::aborted("DATABASE_UNREACHABLE", message)
    }

    /// Callers see the same code as for any other connection that fails.
    pub(crate) fn login_refused(database: &str, why: impl Display) -> Self {
        let message = format!(
            "the connection to {database} failed: {why}; correct the pool's user or password [{LOGIN_REFUSED}]"
        );
        Self::aborted("DATABASE_UNREACHABLE", message)
    }

    pub(crate) fn other_database(database: &str) -> Self {
        let message = format!(
            "the pool for {database} leads to another database than the agent of that name, or that agent has never run; give both the same database"
        );
        Self::setup("WRONG_DATABASE", message)
    }

    /// The error of a commit in one database that got no answer.
    pub(crate) fn unanswered_commit(database: &str, transaction_id: &str, why: impl Display) -> Self {
        Self::Unknown {
            transaction_id: Some(transaction_id.to_owned()),
            message: format!(
                "{database} did not confirm the commit ({why}). The coordinator cannot tell. Repeat the work only under the same key; without one, look for its changes in {database} once that session has ended there"
            ),
            reason: "CONNECTION_LOST",
        }
    }
}

fn reason_in(message: &str) -> Option<&str> {
    let (_, reason) = message.strip_suffix(']')?.rsplit_once(" [")?;
    let is_of_name = |byte: u8| byte.is_ascii_uppercase() || byte == b'_';
    reason.bytes().all(is_of_name).then_some(reason)
}
