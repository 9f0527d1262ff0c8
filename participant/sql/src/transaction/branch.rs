//! Opens a branch, and lets one statement at a time use its session, so that every failure is seen.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use tokio::sync::MutexGuard;
use tokio::time::Instant;
use tokio::time::error::Elapsed;

use super::levels::Scope;
use super::state::{Branch, Shared, still_open};
use crate::Error;
use crate::session::{CHILD_SAVEPOINT, Harm, Session};
use crate::text::{Dialect, Text};

/// Runs a future on the session of a [`Handle`], until the deadline, and records its failure. It is a macro because a future
/// that calls an async closure with a borrowed argument cannot be proven `Send`.
macro_rules! statement {
    ($handle:expr, $text:expr, |$session:ident: $kind:ty| $future:expr) => {{
        let mut turn = $handle.turn($text).await?;
        let $session = turn.session::<$kind>();
        let result = $handle.in_time($future).await;
        turn.end($text, result).await
    }};
}
pub(crate) use statement;

/// An open branch, as a transaction or one of its children uses it. It does not keep its transaction from being rolled back.
#[derive(Clone)]
pub(crate) struct Handle {
    shared: Arc<Shared>,
    scope: Arc<Scope>,
    branch: Arc<Branch>,
}

impl Handle {
    /// Returns the transaction's branch in this database, and opens it if it is new. A second one makes the transaction
    /// global.
    pub(super) async fn open(shared: &Arc<Shared>, scope: &Arc<Scope>, name: &str) -> Result<Self, Error> {
        let (database, pool) = shared.settings.local(name)?;
        let branch = shared.change(|state| {
            shared.start(Instant::now());
            let is_same = |branch: &&Arc<Branch>| Arc::ptr_eq(&branch.database, database);
            if let Some(branch) = state.branches.iter().find(is_same) {
                return Ok(branch.clone());
            }
            if !state.branches.is_empty() {
                shared.become_global()?;
            }
            shared.announce(state);
            let branch = Arc::new(Branch::new(database));
            state.branches.push(branch.clone());
            Ok(branch)
        })?;
        let open = async {
            let mut session = branch.session.lock().await;
            shared.change(|_| Ok(()))?;
            if session.is_some() {
                return Ok(());
            }
            // A session that was closed took its work with it, so the branch must not begin again.
            shared.check(&branch)?;
            let opened = pool.open(shared.plan(name).await?).await;
            *session = Some(opened.inspect_err(|error| shared.settings.note(name, error))?);
            Ok(())
        };
        shared.step(open).await?;
        shared.clear_way().await;
        shared.change(|_| Ok(()))?;
        let (shared, scope) = (shared.clone(), scope.clone());
        Ok(Self {
            shared,
            scope,
            branch,
        })
    }

    pub(crate) async fn in_time<T>(&self, future: impl Future<Output = T>) -> Result<T, Elapsed> {
        self.shared.in_time(future).await
    }

    /// Counts a statement that was not sent as a failed one.
    pub(crate) fn refuse(&self, error: Error) -> Error {
        self.branch.failures().add(&error, Harm::Always);
        error
    }

    /// Waits for the session. After a failure, only a rollback to a savepoint may run.
    pub(crate) async fn turn(&self, text: &Text<'_>) -> Result<Turn<'_>, Error> {
        let (shared, scope) = (&self.shared, &*self.scope);
        let running = shared.change_in(scope, |state| {
            state.check_innermost(scope, "ran a statement")?;
            state.levels.of(scope).node.uses(&self.branch.database.name);
            shared.announce(state);
            scope.statements.fetch_add(1, SeqCst);
            Ok(Running(scope))
        })?;
        shared.clear_way().await;
        let mut slot = self.branch.session.lock().await;
        shared.change_in(scope, |state| {
            state.undone_conflict = None;
            (state.children_ending == 0).ok_or_else(|| still_open("a child"))
        })?;
        if text.undoes.is_none() || slot.is_none() {
            shared.check(&self.branch)?;
        }
        let session = Some(slot.take().ok_or_else(|| shared.ended())?);
        let turn = Turn {
            handle: self,
            session,
            slot,
            is_explaining: false,
            _running: running,
        };
        if self.branch.savepoints.load(SeqCst) == scope.depth {
            return Ok(turn);
        }
        Box::pin(self.set_savepoints(turn)).await
    }

    /// A child's savepoint is set before its first statement here, so that it costs nothing in the databases it does not use.
    async fn set_savepoints<'a>(&self, mut turn: Turn<'a>) -> Result<Turn<'a>, Error> {
        let missing = self.branch.savepoints.load(SeqCst) + 1..=self.scope.depth;
        let sql =
            Vec::from_iter(missing.map(|depth| format!("SAVEPOINT {CHILD_SAVEPOINT}{depth}"))).join("; ");
        let result = self.in_time(turn.any_session().control(&sql)).await;
        let error = match result.unwrap_or_else(|_| Err(Error::deadline())) {
            Ok(()) => {
                self.branch
                    .failures()
                    .follow(&Text::read(&sql, Dialect::Postgres), true);
                self.branch.savepoints.store(self.scope.depth, SeqCst);
                return Ok(turn);
            }
            Err(error) => error,
        };
        // Nobody knows which savepoints exist, so the connection is closed.
        turn.session = None;
        self.branch.failures().add(&error, Harm::Always);
        self.shared.fail(error.clone());
        Err(self.shared.explain(error).await)
    }
}

/// The use of a session by one statement. If it is dropped before its end, nobody knows what the statement did.
pub(crate) struct Turn<'a> {
    handle: &'a Handle,
    session: Option<Box<dyn Session>>,
    /// The lock on the branch's place for its session. The place is empty until the statement has its answer.
    slot: MutexGuard<'a, Option<Box<dyn Session>>>,
    /// The statement was cancelled, and the coordinator has not yet said whether that was to break a deadlock.
    is_explaining: bool,
    _running: Running<'a>,
}

/// Counts a statement from before it waits for its turn. Meanwhile no child can begin and cover it with a savepoint.
struct Running<'a>(&'a Scope);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.statements.fetch_sub(1, SeqCst);
    }
}

impl Turn<'_> {
    pub(super) fn any_session(&mut self) -> &mut dyn Session {
        self.session
            .as_deref_mut()
            .expect("a turn has its session until it ends")
    }

    pub(crate) fn session<S: Session>(&mut self) -> &mut S {
        let session: &mut dyn Any = self.any_session();
        session
            .downcast_mut()
            .expect("the kind was checked when the branch was opened")
    }

    /// Ends the statement: gives the session back if it has answered, records a failure, and returns what the
    /// application sees.
    pub(crate) async fn end<T>(
        mut self,
        text: &Text<'_>,
        mut result: Result<Result<T, Error>, Elapsed>,
    ) -> Result<T, Error> {
        let Handle { shared, branch, .. } = self.handle;
        if text.rolls_back && matches!(result, Ok(Ok(_))) {
            let announced = shared.in_time(self.any_session().announce(true)).await;
            result = announced.and_then(|announced| result.map(|result| announced.and(result)));
        }
        *self.slot = self.session.take().filter(|_| result.is_ok());
        let result = match result {
            // The database's own timeouts end at the deadline too.
            Ok(Err(Error::Statement { .. } | Error::Aborted { .. })) if shared.is_late() => {
                Err(Error::deadline())
            }
            Ok(result) => result,
            Err(_) => Err(Error::deadline()),
        };
        branch.failures().follow(text, result.is_ok());
        let error = match result {
            Ok(value)
                if self
                    .slot
                    .as_ref()
                    .is_some_and(|session| session.is_writer_after(text)) =>
            {
                return shared.count_writer(branch).map(|()| value);
            }
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        shared.settings.note(&branch.database.name, &error);
        let harm = self
            .slot
            .as_ref()
            .map_or(Harm::Always, |session| session.harm(text, &error));
        branch.failures().add(&error, harm);
        if harm != Harm::Always && matches!(error, Error::Conflict { .. }) {
            shared.state().undone_conflict = Some(error.clone());
        }
        // The turn lasts until the answer, so that no savepoint undoes the failure of a victim.
        self.is_explaining = error.is_cancellation();
        let error = Box::pin(shared.explain(error)).await;
        self.is_explaining = false;
        Err(error)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let Handle { shared, branch, .. } = self.handle;
        let dropped = |so: &str| {
            let message = format!(
                "a statement in {} was dropped before its answer, so {so}; await every statement, or run the transaction again",
                branch.database.name
            );
            Error::aborted("STATEMENT_CANCELLED", message)
        };
        if self.session.take().is_some() {
            branch
                .failures()
                .add(&dropped("its connection was closed"), Harm::Always);
        } else if self.is_explaining {
            shared.fail(dropped("nobody knows whether it was the victim of a deadlock"));
        }
    }
}
