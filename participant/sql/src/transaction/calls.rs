//! Carries a transaction to another service and its work back, whatever the transport.
//!
//! The request has a *context*, which names the transaction. The service prepares its branches, and its response has a
//! *receipt* that lists them. They commit only if the caller accepts that receipt.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use covenant_agent::xa::MAX_DURATION_MS;
use covenant_proto::v1::Receipt;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::ending::Ending;
use super::levels::Scope;
use super::state::Shared;
use super::{Guard, Transaction};
use crate::Error;
use crate::protocol::tree::Node;
use crate::protocol::wire::{Stamp, random, read_receipt, write_receipt};
use crate::protocol::work::Work;
use crate::settings::Settings;

impl Transaction {
    /// Starts a call to another service, over any transport. [`Transaction::caller`] does this for HTTP and gRPC.
    ///
    /// **A second call to the same service does not see the first one's rows**, and waits for those that it changed.
    ///
    /// # Errors
    /// The transaction has ended or failed, or the coordinator has never been reached.
    pub async fn call(&self) -> Result<Call, Error> {
        let shared = self.shared();
        shared.change_in(&self.scope, |state| {
            shared.become_global()?;
            shared.announce(state);
            Ok(())
        })?;
        // The service may need the rows of an aborted child's call.
        shared.settle().await;
        shared.change(|_| Ok(()))?;
        let stamp = shared.step(shared.stamped()).await?.clone();
        let child = format!("{:016x}", u64::from_ne_bytes(random()));
        shared.change_in(&self.scope, |state| {
            self.scope.open_calls.fetch_add(1, SeqCst);
            state.has_called = true;
            Ok(())
        })?;
        Ok(Call {
            shared: shared.clone(),
            scope: self.scope.clone(),
            target: String::new(),
            context: stamp.write_context(&child),
            stamp,
            child,
            receipt: None,
            is_accepted: false,
        })
    }
}

/// One request to another service. It belongs to the transaction or child that began it. A repeated request needs a new `Call`.
///
/// Dropping it leaves the service's work out of the transaction, which can go on. A commit fails while a call is open.
#[must_use = "the called service's work is left out unless the call is accepted"]
pub struct Call {
    shared: Arc<Shared>,
    scope: Arc<Scope>,
    target: String,
    stamp: Stamp,
    /// A random name of this call. Only a receipt with that name is accepted.
    child: String,
    context: String,
    /// A receipt that has arrived and is not accepted yet. If the call is dropped, its branches are rolled back.
    receipt: Option<Receipt>,
    is_accepted: bool,
}

impl Call {
    /// Gives the call the name under which `covenant tx show` shows it.
    pub fn named(mut self, target: &str) -> Self {
        target.clone_into(&mut self.target);
        self
    }

    /// The text to send with the request, for the service's [`Covenant::join`](crate::Covenant::join). It is printable ASCII.
    #[must_use]
    pub fn context(&self) -> &str {
        &self.context
    }

    /// Adds the service's work to the transaction. Call this for a complete and successful response, with its receipt.
    ///
    /// # Errors
    /// If the receipt is missing, malformed or another call's, the transaction can no longer commit. If the call's child was
    /// aborted meanwhile, the work is left out.
    pub fn accept(mut self, receipt: Option<&str>) -> Result<(), Error> {
        self.receive(receipt);
        self.complete()
    }

    /// Leaves the service's work out. If the failed response had a receipt, its branches are rolled back at once instead of
    /// at the deadline.
    pub fn discard(mut self, receipt: Option<&str>) {
        self.receive(receipt);
    }

    /// Keeps a receipt until the rest of its response has arrived.
    pub(crate) fn receive(&mut self, receipt: Option<&str>) {
        self.receipt = receipt.and_then(|text| read_receipt(text, &self.child));
    }

    /// Adds the received receipt's work to the transaction.
    pub(crate) fn complete(mut self) -> Result<(), Error> {
        self.shared.change_in(&self.scope, |state| {
            let message = "a called service answered with success, but without a valid receipt for this call; give it the server layer, and let every proxy pass the headers covenant-context and covenant-receipt";
            // A test's stand-in for the service sends no receipt.
            let stand_in = self.shared.settings.test_mode.as_ref().map(|_| Receipt::default());
            let mut receipt = self.receipt.take().or(stand_in).ok_or_else(|| Error::aborted("RECEIPT_INVALID", message))?;
            self.is_accepted = true;
            let level = state.levels.of(&self.scope);
            level.node.add_call(&self.target, receipt.tree.take());
            level.work.add_receipt(&self.stamp, receipt)?;
            state.levels.check_sum()
        })
    }

    /// Leaves the work out, and keeps the transaction from committing without it.
    pub(crate) fn fail(self, error: Error) {
        let _ = self.shared.change_in(&self.scope, |_| Err::<(), _>(error));
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.shared.state().may_be_victim |= !self.is_accepted && self.shared.has_coordinator();
        self.scope.open_calls.fetch_sub(1, SeqCst);
        if let (Some(receipt), Ok(runtime)) = (self.receipt.take(), Handle::try_current()) {
            let (shared, mut work) = (self.shared.clone(), Work::default());
            let _ = work.add_receipt(&self.stamp, receipt);
            runtime.spawn(async move {
                let directory = &shared.settings.directory;
                directory.release(shared.id.as_str(), work.lists()).await
            });
        }
    }
}

/// A called service's part of its caller's transaction. Dropping it rolls that part back.
#[must_use = "the work is rolled back unless it is finished"]
pub struct Joined {
    transaction: Transaction,
    child: String,
    _guard: Guard,
}

impl Joined {
    pub(crate) async fn new(settings: &Arc<Settings>, context: &str) -> Result<Self, Error> {
        if settings.test_mode.is_some() {
            let message = "a service in test mode cannot join a caller's transaction; give the handler one from `Covenant::begin`";
            return Err(Error::Setup(message.to_owned()));
        }
        let (stamp, child) = Stamp::read_context(context)?;
        let answer = settings.clock(Some(stamp.log)).await?;
        let now = answer.now();
        // The coordinator could neither commit nor fence such an id, so its branches would stay prepared.
        let ahead = stamp.created.saturating_sub(now);
        if ahead > MAX_DURATION_MS {
            return Err(Error::Misuse(format!(
                "the context was created {ahead} ms ahead of the coordinator's clock, and may be {MAX_DURATION_MS} ms ahead; take the time from GetDatabase"
            )));
        }
        let left = Duration::from_millis(stamp.deadline.saturating_sub(now));
        let shared = Shared::child(settings, stamp, Instant::now() + left);
        shared.stamp_with(&answer)?;
        shared.change(|_| Ok(()))?;
        let transaction = Transaction::of(shared);
        Ok(Self {
            _guard: transaction.roll_back_on_drop(),
            transaction,
            child,
        })
    }

    /// The transaction to work in. It has the caller's id and deadline, and branches of its own.
    pub fn transaction(&self) -> &Transaction {
        &self.transaction
    }

    /// Prepares the work, and returns the receipt to send with the successful response. It is printable ASCII. From then on
    /// only the caller decides about the work, and this service never learns the outcome.
    ///
    /// # Errors
    /// The work is rolled back. Answer with an error and no receipt.
    pub async fn finish(self) -> Result<String, Error> {
        let shared = self.transaction.shared();
        let (mut ending, child) = (Ending::take(shared).await?, self.child.clone());
        let (reply, replied) = oneshot::channel();
        tokio::spawn(async move {
            match receipt(&mut ending, child).await {
                Ok(receipt) => {
                    // If nobody waits for the receipt, it can never leave.
                    if reply.send(Ok(receipt)).is_err() {
                        ending.roll_back().await;
                    }
                }
                Err(error) => {
                    ending.roll_back().await;
                    let _ = reply.send(Err(error));
                }
            }
        });
        let stopped = |_| {
            Err(Error::aborted(
                "ROLLED_BACK",
                "the runtime stopped its preparation",
            ))
        };
        replied.await.unwrap_or_else(stopped)
    }

    /// Rolls the work back, and waits for that as [`Transaction::rollback`] does. The caller's transaction can go on.
    pub async fn fail(self) {
        self.transaction.abort().await;
    }
}

async fn receipt(ending: &mut Ending, child: String) -> Result<String, Error> {
    ending.prepare().await?;
    let mut receipt = Receipt {
        child,
        branches: ending.work.participants()?,
        events: ending.work.events.clone(),
        tree: ending.node.fitted().filter(|_| ending.node != Node::default()),
    };
    write_receipt(&receipt).or_else(|_| {
        receipt.tree = None;
        write_receipt(&receipt)
    })
}
