//! Begins and ends local children, which are savepoints in every database.
//!
//! A child ends at once in the transaction's state, so that dropping it needs no `await`. A task then tells the databases and
//! the agents, and whatever the application does next waits for that task.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use covenant_proto::v1;
use futures_util::future::{join, join_all};

use super::Transaction;
use super::levels::{End, Level, Scope};
use super::state::{Branch, Phase, Shared, State, weightiest};
use crate::Error;
use crate::protocol::work::Work;
use crate::session::CHILD_SAVEPOINT;
use crate::text::{Dialect, Text};

/// How deep children may be nested in one service.
pub const MAX_DEPTH: usize = 16;

impl Transaction {
    /// Begins a child: a part of this transaction that can fail alone. `covenant tx show` shows its name, which may be empty.
    ///
    /// While the child is open, this transaction may add operations, events and calls. They are its own, and do not end with
    /// the child. It may not run SQL or begin a second child.
    ///
    /// # Errors
    /// The transaction has ended or failed. [`Error::Misuse`] if it has an open child or a running statement, or is
    /// [`MAX_DEPTH`] deep. After any error, the whole transaction can no longer commit.
    pub async fn nested(&self, name: &str) -> Result<Nested, Error> {
        let shared = self.shared();
        shared.settle().await;
        let scope = shared.change_in(&self.scope, |state| {
            state.check_innermost(&self.scope, "began a second child")?;
            if self.scope.depth == MAX_DEPTH {
                let message = format!(
                    "a child would be nested {} deep, and the limit is {MAX_DEPTH}; end a child before you begin the next",
                    MAX_DEPTH + 1
                );
                return Err(Error::misuse("TOO_DEEP", message));
            }
            if self.scope.statements.load(SeqCst) > 0 || state.children_ending > 0 {
                let message = "a child cannot begin while a statement is running; await the statement first";
                return Err(Error::Misuse(message.to_owned()));
            }
            shared.failure(state).map_or(Ok(()), Err)?;
            state.undone_conflict = None;
            Ok(state.levels.push(name))
        })?;
        let guard = self.guard.clone();
        Ok(Nested(Self { guard, scope }))
    }

    /// Aborts the child that this handle belongs to, and reports whether its parent can go on.
    pub(super) async fn roll_back_child(&self) -> Result<(), Error> {
        let shared = self.shared();
        abort(shared, &self.scope);
        if self.scope.end.get() == Some(&End::Committed) {
            return Err(shared.ended());
        }
        shared.settle().await;
        shared.change(|_| Ok(()))
    }
}

/// A child of a transaction, from [`Transaction::nested`]. It has all methods of a [`Transaction`], and its clones are handles
/// of the child.
///
/// Dropping it aborts the child, even if a clone is left. As everywhere, dropping a running *statement* closes its connection
/// and fails the whole transaction.
#[must_use = "a child is rolled back when it is dropped"]
pub struct Nested(Transaction);

impl Nested {
    /// Hands the child's work to its parent. Nobody outside sees that work before the root commits, and the abort of any
    /// ancestor still undoes it. If the future is dropped, the child is aborted.
    ///
    /// # Errors
    /// The child is aborted instead, because one of its statements has failed, or a statement, a call or a child of it is still
    /// open. The parent can go on, unless the whole transaction has failed.
    pub async fn commit(self) -> Result<(), Error> {
        let (shared, scope) = (self.shared(), &self.0.scope);
        shared.settle().await;
        let committed = shared.change_in(scope, |state| {
            if let Some(error) = shared.failure(state).or_else(|| state.unfinished(scope)) {
                return Ok(Err(error));
            }
            let child = state.levels.end(scope, End::Committed).remove(0);
            let parent = state.levels.innermost();
            parent.node.add_child(&child.node);
            parent.work.absorb(child.work)?;
            follow_up(shared, state, scope.depth, End::Committed, Vec::new());
            Ok(Ok(()))
        });
        committed.flatten()
    }

    /// Undoes the child's SQL, including a failed statement, and its operations, events and calls. The parent can go on.
    ///
    /// # Errors
    /// The whole transaction has failed, for example with [`Error::Deadlock`] or because a connection broke.
    pub async fn rollback(self) -> Result<(), Error> {
        self.roll_back_child().await
    }
}

impl Deref for Nested {
    type Target = Transaction;

    fn deref(&self) -> &Transaction {
        &self.0
    }
}

impl Drop for Nested {
    fn drop(&mut self) {
        abort(self.shared(), &self.0.scope);
    }
}

impl fmt::Debug for Nested {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let depth = self.0.scope.depth;
        f.debug_tuple("Nested").field(&self.id()).field(&depth).finish()
    }
}

/// Aborts a child and its open descendants, unless it has ended.
fn abort(shared: &Arc<Shared>, scope: &Scope) {
    let mut state = shared.state();
    if state.phase == Phase::Open && scope.end.get().is_none() {
        let levels = state.levels.end(scope, End::Aborted);
        let lists = Work::lists_of(levels.iter().map(|level: &Level| &level.work));
        follow_up(shared, &mut state, scope.depth, End::Aborted, lists);
    }
}

/// Starts the task that ends a child's savepoints and releases its receipts. Until it has finished, nothing can commit.
fn follow_up(shared: &Arc<Shared>, state: &mut State, depth: usize, end: End, lists: Vec<v1::Branch>) {
    state.children_ending += 1;
    let (shared, branches) = (shared.clone(), state.branches.clone());
    state.then(async move {
        let own = join_all(branches.iter().map(|branch| async {
            let ended = shared.in_time(end_savepoint(&shared, branch, depth, end)).await;
            if let Err(error) = ended.unwrap_or_else(|_| Err(Error::deadline())) {
                shared.fail(error);
            }
        }));
        join(own, shared.settings.directory.release(shared.id.as_str(), lists)).await;
        shared.state().children_ending -= 1;
    });
}

/// An error fails the whole transaction, because nobody knows which work it would commit.
async fn end_savepoint(shared: &Shared, branch: &Branch, depth: usize, end: End) -> Result<(), Error> {
    // A statement of the child may still be running in another task.
    let mut slot = branch.session.lock().await;
    let failure = branch.failures().first(shared.is_global());
    match &failure {
        None | Some(Error::Statement { .. } | Error::Conflict { .. }) => {}
        Some(lasting) => return Err(lasting.clone()),
    }
    if branch.savepoints.load(SeqCst) < depth {
        return Ok(());
    }
    // It is owned here, so that the deadline closes the connection.
    let mut session = slot.take().ok_or_else(|| shared.ended())?;
    let release = format!("RELEASE SAVEPOINT {CHILD_SAVEPOINT}{depth}");
    let sql = match end {
        End::Committed => release,
        End::Aborted => format!("ROLLBACK TO SAVEPOINT {CHILD_SAVEPOINT}{depth}; {release}"),
    };
    let mut result = session.control(&sql).await;
    if result.is_ok() && end == End::Aborted {
        result = session.announce(true).await;
    }
    *slot = Some(session);
    if let Err(error) = result {
        // After a deadlock that it found itself, InnoDB has rolled back the whole branch. That conflict is the better reason.
        return Err(weightiest([error.clone()].into_iter().chain(failure)).unwrap_or(error));
    }
    branch.savepoints.store(depth - 1, SeqCst);
    branch
        .failures()
        .follow(&Text::read(&sql, Dialect::Postgres), true);
    if end == End::Aborted && matches!(failure, Some(Error::Conflict { .. })) {
        shared.state().undone_conflict = failure;
    }
    Ok(())
}
