//! Answers a caller whose branches are visible, while their agents have yet to read the proofs (A24).
//!
//! Nothing is stored, and the state machine knows nothing of it. It still waits for every acknowledgement.

use covenant_agent::xa;
use covenant_rules::coordinator::{BranchView, Reply, SessionId};
use covenant_rules::{BranchState, Xid};

use crate::driver::Driver;
use crate::transactions::callers::Caller;

impl Driver {
    /// Takes an agent's word that its database has committed its branches of this attempt.
    pub(super) fn note_visible(&mut self, session: SessionId, xid: Xid) {
        let Some((agent, view)) = self
            .sessions
            .open
            .get(&session)
            .zip(self.machine.view_of_attempt(xid))
        else {
            return;
        };
        let is_own = |one: &BranchView| {
            (&one.participant, one.lineage, one.state)
                == (&agent.name, Some(agent.lineage), BranchState::Committing)
                && one.operation.0.as_deref().is_some_and(xa::is_early)
        };
        if view.branches.iter().any(is_own) {
            self.transactions
                .visible
                .entry(xid)
                .or_default()
                .insert(agent.name.clone());
            self.answer_if_visible(xid);
        }
    }

    pub(super) fn answer_if_visible(&mut self, xid: Xid) {
        let Some(visible) = self.transactions.visible.get(&xid) else {
            return;
        };
        let id = self.machine.transaction_id(xid).into_iter();
        let is_waiting = |request: &_| {
            let caller = self.transactions.callers.get(request);
            matches!(caller, Some(Caller::Unary(_) | Caller::Streamed(_)))
        };
        let waiting = Vec::from_iter(
            id.flat_map(|id| self.machine.attached_callers(id))
                .filter(is_waiting),
        );
        let Some(mut view) = waiting.first().and_then(|_| self.machine.view_of_attempt(xid)) else {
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
        for request in waiting {
            self.reply(request, Reply::Transaction(Box::new(view.clone())));
        }
    }
}
