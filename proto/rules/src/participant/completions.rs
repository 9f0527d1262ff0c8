//! Handles completed resource calls (P9, P10, P14, P15, P19). A completion is the participant's durability event. One
//! that fits no state is our own bug, not a peer's, so it fails an assertion.

use super::branch::State;
use super::{Effect, Participant, Refusal, by_hand};
use crate::{Decision, Millis, ToCoordinator, Trace, Vote, Xid};

impl Participant {
    /// P9. NO and READ_ONLY keep nothing (P4, P5). An ABORT that arrived meanwhile acts now, and no vote is sent (P10).
    pub(super) fn prepared(&mut self, now: Millis, xid: Xid, vote: Vote) {
        let entry = self.entry(xid);
        let state = core::mem::replace(&mut entry.state, State::Aborting);
        let State::Preparing { operation, aborted } = state else {
            panic!("prepare completed while {state:?}: {xid}")
        };
        match (&vote, aborted) {
            (Vote::Yes, false) => {
                entry.state = State::Prepared { operation };
                self.entered(now, xid);
                self.send(ToCoordinator::Vote(xid, Vote::Yes));
            }
            (Vote::Yes, true) => self.effects.push(Effect::Abort(xid)),
            (Vote::No(_) | Vote::ReadOnly, aborted) => {
                let entry = self.remove(xid);
                if aborted {
                    self.acknowledge_abort(xid);
                } else {
                    self.send(ToCoordinator::Vote(xid, vote));
                }
                self.wake(&entry.transaction_id);
            }
        }
    }

    /// The commit is durable, so it is acknowledged, unless the attempt presumes commit (P15, P22).
    pub(super) fn committed(&mut self, now: Millis, xid: Xid) {
        let entry = self.entry(xid);
        assert!(
            entry.state == State::Committing,
            "commit completed while {:?}: {xid}",
            entry.state
        );
        entry.state = State::Committed;
        entry.trace = Trace::default();
        self.entered(now, xid);
        if !xid.presumes_commit() {
            self.send(ToCoordinator::Ack(xid));
        }
    }

    /// P10: nothing is kept of the branch.
    pub(super) fn aborted(&mut self, xid: Xid) {
        let entry = self.remove(xid);
        assert!(
            entry.state == State::Aborting,
            "abort completed while {:?}: {xid}",
            entry.state
        );
        self.acknowledge_abort(xid);
        self.wake(&entry.transaction_id);
    }

    /// P23: under presumed commit, tells the coordinator that this branch will never ask for the decision again.
    pub(super) fn acknowledge_abort(&mut self, xid: Xid) {
        if xid.presumes_commit() {
            self.send(ToCoordinator::Ack(xid));
        }
    }

    /// P14: sends the report, which also answers any COMMIT or ABORT that arrived meanwhile.
    pub(super) fn resolved(&mut self, now: Millis, xid: Xid) {
        let entry = self.entry(xid);
        let State::Resolving { what, request } = entry.state else {
            panic!("resolve completed while {:?}: {xid}", entry.state)
        };
        self.answer(request, Ok(()));
        self.report(now, xid, what);
    }

    /// P14 when somebody ended the branch directly in the resource. An operator's pending Resolve is refused.
    pub(super) fn ended_manually(&mut self, now: Millis, xid: Xid, what: Decision) {
        let entry = self.entry(xid);
        let asked = if let State::Resolving { request, .. } = entry.state {
            Some(request)
        } else {
            assert!(
                matches!(entry.state, State::Committing | State::Aborting),
                "ended manually while {:?}: {xid}",
                entry.state
            );
            None
        };
        self.report(now, xid, what);
        if let Some(request) = asked {
            self.answer(request, Err(Refusal::NotPrepared(self.state(xid))));
        }
    }

    /// P18: reports a durable heuristic, and repeats the report until FORGET.
    fn report(&mut self, now: Millis, xid: Xid, what: Decision) {
        self.entry(xid).state = State::Heuristic { what };
        self.entered(now, xid);
        self.send(ToCoordinator::Report(xid, by_hand(what)));
        self.wake_others(xid);
    }

    /// The record that ends a heuristic decision is durable, so FORGET is acknowledged (P19).
    pub(super) fn forgotten(&mut self, now: Millis, xid: Xid) {
        let entry = self.entry(xid);
        let State::Forgetting { what, request } = entry.state else {
            panic!("forget completed while {:?}: {xid}", entry.state)
        };
        entry.state = State::Forgotten {
            committed: what == Decision::Commit,
        };
        self.entered(now, xid);
        match request {
            Some(request) => self.answer(request, Ok(())),
            None => self.send(ToCoordinator::ForgetAck(xid)),
        }
    }
}
