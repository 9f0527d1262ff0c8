//! Lets an operator forget a heuristic at its participant, when no coordinator can send FORGET any more (P19).

use super::branch::State;
use super::{Effect, Participant, Refusal};
use crate::orders::{Case, ManualDecisionState, judge};
use crate::{Operator, Xid};

impl Participant {
    /// Without `by`, this is a dry run.
    pub(super) fn forget_manually(&mut self, request: u64, xid: Xid, by: Option<Operator>) {
        let at = self.manual_decision_state(xid);
        if judge(Case::ForgetBranch(at)).is_err() {
            return self.answer(request, Err(Refusal::Kept(at)));
        }
        let Some(by) = by else {
            return self.answer(request, Ok(()));
        };
        let State::Heuristic { what } = self.entry(xid).state else {
            unreachable!("only a heuristic may be forgotten: {xid}")
        };
        let request = Some(request);
        self.leave_doubt(xid, State::Forgetting { what, request });
        self.effects.push(Effect::ForgetByHand(xid, by));
    }

    fn manual_decision_state(&self, xid: Xid) -> ManualDecisionState {
        let Some(entry) = self.branches.get(&xid) else {
            return ManualDecisionState::Unknown;
        };
        if !matches!(entry.state, State::Heuristic { .. }) {
            return ManualDecisionState::NotByHand;
        }
        match self.session {
            None => ManualDecisionState::Away,
            Some(log) if log == xid.lineage => ManualDecisionState::Home,
            Some(_) => ManualDecisionState::Foreign,
        }
    }
}
