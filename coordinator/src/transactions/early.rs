//! Answers a caller whose branches are visible, while their agents have yet to read the proofs (A24).
//!
//! Nothing is stored, and the state machine knows nothing of it. It still waits for every acknowledgement.

use covenant_agent::xa;
use covenant_rules::coordinator::BranchView;
use covenant_rules::{BranchState, Coordinator, Xid};

use super::Transactions;
use super::callers::Caller;
use super::reply::Reported;
use super::sessions::Session;

impl Transactions {
    /// Takes an agent's word that its database has committed its branches of this attempt.
    pub(crate) fn note_visible(&mut self, machine: &Coordinator, agent: &Session, xid: Xid) {
        let Some(view) = machine.view_of_attempt(xid) else {
            return;
        };
        let is_own = |one: &BranchView| {
            (&one.participant, one.lineage, one.state)
                == (&agent.name, Some(agent.lineage), BranchState::Committing)
                && one.operation.0.as_deref().is_some_and(xa::is_early)
        };
        if view.branches.iter().any(is_own) {
            self.visible.entry(xid).or_default().insert(agent.name.clone());
            self.answer_if_visible(machine, xid);
        }
    }

    /// Answers the attempt's callers if every branch has committed, or is visible.
    pub(crate) fn answer_if_visible(&mut self, machine: &Coordinator, xid: Xid) {
        let Some(visible) = self.visible.get(&xid) else {
            return;
        };
        let id = machine.transaction_id(xid).into_iter();
        let is_waiting = |request: &_| {
            let caller = self.callers.get(request);
            matches!(caller, Some(Caller::Unary(_) | Caller::Streamed(_)))
        };
        let attached = id.flat_map(|id| machine.attached_callers(id));
        let waiting = Vec::from_iter(attached.filter(is_waiting));
        let Some(mut view) = waiting.first().and_then(|_| machine.view_of_attempt(xid)) else {
            return;
        };
        for branch in &mut view.branches {
            match branch.state {
                BranchState::Committed | BranchState::ReadOnly => {}
                BranchState::Committing if visible.contains(&branch.participant) => {
                    branch.state = BranchState::Committed
                }
                _ => return,
            }
        }
        for caller in waiting.iter().filter_map(|one| self.callers.remove(one)) {
            let view = Box::new(view.clone());
            caller.answer(Ok(Reported::new(view, &self.unconfirmed, machine)));
        }
    }
}
