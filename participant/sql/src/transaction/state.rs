//! Defines the state of a transaction and of its branches, and checks that it may go on.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use covenant_agent::xa::MAX_WRITTEN_DATABASES;
use covenant_client::TraceContext;
use covenant_rules::TransactionId;
use futures_util::FutureExt;
use futures_util::future::{self, BoxFuture};
use tokio::runtime::Handle;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};

use super::failures::Failures;
use super::levels::{End, Levels, Scope};
use crate::Error;
use crate::protocol::directory::Unanswered;
use crate::protocol::wire::{Stamp, new_id};
use crate::session::Session;
use crate::settings::{Database, Settings};
use crate::testing::HeldKey;

/// Who commits the transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ender {
    Application,
    /// `run`, or the caller of this service.
    Library,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Phase {
    #[default]
    Open,
    RolledBack,
    /// A commit or a receipt has taken the branches, and nobody else may touch them.
    Taken,
}

/// The deadline while the transaction has one database, and once it is global. Both count from its first use, because
/// an XA id that is chosen then has the global one in it.
pub(super) struct Deadlines {
    pub(super) single: Option<Instant>,
    pub(super) global: Instant,
}

/// One transaction, as all its handles share it.
pub(super) struct Shared {
    pub(super) settings: Arc<Settings>,
    pub(super) id: TransactionId,
    /// Set by the first use of a database or a service.
    pub(super) deadlines: OnceLock<Deadlines>,
    /// Whether it has a second database, a call, an operation or an event. It never becomes false again.
    pub(super) is_global: AtomicBool,
    pub(super) ender: Ender,
    /// False in a called service.
    pub(super) is_root: bool,
    /// Set when the transaction first needs an XA id or a context.
    pub(super) stamp: OnceLock<Stamp>,
    state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) phase: Phase,
    /// At most one for each database.
    pub(super) branches: Vec<Arc<Branch>>,
    /// How many of them are known to have written.
    writers: usize,
    pub(super) levels: Levels,
    /// How many children have ended without their databases knowing yet.
    pub(super) children_ending: usize,
    /// Whether the task that announces the older branches of a global transaction was started.
    pub(super) is_announced: bool,
    /// Completes when that task has ended, and so have the tasks that end children's savepoints.
    settled: Option<future::Shared<BoxFuture<'static, ()>>>,
    /// The same, except that it does not wait for the answers to those announcements.
    pub(super) cleared: Option<future::Shared<BoxFuture<'static, ()>>>,
    /// A conflict that a rollback has undone, until the next statement or child. If the application's block fails
    /// before that, it counts as failed by this conflict, and runs again.
    pub(super) undone_conflict: Option<Error>,
    pub(super) trace: Option<TraceContext>,
    /// Why the transaction can never commit: a failure that no savepoint can undo.
    pub(super) doom: Option<Error>,
    /// Whether another service may have branches of this transaction.
    pub(super) has_called: bool,
    /// Whether a call has failed or a statement was cancelled, as happens to the victim of a deadlock.
    pub(super) may_be_victim: bool,
    /// The participants that Execute named, if its outcome is unknown. It is empty otherwise.
    pub(super) sent: Vec<String>,
    /// The database in which the business key was claimed, and the key, until a commit takes them.
    pub(super) key: Option<(String, String)>,
    /// The transaction's key in test mode.
    pub(super) test_key: Option<HeldKey>,
}

pub(super) struct Branch {
    pub(super) database: Arc<Database>,
    /// A running statement holds the lock and owns the session, so that dropping the statement closes the connection.
    pub(super) session: tokio::sync::Mutex<Option<Box<dyn Session>>>,
    /// How many of the open children have their savepoint here. It changes only under the lock of the session.
    pub(super) savepoints: AtomicUsize,
    /// Whether it counts in [`State::writers`].
    is_writer: AtomicBool,
    failures: Mutex<Failures>,
}

impl Branch {
    pub(super) fn new(database: &Arc<Database>) -> Self {
        Self {
            database: database.clone(),
            session: tokio::sync::Mutex::default(),
            savepoints: AtomicUsize::new(0),
            is_writer: false.into(),
            failures: Mutex::default(),
        }
    }

    pub(super) fn failures(&self) -> MutexGuard<'_, Failures> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Starts a task after the earlier ones. Whatever the application does next waits for it, and no dropped future stops it.
    pub(super) fn then(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let earlier = self.settled.take();
        let task = runtime.spawn(async move {
            if let Some(earlier) = earlier {
                earlier.await;
            }
            task.await;
        });
        self.settled = Some(task.map(drop).boxed().shared());
        self.cleared.clone_from(&self.settled);
    }

    /// A savepoint covers everything that follows it on its connection, so only the innermost child may use one.
    pub(super) fn check_innermost(&self, scope: &Scope, did: &str) -> Result<(), Error> {
        if scope.depth == self.levels.depth() {
            return Ok(());
        }
        Err(Error::Misuse(format!(
            "a transaction {did} while its child was open; work through the child's handle, or end the child first"
        )))
    }

    /// The error for a transaction or child that ends while something of it is still open.
    pub(super) fn unfinished(&self, scope: &Scope) -> Option<Error> {
        if self.levels.depth() > scope.depth || self.children_ending > 0 {
            return Some(still_open("a child"));
        }
        if scope.open_calls.load(SeqCst) > 0 {
            let error = still_open("a call to another service, or its response's body,");
            return Some(Error::misuse("RESPONSE_UNREAD", error));
        }
        (scope.statements.load(SeqCst) > 0).then(|| still_open("a statement"))
    }
}

pub(super) fn still_open(what: &str) -> Error {
    Error::Misuse(format!(
        "the transaction is rolled back, because {what} was still open at its end; await it first"
    ))
}

/// The error to report among several: a partial effect before a deadlock, that before a conflict, and then the first.
pub(super) fn weightiest(errors: impl Iterator<Item = Error>) -> Option<Error> {
    errors.min_by_key(|error| match error {
        Error::NotAtomic { .. } => 0,
        Error::Deadlock { .. } => 1,
        Error::Conflict { .. } => 2,
        _ => 3,
    })
}

impl Shared {
    pub(super) fn root(settings: &Arc<Settings>, ender: Ender, first_run: u64) -> Self {
        Self {
            settings: settings.clone(),
            id: new_id(first_run),
            deadlines: OnceLock::new(),
            is_global: false.into(),
            ender,
            is_root: true,
            stamp: OnceLock::new(),
            state: Mutex::default(),
        }
    }

    /// The part of a called service in its caller's transaction.
    pub(super) fn child(settings: &Arc<Settings>, stamp: Stamp, deadline: Instant) -> Self {
        Self {
            settings: settings.clone(),
            id: stamp.id.clone(),
            deadlines: OnceLock::from(Deadlines {
                single: None,
                global: deadline,
            }),
            is_global: true.into(),
            ender: Ender::Library,
            is_root: false,
            stamp: stamp.into(),
            state: Mutex::default(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Why the transaction cannot commit. A partial effect matters most. A conflict comes next, because it often makes the
    /// application cancel its other statements.
    pub(super) fn failure(&self, state: &State) -> Option<Error> {
        let branches = state
            .branches
            .iter()
            .filter_map(|branch| self.check(branch).err());
        weightiest(state.doom.clone().into_iter().chain(branches))
    }

    /// What has taken effect although the transaction failed. Its rollback may be the first to find that.
    pub(super) fn partial_effect(&self) -> Option<Error> {
        let doom = self.state().doom.clone();
        doom.filter(|error| matches!(error, Error::NotAtomic { .. }))
    }

    /// Fails if a statement has failed in this branch, and no rollback to a savepoint has undone that.
    pub(super) fn check(&self, branch: &Branch) -> Result<(), Error> {
        branch.failures().check(self.is_global())
    }

    /// Changes the state of an open transaction. If that fails, the transaction can no longer commit.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut State) -> Result<T, Error>) -> Result<T, Error> {
        let mut state = self.state();
        if state.phase != Phase::Open {
            return Err(self.ended());
        }
        let result = match &state.doom {
            Some(doom) => Err(doom.clone()),
            None if self.is_late() => Err(Error::deadline()),
            None => change(&mut state),
        };
        result.inspect_err(|error| state.doom = Some(error.clone()))
    }

    /// As `change`, for a transaction or child that must be open. What an aborted child still tries is refused, and does no harm.
    pub(super) fn change_in<T>(
        &self,
        scope: &Scope,
        change: impl FnOnce(&mut State) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let changed = self.change(|state| match scope.end.get() {
            None => change(state).map(Ok),
            Some(End::Aborted) => Ok(Err(Error::aborted(
                "ROLLED_BACK",
                "this child of it was rolled back",
            ))),
            Some(End::Committed) => Err(Error::Misuse(
                "a child was used after its commit; take a new connection from its parent, and work there"
                    .to_owned(),
            )),
        });
        changed.flatten()
    }

    /// Notes that this branch has written.
    pub(super) fn count_writer(&self, branch: &Branch) -> Result<(), Error> {
        if branch.is_writer.swap(true, SeqCst) {
            return Ok(());
        }
        let writers = {
            let mut state = self.state();
            state.writers += 1;
            state.writers
        };
        self.check_width(writers)
    }

    /// Fails the transaction if its commit could not name so many databases.
    pub(super) fn check_width(&self, databases: usize) -> Result<(), Error> {
        if databases <= MAX_WRITTEN_DATABASES || !self.has_coordinator() {
            return Ok(());
        }
        let why = format!(
            "the transaction writes to more than {MAX_WRITTEN_DATABASES} databases; split the work into smaller transactions"
        );
        Err(self.state().doom.get_or_insert(Error::Misuse(why)).clone())
    }

    /// Keeps the transaction from committing.
    pub(super) fn fail(&self, error: Error) {
        let mut state = self.state();
        state.doom = weightiest(state.doom.take().into_iter().chain([error]));
    }

    /// Waits until the databases and the agents know about the children that have ended, and the branches that became global.
    pub(super) async fn settle(&self) {
        let settled = self.state().settled.clone();
        if let Some(settled) = settled {
            settled.await;
        }
    }

    /// Waits as [`Shared::settle`] does, except for the answers to announcements. That is enough before a statement,
    /// which also waits for the lock of its own session.
    pub(super) async fn clear_way(&self) {
        let cleared = self.state().cleared.clone();
        if let Some(cleared) = cleared {
            cleared.await;
        }
    }

    /// Runs a future until the deadline that the transaction has now, if it has one.
    pub(super) async fn in_time<T>(&self, future: impl Future<Output = T>) -> Result<T, Elapsed> {
        match self.deadline() {
            Some(deadline) => timeout_at(deadline, future).await,
            None => Ok(future.await),
        }
    }

    /// Runs a step until the deadline. If it fails, the transaction can no longer commit.
    pub(super) async fn step<T>(&self, step: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let result = self.in_time(step).await;
        result
            .unwrap_or_else(|_| Err(Error::deadline()))
            .inspect_err(|error| {
                self.state().doom.get_or_insert_with(|| error.clone());
            })
    }

    /// Finds out whether a statement was cancelled to break a deadlock. That fails the whole transaction, and so does a
    /// missing answer. Asking for longer would not help, because a standby that takes over knows no earlier deadlock.
    pub(super) async fn explain(&self, error: Error) -> Error {
        if !error.is_cancellation() || !self.has_coordinator() || self.is_late() {
            return error;
        }
        self.state().may_be_victim = true;
        let answer = self.settings.directory.ask_for_deadlock(self.id.as_str()).await;
        let failure = match (answer, error) {
            (Ok(Some(deadlock)), _) => deadlock,
            (
                Err(Unanswered),
                Error::Statement {
                    database, message, ..
                },
            ) => {
                let message = message + ", perhaps to break a deadlock, and the coordinator did not answer";
                Error::Conflict { database, message }
            }
            (_, error) => return error,
        };
        self.fail(failure.clone());
        failure
    }

    /// Tells the coordinator that a root ends without Execute, so that the branches of its called services are rolled
    /// back before their deadline.
    pub(super) async fn abandon(&self) {
        if self.is_root && self.has_coordinator() && self.state().has_called {
            self.settings.directory.abandon(self.id.as_str()).await;
        }
    }

    pub(super) fn is_late(&self) -> bool {
        self.deadline().is_some_and(|deadline| Instant::now() >= deadline)
    }

    pub(super) fn ended(&self) -> Error {
        Error::Ended {
            transaction_id: self.id.as_str().to_owned(),
        }
    }

    pub(super) fn check_rolled_back(&self) -> Result<(), Error> {
        match self.state().phase {
            Phase::RolledBack => Ok(()),
            Phase::Open | Phase::Taken => Err(self.ended()),
        }
    }
}
