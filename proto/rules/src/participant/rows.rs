//! Handles the coordinator's messages at a participant, by rows P1 to P23. The first match wins.

use alloc::boxed::Box;
use alloc::format;
use alloc::sync::Arc;

use super::branch::State;
use super::{AlarmCode, Branch, Effect, Participant, RESOURCE_EXHAUSTED};
use crate::orders::ResolveState;
use crate::{Heuristic, Millis, NoReason, ToCoordinator, ToParticipant, Trace, TransactionId, Vote, Xid};

impl Participant {
    /// The operation of a branch that is prepared and has no decision yet.
    #[must_use]
    pub fn prepared_operation(&self, xid: Xid) -> Option<&[u8]> {
        let State::Prepared { operation } = &self.branches.get(&xid)?.state else {
            return None;
        };
        Some(operation)
    }

    pub(super) fn message(&mut self, now: Millis, message: ToParticipant) {
        match message {
            ToParticipant::Prepare {
                xid,
                transaction_id,
                operation,
                trace,
            } => {
                self.on_prepare(now, xid, transaction_id, operation, trace);
            }
            ToParticipant::Commit(xid) => {
                self.on_commit(now, xid);
                self.consulted(xid, ResolveState::ToldCommit);
            }
            ToParticipant::Abort(xid) => {
                self.on_abort(now, xid);
                self.consulted(xid, ResolveState::ToldAbort);
            }
            ToParticipant::Forget(xid) => self.on_forget(xid),
            ToParticipant::ReportRecorded(xid) => self.on_report_recorded(now, xid),
            // Section 5: keep everything held; the backoff asks again.
            ToParticipant::Pending(xid) => self.consulted(xid, ResolveState::ToldPending),
            ToParticipant::Unknown(xid) => self.consulted(xid, ResolveState::ToldUnknown),
        }
    }

    fn on_prepare(
        &mut self,
        now: Millis,
        xid: Xid,
        transaction_id: TransactionId,
        operation: Arc<[u8]>,
        trace: Trace,
    ) {
        let Some(entry) = self.branches.get(&xid) else {
            return self.prepare_unknown(xid, transaction_id, operation, trace);
        };
        let same_id = entry.transaction_id == transaction_id;
        let (same, row) = match &entry.state {
            State::Waiting { operation: asked } => (*asked == operation, Row::Nothing),
            State::Preparing { aborted: true, .. } | State::Aborting => (true, Row::PrepareAfterAbort),
            State::Preparing {
                operation: asked,
                aborted: false,
            } => (*asked == operation, Row::Nothing),
            State::Prepared { operation: asked } => (*asked == operation, Row::Vote),
            State::Committing | State::Resolving { .. } => (true, Row::Nothing),
            State::Committed => (true, Row::Ack),
            State::Heuristic { .. } => (true, Row::Report),
            State::Forgetting { .. } | State::Forgotten { .. } => (true, Row::Nothing),
        };
        if !(same && same_id) {
            return self.alarm(
                AlarmCode::OperationDiffers,
                Some(xid),
                "PREPARE was repeated with different content",
            );
        }
        match row {
            Row::Nothing => {}
            Row::Vote => self.send(ToCoordinator::Vote(xid, Vote::Yes)),
            Row::Ack => self.send(ToCoordinator::Ack(xid)),
            Row::Report => self.speak(now, xid),
            Row::PrepareAfterAbort => {
                self.alarm(
                    AlarmCode::UnexpectedMessage,
                    Some(xid),
                    "PREPARE after ABORT of the same attempt",
                );
            }
        }
    }

    /// P1 to P6.
    pub(super) fn prepare_unknown(
        &mut self,
        xid: Xid,
        transaction_id: TransactionId,
        operation: Arc<[u8]>,
        trace: Trace,
    ) {
        let known = self.known.get(&xid.lineage);
        if let Some(floor) = known
            .map(|known| known.floor)
            .filter(|floor| xid.is_below(*floor))
        {
            let detail = format!(
                "the attempt is below the low-water mark {}/{}",
                floor.counter, floor.seq
            );
            return self.vote_no(xid, NoReason::BELOW_FLOOR, &detail);
        }
        let (mut effect, mut waits) = (None, false);
        let others = self.by_transaction.attempts(&transaction_id);
        for (other, entry) in others.filter_map(|other| Some((other, self.branches.get(&other)?))) {
            waits |= entry.may_hold();
            if effect.is_none() && entry.has_effect() {
                effect = Some(other);
            }
        }
        let position = known.map_or(0, |known| known.position);
        if let Some(other) = effect {
            let detail = format!("attempt {other} has already taken effect here");
            return self.vote_no(xid, NoReason::DUPLICATE_TRANSACTION, &detail);
        }
        let bound = self.limits.max_waiting_prepares;
        let max_branches = self.limits.max_participant_branches;
        if self.branches.len() >= max_branches {
            let detail = format!("max_participant_branches is {max_branches}; try again later");
            return self.vote_no(xid, RESOURCE_EXHAUSTED, &detail);
        }
        if !waits {
            let state = State::Preparing {
                operation: operation.clone(),
                aborted: false,
            };
            self.insert(xid, transaction_id.clone(), state, trace.clone());
            self.effects.push(Effect::Prepare(Branch {
                xid,
                transaction_id,
                operation,
                position,
                trace,
            }));
        } else if self.waiting.len() < bound {
            self.insert(xid, transaction_id, State::Waiting { operation }, trace);
            self.waiting.insert(xid);
        } else {
            let detail = format!("another attempt is held here and max_waiting_prepares is {bound}");
            self.vote_no(xid, RESOURCE_EXHAUSTED, &detail);
        }
    }

    /// P3: retries the waiting attempts of this transaction, in xid order.
    pub(super) fn wake(&mut self, transaction_id: &TransactionId) {
        if self.waiting.is_empty() {
            return;
        }
        let woken: alloc::vec::Vec<Xid> = self
            .by_transaction
            .attempts(transaction_id)
            .filter(|xid| self.waiting.contains(xid))
            .collect();
        for xid in woken {
            let entry = self.stop_waiting(xid);
            let State::Waiting { operation } = entry.state else {
                unreachable!("what is in `waiting` waits: {xid}")
            };
            self.prepare_unknown(xid, entry.transaction_id, operation, entry.trace);
        }
    }

    /// Calls `wake` for the transaction of a kept attempt.
    pub(super) fn wake_others(&mut self, xid: Xid) {
        if !self.waiting.is_empty() {
            let transaction_id = self.entry(xid).transaction_id.clone();
            self.wake(&transaction_id);
        }
    }

    fn on_commit(&mut self, now: Millis, xid: Xid) {
        let Some(entry) = self.branches.get(&xid) else {
            return self.commit_unknown(xid);
        };
        match &entry.state {
            State::Waiting { .. } => self.commit_unknown(xid),
            State::Preparing { aborted: false, .. }
            | State::Committing
            | State::Resolving { .. }
            | State::Forgetting { .. } => {}
            // P20: the coordinator lost its HEURISTIC and FORGET, and would repeat COMMIT for ever.
            State::Forgotten { committed: true } => self.send(ToCoordinator::Ack(xid)),
            State::Forgotten { committed: false } => {
                self.send(ToCoordinator::Report(xid, Heuristic::Abort));
            }
            State::Prepared { .. } => {
                self.leave_doubt(xid, State::Committing);
                self.effects.push(Effect::Commit(xid));
                self.wake_others(xid);
            }
            State::Preparing { aborted: true, .. } | State::Aborting => {
                self.alarm(
                    AlarmCode::ContraryDecision,
                    Some(xid),
                    "COMMIT after ABORT of the same attempt",
                );
                self.send(ToCoordinator::LostState(xid));
            }
            State::Committed => self.send(ToCoordinator::Ack(xid)),
            State::Heuristic { .. } => self.speak(now, xid),
        }
    }

    /// COMMIT for an unknown branch. Below the low-water mark its record was deleted, and otherwise it was lost (P8).
    fn commit_unknown(&mut self, xid: Xid) {
        if xid.is_below(self.floor(xid.lineage)) {
            self.send(ToCoordinator::Ack(xid));
        } else {
            self.alarm(
                AlarmCode::LostState,
                Some(xid),
                "COMMIT for a branch that is not known here",
            );
            self.send(ToCoordinator::LostState(xid));
        }
    }

    fn on_abort(&mut self, now: Millis, xid: Xid) {
        let Some(entry) = self.branches.get_mut(&xid) else {
            return self.acknowledge_abort(xid);
        };
        match &mut entry.state {
            State::Waiting { .. } => {
                self.stop_waiting(xid);
                self.acknowledge_abort(xid);
            }
            State::Preparing { aborted, .. } => *aborted = true,
            State::Prepared { .. } => {
                self.leave_doubt(xid, State::Aborting);
                self.effects.push(Effect::Abort(xid));
            }
            State::Aborting | State::Resolving { .. } | State::Forgetting { .. } => {}
            State::Forgotten { .. } => self.acknowledge_abort(xid),
            State::Committing | State::Committed => {
                self.alarm(
                    AlarmCode::ContraryDecision,
                    Some(xid),
                    "ABORT after COMMIT of the same attempt",
                );
            }
            State::Heuristic { .. } => self.speak(now, xid),
        }
    }

    fn on_forget(&mut self, xid: Xid) {
        let Some(entry) = self.branches.get(&xid) else {
            return self.send(ToCoordinator::ForgetAck(xid));
        };
        match &entry.state {
            State::Waiting { .. } | State::Aborting | State::Forgotten { .. } => {
                self.send(ToCoordinator::ForgetAck(xid));
            }
            State::Heuristic { what } => {
                let what = *what;
                self.leave_doubt(xid, State::Forgetting { what, request: None });
                self.effects.push(Effect::Forget(xid));
            }
            State::Forgetting { .. } => {}
            State::Preparing { .. }
            | State::Prepared { .. }
            | State::Committing
            | State::Committed
            | State::Resolving { .. } => {
                self.alarm(
                    AlarmCode::UnexpectedMessage,
                    Some(xid),
                    "FORGET for a branch without a heuristic",
                );
            }
        }
    }

    /// P18: the coordinator has recorded the report, so it is repeated only at the slowest pace, until FORGET.
    fn on_report_recorded(&mut self, now: Millis, xid: Xid) {
        let Some(entry) = self.branches.get_mut(&xid) else {
            return;
        };
        match &entry.state {
            State::Heuristic { .. } => {
                (entry.deliveries, entry.is_recorded) = (0, true);
                self.ask_later(now, xid);
            }
            State::Waiting { .. }
            | State::Preparing { .. }
            | State::Prepared { .. }
            | State::Aborting
            | State::Committing
            | State::Committed
            | State::Resolving { .. }
            | State::Forgetting { .. }
            | State::Forgotten { .. } => {}
        }
    }

    fn stop_waiting(&mut self, xid: Xid) -> Box<super::Entry> {
        self.waiting.remove(&xid);
        self.remove(xid)
    }

    fn vote_no(&mut self, xid: Xid, code: &str, detail: &str) {
        self.send(ToCoordinator::Vote(xid, Vote::No(NoReason::new(code, detail))));
    }
}

/// What PREPARE means for a branch that is known.
enum Row {
    /// The branch is busy or finished, and no answer is due (P16, P20, and P3 while it waits).
    Nothing,
    /// It is prepared, so YES is repeated (P11).
    Vote,
    /// It has committed, so the acknowledgement is repeated (P17).
    Ack,
    /// An operator has decided it, so that is reported again (P18).
    Report,
    /// It was aborted, so the message raises an alarm and changes nothing (P21).
    PrepareAfterAbort,
}
