//! Defines the handle with which a program queries, commands and stops its participant.

use std::sync::Arc;
use std::time::Duration;

use covenant_rules::participant::OpenBranch;
use covenant_rules::{Decision, Incarnation, Lineage, Operator, TransactionId, Xid};
use tokio::sync::{mpsc, oneshot, watch};

use crate::Error;
use crate::tally::Figures;

/// Whether a session is up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JoinState {
    /// There is no session: the participant is connecting, or was refused.
    Away {
        /// Why the last connection attempt or session ended; `None` before the first.
        reason: Option<Arc<str>>,
    },
    /// Joined to this coordinator.
    Joined {
        /// The lineage of the coordinator's log.
        lineage: Lineage,
        /// The coordinator's current incarnation.
        incarnation: Incarnation,
    },
    /// The resource can never answer again, so the participant has ended. Its process should exit.
    Ended {
        /// The reason that the resource gave.
        reason: Arc<str>,
    },
}

impl JoinState {
    /// Whether a session is up.
    #[must_use]
    pub fn is_joined(&self) -> bool {
        matches!(self, Self::Joined { .. })
    }
}

/// A branch in doubt, for operators.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InDoubtBranch {
    /// The attempt.
    pub xid: Xid,
    /// The id that the caller gave the transaction.
    pub transaction_id: TransactionId,
    /// How long it has been in doubt, at most since this process started.
    pub age: Duration,
}

/// The branches in doubt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InDoubtList {
    /// How many there are.
    pub total: usize,
    /// The first of them by xid; at most [`MAX_LISTED_IN_DOUBT`](crate::config::MAX_LISTED_IN_DOUBT).
    pub branches: Vec<InDoubtBranch>,
}

/// A branch that waits for a decision or for FORGET, with its age.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AgedBranch {
    /// The branch.
    pub branch: OpenBranch,
    /// How long it has waited, at most since this process started.
    pub age: Duration,
}

/// One page of the branches that wait for a decision or for FORGET.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BranchPage {
    /// Sorted by attempt.
    pub branches: Vec<AgedBranch>,
    /// The first xid of the next page; `None` on the last page.
    pub next: Option<Xid>,
}

/// What a handle asks of the driver.
pub(crate) enum Command {
    InDoubt(oneshot::Sender<InDoubtList>),
    Figures(oneshot::Sender<Box<Figures>>),
    Branches(Option<Xid>, usize, oneshot::Sender<BranchPage>),
    /// Without an operator, `Resolve` and `Forget` are dry runs.
    Resolve(Xid, Decision, Option<Operator>, Reply),
    Forget(Xid, Option<Operator>, Reply),
    Shutdown(Duration, Reply),
}

pub(crate) type Reply = oneshot::Sender<Result<(), Error>>;

/// A running participant. Cheap to clone; dropping the last clone shuts the participant down.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(crate) commands: mpsc::Sender<Command>,
    pub(crate) joined: watch::Receiver<JoinState>,
}

impl Handle {
    /// Returns a receiver with which to read the state of the session or wait for a change.
    #[must_use]
    pub fn joined(&self) -> watch::Receiver<JoinState> {
        self.joined.clone()
    }

    /// The branches that voted YES and do not know the decision.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub async fn in_doubt(&self) -> Result<InDoubtList, Error> {
        self.ask(Command::InDoubt).await
    }

    /// Returns the participant's metrics since its start.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub async fn figures(&self) -> Result<Figures, Error> {
        Ok(*self.ask(Command::Figures).await?)
    }

    /// Lists up to `limit` branches that wait for a decision or for FORGET, starting at `from`. A short or empty page
    /// may still have a next page.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub async fn branches(&self, from: Option<Xid>, limit: usize) -> Result<BranchPage, Error> {
        self.ask(|reply| Command::Branches(from, limit, reply)).await
    }

    /// Decides a prepared branch by hand (P14), and completes when the heuristic is durable. The coordinator is asked
    /// first; `what` is applied only if it answers UNKNOWN or is silent for `answer_silence_ms` (5 s).
    ///
    /// # Errors
    /// [`Error::Refused`]: nothing was decided by hand; if the coordinator sent a decision, that was applied.
    /// [`Error::Stopped`]: the result is unknown; check after the next start.
    pub async fn resolve(&self, xid: Xid, what: Decision, by: Operator) -> Result<(), Error> {
        let by = Some(by);
        self.ask(|reply| Command::Resolve(xid, what, by, reply)).await?
    }

    /// Checks whether [`Handle::resolve`] would be accepted now. It asks the coordinator, and applies any decision that
    /// comes back.
    ///
    /// # Errors
    /// As [`Handle::resolve`].
    pub async fn may_resolve(&self, xid: Xid, what: Decision) -> Result<(), Error> {
        let by = None;
        self.ask(|reply| Command::Resolve(xid, what, by, reply)).await?
    }

    /// Forgets a decision by hand for which no coordinator can send FORGET (P19), and completes when that is durable.
    /// Without `by` it is a dry run.
    ///
    /// # Errors
    /// [`Error::Refused`]: a coordinator will send FORGET, or there is nothing to forget. [`Error::Stopped`]: the
    /// result is unknown.
    pub async fn forget(&self, xid: Xid, by: Option<Operator>) -> Result<(), Error> {
        self.ask(|reply| Command::Forget(xid, by, reply)).await?
    }

    /// Stops taking new work, lets running calls complete, sends their messages and ends the session. Prepared branches
    /// stay prepared.
    ///
    /// # Errors
    /// [`Error::Leaving`]: the deadline passed first, or the session ended before every message was handed to it.
    /// [`Error::Stopped`]: the participant had already stopped or was stopping.
    pub async fn shutdown(&self, deadline: Duration) -> Result<(), Error> {
        self.ask(|reply| Command::Shutdown(deadline, reply)).await?
    }

    /// Completes when the participant has stopped, for any reason. A server that did not ask for the stop must exit. If
    /// the resource has ended, [`Handle::joined`] says why.
    pub async fn ended(&self) {
        let mut joined = self.joined.clone();
        while joined.changed().await.is_ok() {}
    }

    async fn ask<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Result<T, Error> {
        let (reply, answer) = oneshot::channel();
        self.commands
            .send(command(reply))
            .await
            .map_err(|_| Error::Stopped)?;
        answer.await.map_err(|_| Error::Stopped)
    }
}
