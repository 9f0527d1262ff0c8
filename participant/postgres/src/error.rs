//! Defines this crate's errors, and decides which database errors become a NO vote.

use covenant_postgres_login::error::{ADDRESS, READ_ONLY, UNESCAPED_PASSWORD, is_unavailable, said};
use covenant_rules::participant::RESOURCE_EXHAUSTED;
use covenant_rules::{Name, NoReason, Xid};
use tokio_postgres::error::{Severity, SqlState};

use crate::{CONNECT_TIMEOUT_MS, Finding};

/// The code of a NO caused by another transaction in the database. The same operation may succeed in a new transaction.
pub const CONFLICT: &str = "CONFLICT";

/// The code of a NO to an operation that the database refused, e.g. for breaking a constraint.
pub const OPERATION_FAILED: &str = "OPERATION_FAILED";

/// Why PostgreSQL cannot be a participant, or did not answer.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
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
    /// One session does not answer. The result of its statement is unknown.
    #[error(
        "PostgreSQL did not answer a statement within {limit_ms} ms: it is slow, its session hangs, or a commit waits for a synchronous standby; look at pg_stat_activity and pg_stat_replication"
    )]
    Unanswered {
        /// How long the client waited.
        limit_ms: u64,
    },
    /// A session that this process gave up still holds its lock.
    #[error(
        "an earlier session of this process hangs in PostgreSQL and keeps its lock; end the server's process {pid}: SELECT pg_terminate_backend({pid})"
    )]
    Abandoned {
        /// The process at the server.
        pid: String,
    },
    /// The tables are set up in a way that would break a promise.
    #[error("PostgreSQL: {}", Vec::from_iter(.0.iter().map(Finding::to_string)).join(". Also, "))]
    Unsuitable(Vec<Finding>),
    /// No host of the address accepts writes.
    #[error("{READ_ONLY}")]
    ReadOnly,
    /// The address now leads to a database that has no record of this process's incarnation.
    #[error(
        "the database has no record of start {own} of this participant: it is an older copy, or another database; connect to the server that has all its commits"
    )]
    OtherCopy {
        /// This process's incarnation counter.
        own: i64,
    },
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
    /// All connections stayed in use for [`CONNECT_TIMEOUT_MS`].
    #[error("all connections to PostgreSQL are busy")]
    Pool(#[from] deadpool_postgres::PoolError),
    /// A server setting is unsafe, or prevents prepared transactions.
    #[error("PostgreSQL has {setting} = {found}: {why}; set it to {needed}")]
    Setting {
        /// Its name.
        setting: &'static str,
        /// Its value.
        found: String,
        /// Why the value is a problem.
        why: &'static str,
        /// The value to set, and how to apply it.
        needed: String,
    },
    /// Another process is running as this participant.
    #[error(
        "another process uses this database as a participant; stop it first (its sessions hold the advisory lock of {schema})"
    )]
    InUse {
        /// The schema whose lock is held.
        schema: &'static str,
    },
    /// Another process has started on this database since.
    #[error(
        "another process has started as this participant (start {newest}) and replaced this one (start {own}), which must stop"
    )]
    Superseded {
        /// The newest incarnation counter.
        newest: i64,
        /// This process's incarnation counter.
        own: i64,
    },
    /// The database belongs to a participant with another name.
    #[error(
        "this database belongs to the participant {found}, not to {asked}; start it as {found}, or use another database"
    )]
    OtherName {
        /// The name that it was first opened with.
        found: String,
        /// The name asked for.
        asked: Name,
    },
    /// A schema was written by a newer version.
    #[error("the schema {schema} has format {found}; this version knows {known}: use the newer one")]
    NewerSchema {
        /// Its name.
        schema: &'static str,
        /// Its format.
        found: i32,
        /// The newest format that this version knows.
        known: usize,
    },
    /// A branch in doubt was prepared by a role that this login cannot assume.
    #[error(
        "the branch {xid} was prepared by the user {owner}, and only that role, its members or a superuser may end it; connect as {owner}, or run: GRANT {owner} TO THIS_LOGIN. Before logins are rotated, let each work as their common role: ALTER ROLE LOGIN SET role = COMMON_ROLE"
    )]
    Owner {
        /// The attempt.
        xid: Xid,
        /// Who prepared it.
        owner: String,
    },
    /// A prepared transaction is named like a branch of this participant, but has no announcement.
    #[error(
        "the prepared transaction {gid} has the name of a branch, but none was announced; inspect it, and end it manually: ROLLBACK PREPARED '{gid}'"
    )]
    Stray {
        /// Its name.
        gid: String,
    },
    /// A call about a branch that the database does not know.
    #[error("the branch {0} is unknown here; nothing changed")]
    UnknownBranch(Xid),
    /// A call that the branch's state does not allow (P21).
    #[error("the branch {xid} is {state} here, so it cannot {call}; nothing changed")]
    WrongState {
        /// The attempt.
        xid: Xid,
        /// The branch's state.
        state: &'static str,
        /// What was asked.
        call: &'static str,
    },
    /// A stored value is invalid.
    #[error("{what} is stored as {found}, which is invalid; restore the database from a backup")]
    Stored {
        /// The kind of value.
        what: &'static str,
        /// What was found.
        found: String,
    },
    /// The operating system gave no random bytes.
    #[error("cannot get random bytes for the participant's identity ({0}); start it again")]
    Random(getrandom::Error),
    /// An error from the program's own operations.
    #[error(transparent)]
    Work(Box<dyn std::error::Error + Send + Sync>),
}

impl Error {
    pub(crate) fn stored(what: &'static str, found: String) -> Self {
        Self::Stored { what, found }
    }

    /// Whether the database is unavailable for now, so that a retry may succeed.
    #[must_use]
    pub fn is_away(&self) -> bool {
        match self {
            Self::Database(error) => is_unavailable(error),
            Self::Pool(_) | Self::Silent | Self::ReadOnly => true,
            Self::Unanswered { .. } | Self::Abandoned { .. } => true,
            _ => false,
        }
    }

    /// Whether the database answered with this code.
    pub(crate) fn is(&self, state: &SqlState) -> bool {
        matches!(self, Self::Database(error) if error.code() == Some(state))
    }

    /// Converts the error to a NO if the database only refused a statement. `None` means that the result is unknown.
    pub(crate) fn refusal(&self) -> Option<NoReason> {
        let Self::Database(error) = self else { return None };
        let error = error.as_db_error()?;
        // FATAL and PANIC end the connection and leave the statement's result unknown.
        if error.parsed_severity() != Some(Severity::Error) {
            return None;
        }
        let code = error.code();
        // A pooler reports a lost server as a plain ERROR of this class.
        if code.code().starts_with("08") && error.routine().is_none() {
            return None;
        }
        let shown = format!("{} ({})", error.message(), code.code());
        // The first two characters are the class.
        let is_conflict = code.code().starts_with("40")
            || [SqlState::LOCK_NOT_AVAILABLE, SqlState::QUERY_CANCELED].contains(code);
        Some(if is_conflict {
            let detail =
                format!("{shown}; nothing is held, and the same operation in a new transaction may succeed");
            NoReason::new(CONFLICT, &detail)
        } else if code.code().starts_with("53") {
            let hint = error.hint().unwrap_or("Free some, or try again later.");
            NoReason::new(RESOURCE_EXHAUSTED, &format!("{shown}: {hint}"))
        } else {
            NoReason::new(OPERATION_FAILED, &shown)
        })
    }
}

impl From<Error> for covenant_participant::Error {
    fn from(error: Error) -> Self {
        Self::resource(error)
    }
}

impl From<covenant_postgres_login::Error> for Error {
    fn from(error: covenant_postgres_login::Error) -> Self {
        use covenant_postgres_login::Error as Login;
        match error {
            Login::Address(cause) => Self::Address(cause),
            Login::Tls(why) => Self::Tls(why),
            Login::Unsupported(why) => Self::Unsupported(why),
            Login::UnescapedPassword => Self::UnescapedPassword,
            Login::MissingPassword { way } => Self::MissingPassword { way },
            Login::Silent => Self::Silent,
            Login::ReadOnly => Self::ReadOnly,
            Login::Database(cause) => Self::Database(cause),
            Login::NotAllowed { said, way } => Self::NotAllowed { said, way },
        }
    }
}
