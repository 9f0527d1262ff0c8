//! Defines the handle through which gRPC handlers reach the loop.
//!
//! Calls and frames have separate queues, so that callers cannot hold up votes. Both are bounded. When a queue is full,
//! a call is refused at once, while a session waits, which slows its participant down.

use std::sync::Arc;

use covenant_rules::coordinator::{Execute, Refusal, SessionId};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tonic::Status;

use super::Driver;
use crate::refusal;
use crate::transactions::callers::{Caller, ResultSender};
use crate::transactions::reply::Reported;
use crate::transactions::sessions::FromSession;

/// The most calls that wait for the loop.
const MAX_QUEUED_CALLS: usize = 4_096;

/// The most frames of all sessions that wait for the loop.
const MAX_QUEUED_FRAMES: usize = 64;

/// The most changes a watcher may fall behind before its stream ends.
pub(crate) const MAX_WATCH_LAG: usize = 4_096;

/// A result that the loop will give. Dropping it changes nothing in the loop.
pub(crate) struct Pending<T>(oneshot::Receiver<Result<T, Status>>);

impl<T> Pending<T> {
    pub(crate) fn new() -> (ResultSender<T>, Self) {
        let (sender, receiver) = oneshot::channel();
        (sender, Self(receiver))
    }

    pub(crate) async fn wait(self) -> Result<T, Status> {
        self.0.await.unwrap_or_else(|_| Err(refusal::unanswered()))
    }

    /// For a request that the machine answers within the same step.
    pub(super) fn now(mut self) -> Result<T, Status> {
        self.0.try_recv().unwrap_or_else(|_| Err(refusal::unanswered()))
    }
}

/// A request for the machine, and its encoded events.
pub(crate) type ExecuteCall = (Execute, Vec<bytes::Bytes>);

pub(crate) enum Call {
    /// The hot path, which allocates nothing.
    Execute(ExecuteCall, Caller),
    Other(Box<dyn FnOnce(&mut Driver) + Send>),
}

/// The server's lifecycle phase.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// Startup waits for free disk space.
    NoRoom,
    /// In a cluster: this server does not own the log, or is still replaying it.
    Standby,
    /// The log is being replayed.
    Recovering,
    /// New work is accepted.
    Serving,
    /// The log's tail was lost (section 5): not ready.
    Suspect,
    /// No new work until the disk has room.
    DiskFull,
    /// No new work until an operator ends the drain, or because the data directory is gone.
    Drained,
    /// After SIGTERM: no new work, and the server is about to exit.
    Stopping,
}

impl Phase {
    /// Whether the loop does not answer calls yet.
    pub(crate) fn is_starting(self) -> bool {
        matches!(self, Self::NoRoom | Self::Standby | Self::Recovering)
    }
}

/// The channels from the gRPC services to the loop.
#[derive(Clone)]
pub(crate) struct Handle {
    /// Only in a cluster.
    pub(crate) member: Option<Arc<covenant_cluster::Member>>,
    pub(crate) calls: mpsc::Sender<Call>,
    pub(crate) frames: mpsc::Sender<(SessionId, FromSession)>,
    pub(crate) phase: watch::Receiver<Phase>,
    pub(crate) changes: broadcast::Sender<Arc<Reported>>,
}

/// The loop's end of a [`Handle`].
pub(crate) struct Inputs {
    pub(crate) calls: mpsc::Receiver<Call>,
    pub(crate) frames: mpsc::Receiver<(SessionId, FromSession)>,
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) changes: broadcast::Sender<Arc<Reported>>,
}

pub(crate) fn channel(member: Option<Arc<covenant_cluster::Member>>) -> (Handle, Inputs) {
    let (calls, calls_in) = mpsc::channel(MAX_QUEUED_CALLS);
    let (frames, frames_in) = mpsc::channel(MAX_QUEUED_FRAMES);
    let (phase_out, phase) = watch::channel(member.as_ref().map_or(Phase::Recovering, |_| Phase::Standby));
    let (changes, _) = broadcast::channel(MAX_WATCH_LAG);
    let handle = Handle {
        member,
        calls,
        frames,
        phase,
        changes: changes.clone(),
    };
    let inputs = Inputs {
        calls: calls_in,
        frames: frames_in,
        phase: phase_out,
        changes,
    };
    (handle, inputs)
}

impl Handle {
    /// Runs `work` on the loop, between two steps of the machine. It must be short, because it blocks the loop.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Driver) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        Self::call_with(self.reserve()?, work).await
    }

    /// Like `call`, with a queue slot that the caller has already reserved.
    pub(crate) async fn call_with<T: Send + 'static>(
        place: mpsc::Permit<'_, Call>,
        work: impl FnOnce(&mut Driver) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let (sender, pending) = Pending::new();
        place.send(Call::Other(Box::new(|driver| drop(sender.send(work(driver))))));
        pending.wait().await
    }

    pub(crate) fn execute(&self, execute: ExecuteCall, caller: Caller) {
        match self.reserve() {
            Ok(place) => place.send(Call::Execute(execute, caller)),
            Err(status) => caller.answer(Err(status)),
        }
    }

    /// Like `execute`, if `check` passes. Nothing comes between the two on the loop.
    pub(crate) fn execute_if(
        &self,
        call: ExecuteCall,
        caller: Caller,
        check: impl FnOnce(&mut Driver, &Execute) -> Result<(), Status> + Send + 'static,
    ) {
        match self.reserve() {
            Ok(place) => place.send(Call::Other(Box::new(|driver| match check(driver, &call.0) {
                Ok(()) => driver.execute(call, caller),
                Err(status) => caller.answer(Err(status)),
            }))),
            Err(status) => caller.answer(Err(status)),
        }
    }

    fn reserve(&self) -> Result<mpsc::Permit<'_, Call>, Status> {
        if self.phase.borrow().is_starting() {
            return Err(refusal::by_machine(Refusal::Recovering));
        }
        let full = "too many calls are waiting for the coordinator";
        self.calls.try_reserve().map_err(|error| match error {
            TrySendError::Full(()) => refusal::exhausted("MAX_QUEUED_CALLS", MAX_QUEUED_CALLS, full),
            TrySendError::Closed(()) => refusal::stopping(),
        })
    }
}
