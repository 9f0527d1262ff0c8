//! The handle by which a program asks, instructs and stops its participant.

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
    /// Away: dialling, or refused.
    Away {
        /// Why the last dial or session ended; `None` before the first.
        reason: Option<Arc<str>>,
    },
    /// Joined to this coordinator.
    Joined {
        /// The coordinator's log.
        lineage: Lineage,
        /// Its start.
        incarnation: Incarnation,
    },
    /// The resource can never answer again, so the participant has ended; its process should, too.
    Ended {
        /// Why.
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
    /// The caller's id.
    pub transaction_id: TransactionId,
    /// How long it has been so in this start.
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

/// A branch that waits for a decision or for FORGET, with how long it has been so in this start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AgedBranch {
    /// The branch.
    pub branch: OpenBranch,
    /// Its age.
    pub age: Duration,
}

/// Some of the branches that wait.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BranchPage {
    /// Sorted by attempt.
    pub branches: Vec<AgedBranch>,
    /// Where the next page begins; `None`: this was the last.
    pub next: Option<Xid>,
}

/// What a handle asks of the driver.
pub(crate) enum Command {
    InDoubt(oneshot::Sender<InDoubtList>),
    Figures(oneshot::Sender<Box<Figures>>),
    Branches(Option<Xid>, usize, oneshot::Sender<BranchPage>),
    /// Without an operator it is a dry run; so is `Forget`.
    Resolve(Xid, Decision, Option<Operator>, Reply),
    Forget(Xid, Option<Operator>, Reply),
    Shutdown(Duration, Reply),
}

pub(crate) type Reply = oneshot::Sender<Result<(), Error>>;

/// A running participant. Cheap to clone; when the last one is dropped the participant leaves.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(crate) commands: mpsc::Sender<Command>,
    pub(crate) joined: watch::Receiver<JoinState>,
}

impl Handle {
    /// Whether a session is up, to look at and to wait on.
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

    /// What it did since its start, in numbers.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub async fn figures(&self) -> Result<Figures, Error> {
        Ok(*self.ask(Command::Figures).await?)
    }

    /// The branches from this attempt on that wait for a decision or for FORGET, at most `limit`; there may be fewer, or
    /// none, and still a next page.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub async fn branches(&self, from: Option<Xid>, limit: usize) -> Result<BranchPage, Error> {
        self.ask(|reply| Command::Branches(from, limit, reply)).await
    }

    /// Decides a prepared branch by hand (P14); completes when the heuristic is durable. The coordinator is asked first:
    /// only if it answers UNKNOWN, or nothing for `answer_silence_ms` (5 s), is it left to the operator.
    ///
    /// # Errors
    /// [`Error::Refused`]: nothing was decided by hand; what the coordinator answered was carried out. [`Error::Stopped`]: it
    /// is not known; look again after the next start.
    pub async fn resolve(&self, xid: Xid, what: Decision, by: Operator) -> Result<(), Error> {
        let by = Some(by);
        self.ask(|reply| Command::Resolve(xid, what, by, reply)).await?
    }

    /// Whether [`Handle::resolve`] would be carried out now. The coordinator is asked, and what it answers is carried out.
    ///
    /// # Errors
    /// As [`Handle::resolve`].
    pub async fn may_resolve(&self, xid: Xid, what: Decision) -> Result<(), Error> {
        let by = None;
        self.ask(|reply| Command::Resolve(xid, what, by, reply)).await?
    }

    /// Forgets what was decided by hand where no coordinator can say so (P19); completes when that is durable. Without `by` it
    /// only says whether it would be done.
    ///
    /// # Errors
    /// [`Error::Refused`]: a coordinator will say FORGET, or there is nothing to forget. [`Error::Stopped`]: it is not known.
    pub async fn forget(&self, xid: Xid, by: Option<Operator>) -> Result<(), Error> {
        self.ask(|reply| Command::Forget(xid, by, reply)).await?
    }

    /// Takes no new work, lets the calls under way complete and their messages leave, and leaves the session. What is
    /// prepared stays prepared, durably.
    ///
    /// # Errors
    /// [`Error::Leaving`]: the deadline passed first, or the session ended before every message was handed to it.
    /// [`Error::Stopped`]: somebody else was faster.
    pub async fn shutdown(&self, deadline: Duration) -> Result<(), Error> {
        self.ask(|reply| Command::Shutdown(deadline, reply)).await?
    }

    /// Completes when the participant has stopped, for whatever reason. A server that did not ask for it must exit; if the
    /// resource has ended, [`Handle::joined`] says why.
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
