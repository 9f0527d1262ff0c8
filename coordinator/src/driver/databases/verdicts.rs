//! Answers what agents ask about branches (A6 to A9), from the machine and the archive.

use covenant_agent::{BranchId, may_fence};
use covenant_rules::coordinator::{State, View};
use covenant_rules::{AbortReason, Name, TransactionId, Xid};
use tonic::Status;

use crate::driver::{Driver, Pending};
use crate::transactions::reply::Reported;

impl Driver {
    /// The current state of a branch's transaction.
    pub(crate) fn transaction_of(&mut self, branch: &BranchId) -> Result<Reported, Status> {
        self.get(branch.transaction_id.clone(), Some(branch.created))
    }

    pub(super) fn look_up(&mut self, branch: &BranchId) -> Pending<Reported> {
        let (sender, pending) = Pending::new();
        drop(sender.send(self.transaction_of(branch)));
        pending
    }

    /// Aborts a branch's transaction if it is undecided, or fences its id (A9). Where that is not allowed, it only looks the id up.
    pub(crate) fn sweep(&mut self, name: &Name, branch: &BranchId) -> Result<Pending<Reported>, Status> {
        let id = &branch.transaction_id;
        if !may_fence(&self.machine, self.clock.now(), name, branch)
            || self.check_may_abort(id, Some(branch.created)).is_err()
        {
            return Ok(self.look_up(branch));
        }
        let is_aborting =
            |driver: &Self| driver.machine.find_view(id).and_then(|view| view.state) == Some(State::Aborting);
        let was_aborting = is_aborting(self);
        let pending = self.abort(id.clone(), Some(branch.created), AbortReason::Deadline)?;
        self.databases.agents.sweep_aborts += u64::from(!was_aborting && is_aborting(self));
        Ok(pending)
    }

    /// The transaction with this id, if it is running or in the archive.
    pub(crate) fn retained(&mut self, id: &TransactionId) -> Result<Option<View>, Status> {
        if let Some(view) = self.machine.find_view(id) {
            return Ok(Some(view));
        }
        let outcome = self.check_lookup(self.transactions.archive.by_id(id))?;
        Ok(outcome.map(|outcome| self.machine.view_of_outcome(&outcome)))
    }

    /// The transaction of an attempt whose COMMIT is durable.
    pub(crate) fn committed(&mut self, xid: Xid) -> Result<Option<View>, Status> {
        let view = match self.machine.view_of_attempt(xid) {
            Some(view) => Some(view),
            None => {
                let outcome = self.check_lookup(self.transactions.archive.by_xid(xid))?;
                outcome.map(|outcome| self.machine.view_of_outcome(&outcome))
            }
        };
        Ok(view.filter(|view| matches!(view.state, Some(State::Committing | State::Committed))))
    }
}
