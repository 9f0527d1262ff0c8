//! Describes what a check of a database found, in the same form for every server.

use std::fmt;

/// The result of [`Database::check`](crate::Database::check).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Checked {
    /// The server and its version, such as `PostgreSQL 18.1`. It is empty for a PostgreSQL server that is read-only.
    pub server: String,
    /// What is wrong; empty if nothing is.
    pub problems: Vec<Problem>,
}

/// One problem of a database.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Problem {
    /// A stable name, such as `fsync` or `privilege`.
    pub code: String,
    /// Whether the agent refuses to work until it is fixed. Otherwise it is a warning.
    pub refused: bool,
    /// What was found.
    pub what: String,
    /// Why that is a problem.
    pub why: String,
    /// The SQL statements that fix it. A step that SQL cannot do is in a comment.
    pub fix: String,
}

impl Problem {
    /// The codes of the warnings that an agent cannot see all lock waits, and that it cannot cancel all statements.
    pub(crate) const LOCK_WAITS: &str = "lock_waits";
    pub(crate) const CANCEL: &str = "cancel";

    /// Whether a login that lacks these rights sees all lock waits.
    pub(crate) fn allow_waits(lacking: &[Self]) -> bool {
        lacking.iter().all(|one| one.code != Self::LOCK_WAITS)
    }

    pub(crate) fn error(code: &str, what: String, why: &str, fix: &str) -> Self {
        Self {
            code: code.into(),
            refused: true,
            what,
            why: why.into(),
            fix: fix.into(),
        }
    }

    /// The agent's tables exist without their rows.
    pub(crate) fn empty_tables(fix: &str) -> Self {
        let what = "the agent's tables are empty, as after a copy of only the schema".into();
        let why =
            "they must move with your data, because they have the database's identity and its used keys";
        Self::error("empty_tables", what, why, fix)
    }

    /// Logs warnings at the agent's first start, for those who did not run the check before.
    pub(crate) fn warn_of(problems: &[Self]) {
        for problem in problems {
            tracing::warn!("{problem}");
        }
    }

    pub(crate) fn warning(self) -> Self {
        Self {
            refused: false,
            ..self
        }
    }
}

impl From<covenant_postgres::Finding> for Problem {
    fn from(found: covenant_postgres::Finding) -> Self {
        Self {
            code: found.code,
            refused: found.refused,
            what: found.what,
            why: found.why,
            fix: found.fix,
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; fix it with: {}", self.what, self.why, self.fix)
    }
}
