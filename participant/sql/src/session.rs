//! Defines what a transaction needs from each kind of database.
//!
//! A transaction is *global* once it uses a second database, a service, an operation or an event. Only then does it
//! need the coordinator. Its *root* is the application that began it; a service that the root calls has branches of its
//! own.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use covenant_agent::attestation::Attestation;
use covenant_agent::xa::XaId;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::Error;
use crate::protocol::directory::Asker;
use crate::text::Text;

/// The longest wait for a rollback. After it, the database's own timeouts and the agent's sweep do the rest.
pub(crate) const ROLLBACK_WAIT: Duration = Duration::from_secs(2);

/// How the savepoint of a nested transaction is named, before its depth.
pub(crate) const CHILD_SAVEPOINT: &str = "covenant_";

/// The branch that a session works in, and its limits.
pub(crate) struct Plan {
    pub(crate) database: Arc<str>,
    pub(crate) id: XaId,
    /// The identity that the agent stored in the database. A global transaction always knows it.
    pub(crate) identity: Option<u128>,
    /// The agent, if it wants an attestation of this branch.
    pub(crate) asker: Option<Asker>,
    /// `None` for a transaction in one database that was given no timeout.
    pub(crate) deadline: Option<Instant>,
    /// `None` leaves the session's own limit as it is.
    pub(crate) lock_timeout: Option<Duration>,
    /// Whether the branch may have to be prepared. If so, `id` is its real XA id, and its agent is told of it.
    pub(crate) is_global: bool,
    /// False in a called service.
    pub(crate) is_root: bool,
}

impl Plan {
    /// The time until the deadline. It is at least 1 ms, because 0 would switch a timeout off.
    pub(crate) fn time_left(&self) -> Option<Duration> {
        let left = self.deadline?.saturating_duration_since(Instant::now());
        Some(left + Duration::from_millis(1))
    }

    pub(crate) fn transaction_id(&self) -> &str {
        self.id.branch.transaction_id.as_str()
    }
}

/// An application's pool.
pub(crate) trait Pool: Any + Send + Sync {
    /// The method of `Transaction` that gives its connections.
    fn method(&self) -> &'static str;

    /// Whether a branch needs its XA id before its first statement.
    fn needs_id_first(&self) -> bool;

    /// Takes a connection. Its transaction begins now, or with the first statement.
    fn open(&self, plan: Plan) -> BoxFuture<'_, Result<Box<dyn Session>, Error>>;

    /// What became of the commit of the session with this [ticket](Session::ticket), if the database can tell.
    fn has_committed<'a>(&'a self, _ticket: &'a str) -> BoxFuture<'a, Option<bool>> {
        Box::pin(async { None })
    }

    /// Rolls a prepared branch back on any connection, and returns whether it is gone.
    fn roll_back_prepared<'a>(&'a self, id: &'a XaId) -> BoxFuture<'a, bool>;
}

/// A connection with its branch. Dropping it closes the connection, unless the connection is certainly outside a transaction.
pub(crate) trait Session: Any + Send {
    fn plan(&self) -> &Plan;

    /// Takes the plan of a transaction that has become global. Nothing is sent.
    fn replan(&mut self, plan: Plan);

    /// Gives a branch without a running statement the timeouts of its plan, and tells the agent which transaction the
    /// session works for, so that deadlocks can be found. It repeats that only if a rollback to a savepoint has undone
    /// it.
    fn announce(&mut self, has_rolled_back: bool) -> BoxFuture<'_, Result<(), Error>>;

    /// What this error of the application's statement means for the transaction, if the application catches it.
    fn harm(&self, text: &Text<'_>, error: &Error) -> Harm;

    /// Whether any statement of the application was sent.
    fn is_used(&self) -> bool;

    /// Whether `prepare` will prepare the branch even without `always`.
    fn will_prepare(&self) -> bool;

    /// Whether the branch is known to have written, now that this statement has succeeded.
    fn is_writer_after(&self, _text: &Text<'_>) -> bool {
        self.will_prepare()
    }

    /// Asks the database whether the branch has written, so that `will_prepare` is exact and the only writer can commit
    /// in one phase. `None` if this kind of database cannot tell.
    fn check_as_unprepared(&mut self) -> Option<BoxFuture<'_, Result<(), Error>>> {
        None
    }

    /// The database's own id of this transaction, by which another connection can ask whether its commit took effect.
    /// It is known only after `check_as_unprepared`, and only if the branch has written.
    fn ticket(&self) -> Option<String> {
        None
    }

    /// Inserts a business key, given in hex digits, and waits at most `wait` for another transaction that holds it.
    /// Returns the id of the transaction that has used it, if there is one.
    fn claim<'a>(&'a mut self, key: &'a str, wait: Duration) -> BoxFuture<'a, Result<Option<String>, Error>>;

    /// Runs the library's statements about the savepoints of nested transactions.
    fn control<'a>(&'a mut self, sql: &'a str) -> BoxFuture<'a, Result<(), Error>>;

    /// Prepares the branch, unless it only read and `always` is false.
    fn prepare(self: Box<Self>, always: bool) -> BoxFuture<'static, Vote>;

    /// Commits the only branch of a transaction, or one that only read.
    fn commit(self: Box<Self>) -> BoxFuture<'static, Result<(), Error>>;

    /// Rolls the branch back. Returns an error only if a global transaction has changed something that this cannot
    /// undo.
    fn roll_back(self: Box<Self>) -> BoxFuture<'static, Option<Error>>;
}

/// What a failed statement fails, until a rollback to an older savepoint.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Harm {
    /// Nothing. Applications catch this error on purpose.
    Harmless,
    /// Only a global transaction. The database itself would commit the other statements.
    IfGlobal,
    /// Any transaction.
    Always,
}

/// How the preparation of a branch ended.
pub(crate) enum Vote {
    /// The branch is prepared with its proof. The attestation lets its agent vote without a query.
    Prepared(Option<Attestation>),
    /// The branch is prepared, but the application may not read what an attestation needs.
    MayNotAttest,
    /// The branch only read, and has ended.
    ReadOnly,
    /// The branch only read, and stays open until the decision. It may hold locks, or have a notification waiting.
    Reading(Box<dyn Session>),
    /// The branch is rolled back, or is left to the sweep.
    Failed(Error),
    /// The answer was lost, and the branch should be rolled back on another connection.
    Unanswered(Error),
}

/// Checks the name of a savepoint, which goes into SQL.
pub(crate) fn savepoint_name(name: &str) -> Result<&str, Error> {
    let is_plain = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let is_ours = name.to_ascii_lowercase().starts_with(CHILD_SAVEPOINT);
    if is_plain && !is_ours && (1..=63).contains(&name.len()) {
        return Ok(name);
    }
    let message = format!(
        "a savepoint cannot be named {name:?}; use 1 to 63 letters, digits and underscores, and do not begin with {CHILD_SAVEPOINT}"
    );
    Err(Error::misuse("BAD_ARGUMENT", message))
}
