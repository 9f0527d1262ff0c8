//! Keeps the state of one transaction, which all its handles share.

mod branch;
mod calls;
mod commit;
mod ending;
mod failures;
mod global;
mod levels;
mod nested;
mod state;

use std::fmt::{self, Write};
use std::sync::Arc;

use bytes::Bytes;
use covenant_client::{Event, TraceContext};
use covenant_rules::is_branch_list;
use tokio::time::timeout;

pub(crate) use self::branch::{Handle, statement};
pub use self::calls::{Call, Joined};
pub use self::commit::Committed;
use self::levels::Scope;
pub use self::nested::{MAX_DEPTH, Nested};
pub(crate) use self::state::Ender;
use self::state::{Shared, weightiest};
use crate::Error;
use crate::protocol::work::operation_for_database;
use crate::session::{Pool, ROLLBACK_WAIT};
use crate::settings::Settings;
use crate::text::Text;

/// A transaction. Clones are handles of the same transaction, and may be used at the same time.
///
/// Dropping the last handle rolls the transaction back. So does a commit after any failed step, even if the application
/// ignored that step's error.
#[derive(Clone)]
#[must_use = "a transaction is rolled back when it is dropped"]
pub struct Transaction {
    guard: Arc<Guard>,
    scope: Arc<Scope>,
}

/// Rolls the transaction back when it is dropped, unless the transaction has ended.
pub(crate) struct Guard(Arc<Shared>);

impl Drop for Guard {
    fn drop(&mut self) {
        ending::abort(&self.0);
    }
}

impl Transaction {
    /// The id: 32 hex digits. The coordinator knows it only after a commit that had more than one part.
    #[must_use]
    pub fn id(&self) -> &str {
        self.shared().id.as_str()
    }

    /// Adds the operation for a participant that is not a database, such as a ledger. The participant sees it at the commit.
    ///
    /// # Errors
    /// [`Error::Misuse`] for a second operation for the same participant, or one of more than 32 KiB.
    pub fn operation(&self, participant: &str, operation: impl Into<Bytes>) -> Result<(), Error> {
        let (shared, operation) = (self.shared(), operation.into());
        shared.change_in(&self.scope, |state| {
            if shared.settings.find(participant).is_some() || is_branch_list(&operation) {
                return Err(operation_for_database(participant));
            }
            shared.become_global()?;
            let level = state.levels.of(&self.scope);
            level.node.uses(participant);
            level.work.add_operation(participant, operation)?;
            state.levels.check_sum()
        })
    }

    /// Adds an event, which is published if and only if the transaction commits.
    ///
    /// # Errors
    /// [`Error::Misuse`] if the event is invalid, or the transaction has more than 64 events or 16 KiB of them.
    pub fn emit(&self, event: Event) -> Result<(), Error> {
        self.shared().change_in(&self.scope, |state| {
            self.shared().become_global()?;
            let level = state.levels.of(&self.scope);
            level.node.events += 1;
            level.work.add_events([event])?;
            state.levels.check_sum()
        })
    }

    /// Sets the W3C trace context under which the coordinator and the agents record the commit. It has no effect in a called
    /// service, which does not commit.
    pub fn set_trace(&self, trace: TraceContext) {
        self.shared().state().trace = Some(trace);
    }

    /// Commits in all databases or in none, and returns when the effects can be read or the commit timeout ends.
    ///
    /// If the future is dropped, the outcome is unknown to the caller: a commit that has been sent goes on.
    ///
    /// # Errors
    /// [`Error::Unknown`], [`Error::Heuristic`] and [`Error::NotAtomic`] are not plain failures; see
    /// [`Error::effect`]. It is [`Error::Misuse`] to commit in the block of `run`, in a called service, or through the
    /// clone of a child.
    pub async fn commit(self) -> Result<Committed, Error> {
        if self.scope.depth > 0 {
            let message = "this handle is a clone of a child; commit the child with `Nested::commit`";
            self.shared().change(|_| Err(Error::Misuse(message.to_owned())))?;
        }
        if self.shared().ender == Ender::Library {
            let message = "the library ends this transaction; return `Ok` from the block or the handler instead of calling `commit`";
            self.shared().change(|_| Err(Error::Misuse(message.to_owned())))?;
        }
        self.commit_now().await
    }

    /// Rolls back, and asks for the rollback of the called services' work. It waits at most 2 s for the databases; the
    /// transaction can never commit, whether they answer or not. On the clone of a child, this is [`Nested::rollback`].
    ///
    /// # Errors
    /// [`Error::Ended`] if another handle has already begun to commit.
    pub async fn rollback(self) -> Result<(), Error> {
        if self.scope.depth > 0 {
            return self.roll_back_child().await;
        }
        self.abort().await;
        self.shared().check_rolled_back()
    }

    pub(crate) fn begin(settings: &Arc<Settings>, ender: Ender, first_run: u64) -> Self {
        Self::of(Shared::root(settings, ender, first_run))
    }

    fn of(shared: Shared) -> Self {
        let scope = shared.state().levels.root().scope.clone();
        let guard = Arc::new(Guard(Arc::new(shared)));
        Self { guard, scope }
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.guard.0
    }

    /// For an owner that must end the transaction even if the application keeps a handle.
    pub(crate) fn roll_back_on_drop(&self) -> Guard {
        Guard(self.shared().clone())
    }

    /// Keeps the transaction from committing, and returns the error.
    pub(crate) fn refuse(&self, error: Error) -> Result<(), Error> {
        self.shared().change(|_| Err(error))
    }

    pub(crate) async fn abort(&self) {
        ending::abort_and_wait(self.shared()).await;
    }

    pub(crate) async fn commit_now(&self) -> Result<Committed, Error> {
        commit::commit(self.shared()).await
    }

    /// Describes the commit of a transaction whose outcome was unknown, and whose key has since been found used.
    pub(crate) async fn confirm(&self) -> Result<Committed, Error> {
        Box::pin(commit::confirm(self.shared())).await
    }

    /// The error of a transaction whose outcome is still unknown, although its key has since been found free.
    pub(crate) async fn remaining_doubt(&self) -> Option<Error> {
        Box::pin(commit::remaining_doubt(self.shared())).await
    }

    /// Rolls back after the block of `run` has failed. Returns the library's own reason for that failure, if it knows one.
    pub(crate) async fn abort_with_reason(&self) -> Option<Error> {
        let shared = self.shared();
        // The abort of a child that the block has just dropped may find a partial effect.
        let _ = timeout(ROLLBACK_WAIT, shared.settle()).await;
        let (failure, may_be_victim) = {
            let state = shared.state();
            let failure = weightiest(
                shared
                    .failure(&state)
                    .into_iter()
                    .chain(state.undone_conflict.clone()),
            );
            (failure, state.may_be_victim)
        };
        self.abort().await;
        let failure = shared.partial_effect().or(failure);
        if !may_be_victim || matches!(failure, Some(Error::NotAtomic { .. } | Error::Deadlock { .. })) {
            return failure;
        }
        shared.settings.directory.deadlock(self.id()).await.or(failure)
    }

    /// Opens the branch in a database whose pool is a `P`, unless it is open.
    pub(crate) async fn branch<P: Pool>(&self, name: &str) -> Result<Handle, Error> {
        let shared = self.shared();
        shared.change_in(&self.scope, |_| {
            let (_, pool) = shared.settings.local(name)?;
            if (pool as &dyn std::any::Any).is::<P>() {
                return Ok(());
            }
            Err(Error::Misuse(format!(
                "{name} is another kind of database; use `Transaction::{}`",
                pool.method()
            )))
        })?;
        Handle::open(shared, &self.scope, name).await
    }

    /// Claims a key. Returns the id of the transaction that has used it, if there is one.
    pub(crate) async fn claim(&self, database: &str, key: &str) -> Result<Option<String>, Error> {
        let (shared, wait) = (self.shared(), self.shared().settings.lock_wait());
        let waited = || Error::key_in_use(key);
        if let Some(test_mode) = &shared.settings.test_mode {
            let held = timeout(wait, test_mode.hold(key)).await.map_err(|_| waited())?;
            return Ok(shared.state().test_key.insert(held).clone());
        }
        shared.state().key = Some((database.to_owned(), key.to_owned()));
        // In hex digits the key is text in every character set and with every setting for escapes.
        let digits = key.bytes().fold(String::new(), |mut digits, byte| {
            let _ = write!(digits, "{byte:02x}");
            digits
        });
        let handle = Handle::open(shared, &self.scope, database).await?;
        let text = Text::default();
        let mut turn = handle.turn(&text).await?;
        let result = handle.in_time(turn.any_session().claim(&digits, wait)).await;
        turn.end(&text, result).await.map_err(|error| match error {
            Error::Conflict { .. } => waited(),
            Error::Aborted { code, .. } if code == "DEADLINE_EXCEEDED" => waited(),
            cancelled if cancelled.is_cancellation() => waited(),
            other => other,
        })
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Transaction").field(&self.id()).finish()
    }
}
