//! Moves one transaction from Execute to its outcome (C1 to C11).
//!
//! ```text
//! Execute -> PREPARING -- all votes in --> DECIDING -- COMMIT durable --> COMMITTING -- END --> COMMITTED
//!                |
//!                +-- NO, deadline, abort, ... --> ABORTING -- ABORT durable --> ABORTED
//! ```
//! There is no other arrow: timeout, retry, operator and recovery all pass through here.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::attempt::{Branch, Transaction};
use super::times::{At, TransactionTimes};
use super::{AlarmCode, Coordinator, Effect, Reply, RequestId, SessionId, State, View};
use crate::{
    AbortReason, Lineage, Millis, Name, Noted, Outcome, Presumption, Record, ToParticipant, Vote, Wait, Xid,
};

impl Coordinator {
    /// C1: sends PREPARE to every joined participant. The others get it when they join.
    ///
    /// C16: under presumed commit, PREPARE waits until COLLECTING is durable.
    pub(super) fn begin(&mut self, request: RequestId, execute: super::Execute) {
        let mut xid = self.mint();
        if execute.presumption == Presumption::Commit {
            xid = self.collect(xid, &execute);
        }
        self.effects.push(Effect::Changed(xid));
        let (id, trace) = (&execute.transaction_id, &execute.trace);
        let mut branches = Vec::with_capacity(execute.branches.len());
        for (participant, operation) in execute.branches {
            let bytes = operation.len();
            let mut branch = Branch {
                participant,
                operation: Some(operation),
                shown: Noted(None),
                lineage: None,
                vote: None,
                resolved: false,
                deliveries: 0,
                prepares: 0,
                times: Noted::default(),
            };
            let known = self.participants.get_mut(&branch.participant);
            if known.as_ref().is_some_and(|known| known.is_resource()) {
                // X2: the caller has prepared the branch, and will finish it.
                (branch.lineage, branch.vote) = (Some(Lineage::RESOURCE), Some(Vote::ReadOnly));
                branch.shown.0 = branch.operation.take();
            } else if let Some(known) = known {
                known.owed.insert(xid, ());
                known.operation_bytes += bytes;
                self.operation_bytes += bytes;
                if xid.presumes_commit() {
                    branch.lineage = Some(known.lineage);
                } else if let Some((session, lineage)) = known.full_session()
                    && let Some(message) = branch.prepare(xid, id, trace, lineage, self.now)
                {
                    self.effects.push(Effect::Send { session, message });
                }
            }
            branches.push(branch);
        }
        let mut transaction = Transaction {
            transaction_id: execute.transaction_id.clone(),
            fingerprint: Some(execute.fingerprint),
            created: execute.created,
            decided: 0,
            state: State::Preparing,
            aborted: None,
            branches,
            callers: alloc::vec![(request, execute.wait)],
            remembered: Vec::new(),
            timer: None,
            delivery: 0,
            times: Noted(TransactionTimes {
                executed: At::some(self.now),
                ..TransactionTimes::default()
            }),
            trace: execute.trace,
        };
        transaction.set_timer(xid, Some(self.now + execute.timeout_ms), &mut self.deadlines);
        self.ids.insert(execute.transaction_id, xid);
        let has_all_votes = transaction.branches.iter().all(Branch::is_of_resource);
        self.transactions.insert(xid, transaction);
        if has_all_votes {
            self.decide_if_all_voted(xid);
        }
    }

    /// C3: sends PREPARE to a participant that joined, unless another lineage was asked before.
    pub(super) fn send_prepare(&mut self, xid: Xid, participant: &Name) {
        let Some((session, lineage)) = self.full_session(participant) else {
            return;
        };
        if xid.presumes_commit() && !self.may_prepare(xid, session) {
            return;
        }
        let Some(transaction) = self.transactions.get_mut(&xid) else {
            return;
        };
        let (id, trace) = (transaction.transaction_id.clone(), transaction.trace.clone());
        if let Some(branch) = transaction.branch(participant)
            && let Some(message) = branch.prepare(xid, &id, &trace, lineage, self.now)
        {
            branch.prepares = branch.prepares.saturating_add(u8::from(xid.presumes_commit()));
            self.send(session, message);
        }
    }

    /// Whether a vote of this lineage would be counted now (C2).
    #[must_use]
    pub fn awaits_vote(&self, xid: Xid, participant: &Name, lineage: Lineage) -> bool {
        let is_awaited =
            |b: &Branch| b.participant == *participant && b.lineage == Some(lineage) && b.vote.is_none();
        let transaction = self.transactions.get(&xid);
        transaction.is_some_and(|t| t.state == State::Preparing && t.branches.iter().any(is_awaited))
    }

    /// C2, C4, C14, C15: a vote from the participant's live session.
    pub(super) fn vote(
        &mut self,
        session: SessionId,
        participant: &Name,
        lineage: Lineage,
        xid: Xid,
        vote: Vote,
        known: Option<&Outcome>,
    ) {
        let running = self.transactions.get_mut(&xid);
        let Some(transaction) = running.filter(|t| matches!(t.state, State::Preparing | State::Deciding))
        else {
            if vote == Vote::Yes {
                self.answer_inquiry(session, participant, lineage, xid, known); // C14
            }
            return;
        };
        let preparing = transaction.state == State::Preparing;
        let branch = transaction.branch(participant);
        let Some(branch) = branch.filter(|branch| branch.lineage == Some(lineage)) else {
            return self.alarm(AlarmCode::FitsNoRow, Some(participant), Some(xid)); // C15
        };
        if let Some(counted) = &branch.vote {
            if *counted != vote {
                self.alarm(AlarmCode::ContraryVote, Some(participant), Some(xid));
            }
            return;
        }
        assert!(preparing, "DECIDING with a vote missing: {xid} of {participant}");
        // C18: the other PREPARE may still prepare the branch, and it would later be presumed committed.
        if branch.prepares > 1 && vote == Vote::ReadOnly {
            return;
        }
        branch.vote = Some(vote.clone());
        branch.times.voted(self.now);
        branch.free_operation(&mut self.participants, &mut self.operation_bytes);
        match vote {
            Vote::Yes => self.decide_if_all_voted(xid),
            Vote::ReadOnly => {
                self.no_longer_owed(participant, xid);
                self.decide_if_all_voted(xid);
            }
            Vote::No(reason) => self.abort(xid, AbortReason::VoteNo(participant.clone(), reason)),
        }
        self.changed(xid);
    }

    /// C6: all votes are in. Nothing leaves before COMMIT is durable.
    pub(super) fn decide_if_all_voted(&mut self, xid: Xid) {
        let decided = self.decide_time();
        let Some(transaction) = self.transactions.get_mut(&xid) else {
            return;
        };
        let all_in = transaction.branches.iter().all(|branch| branch.vote.is_some());
        if transaction.state != State::Preparing || !all_in {
            return;
        }
        transaction.set_timer(xid, None, &mut self.deadlines);
        if self.holds.delays(xid) {
            return;
        }
        transaction.state = State::Deciding;
        transaction.decided = decided;
        transaction.times.0.decided = At::some(self.now);
        let outcome = Arc::new(transaction.outcome(xid));
        self.append(Record::Commit(outcome), true);
    }

    /// C4: appends ABORT with force. Participants are told at once, callers only after the force.
    pub(super) fn abort(&mut self, xid: Xid, reason: AbortReason) {
        let decided = self.decide_time();
        let Some(transaction) = self.transactions.get_mut(&xid) else {
            return;
        };
        assert!(
            transaction.state == State::Preparing,
            "ABORT of {xid} in {:?}",
            transaction.state
        );
        transaction.state = State::Aborting;
        transaction.decided = decided;
        transaction.times.0.decided = At::some(self.now);
        transaction.aborted = Some(reason);
        let outcome = Arc::new(transaction.outcome(xid));
        let told: Vec<(Name, Option<Lineage>, bool)> = transaction
            .branches
            .iter()
            .map(|branch| {
                (
                    branch.participant.clone(),
                    branch.lineage,
                    xid.presumes_commit() || needs_abort(branch.vote.as_ref()),
                )
            })
            .collect();
        for branch in &mut transaction.branches {
            branch.free_operation(&mut self.participants, &mut self.operation_bytes);
        }
        transaction.set_timer(xid, None, &mut self.deadlines);
        if xid.presumes_commit() {
            self.await_acknowledgements(&outcome);
        }
        self.append(Record::Abort(outcome), true);
        for (participant, lineage, tell) in told {
            self.no_longer_owed(&participant, xid);
            let session = lineage.and_then(|lineage| self.session_of(&participant, lineage));
            if let Some(session) = session.filter(|_| tell) {
                self.send(session, ToParticipant::Abort(xid));
            }
        }
        self.changed(xid);
    }

    /// C10, C15: ACK from the lineage that voted resolves the branch.
    pub(super) fn ack(&mut self, participant: &Name, lineage: Lineage, xid: Xid) {
        let state = self.transactions.get(&xid).map(|transaction| transaction.state);
        if xid.presumes_commit() && !matches!(state, Some(State::Preparing | State::Deciding)) {
            return self.abort_acknowledged(participant, lineage, xid); // C20
        }
        match state {
            Some(State::Committing) => {}
            // The branch may acknowledge again after END, and below the low-water mark (P8, C14).
            Some(State::Committed) | None => return,
            Some(State::Preparing | State::Deciding | State::Aborting | State::Aborted) => {
                return self.alarm(AlarmCode::FitsNoRow, Some(participant), Some(xid));
            }
        }
        let awaits_forget = self.durable.awaits_forget(xid, participant, lineage);
        let branch = self
            .transactions
            .get_mut(&xid)
            .and_then(|transaction| transaction.branch(participant));
        match branch.filter(|branch| branch.voted_yes() && branch.lineage == Some(lineage)) {
            None => self.alarm(AlarmCode::FitsNoRow, Some(participant), Some(xid)),
            Some(branch) if branch.resolved || awaits_forget => {}
            Some(_) => {
                self.acknowledged(participant, lineage, xid);
                self.clear_hazard(xid, participant);
                self.resolve_branch(xid, participant);
            }
        }
    }

    /// C10: marks the branch as resolved, and appends END if it was the last one.
    pub(super) fn resolve_branch(&mut self, xid: Xid, participant: &Name) {
        let branch = self
            .transactions
            .get_mut(&xid)
            .and_then(|transaction| transaction.branch(participant));
        if let Some(branch) = branch {
            branch.resolved = true;
            branch.times.acknowledged(self.now);
            self.no_longer_owed(participant, xid);
            self.end_if_all_resolved(xid);
        }
    }

    pub(super) fn end_if_all_resolved(&mut self, xid: Xid) {
        let Some(transaction) = self.transactions.get_mut(&xid) else {
            return;
        };
        let owes = |branch: &Branch| branch.voted_yes() && !branch.resolved;
        if transaction.state != State::Committing || transaction.branches.iter().any(owes) {
            return;
        }
        transaction.set_timer(xid, None, &mut self.deadlines);
        let Some(mut transaction) = self.transactions.remove(&xid) else {
            return;
        };
        transaction.state = State::Committed;
        self.committing -= 1;
        self.append(Record::End(xid), false);
        let callers = core::mem::take(&mut transaction.callers);
        self.tell(&callers, |machine| machine.view_of(xid, &transaction));
        self.effects.push(Effect::Changed(xid));
        self.note_end(xid, transaction);
    }

    /// Replies to these callers. A view is costly, so it is built only if there is a caller, and cloned only for
    /// several.
    pub(super) fn tell(&mut self, callers: &[(RequestId, Wait)], view: impl FnOnce(&Self) -> View) {
        let Some(((last, _), others)) = callers.split_last() else {
            return;
        };
        let view = Box::new(view(self));
        for (request, _) in others {
            self.reply(*request, Reply::Transaction(view.clone()));
        }
        self.reply(*last, Reply::Transaction(view));
    }

    /// The deadline (C4), or the next delivery (C11).
    pub(super) fn transaction_due(&mut self, xid: Xid) {
        let Some(transaction) = self.transactions.get_mut(&xid) else {
            return;
        };
        transaction.timer = None;
        match transaction.state {
            State::Preparing => self.abort(xid, AbortReason::Deadline),
            State::Committing => self.send_commits(xid, None),
            State::Deciding | State::Committed | State::Aborting | State::Aborted => {}
        }
    }

    pub(super) fn set_timer(&mut self, xid: Xid, at: Option<Millis>) {
        if let Some(transaction) = self.transactions.get_mut(&xid) {
            transaction.set_timer(xid, at, &mut self.deadlines);
        }
    }

    pub(super) fn changed(&mut self, xid: Xid) {
        if self.transactions.contains_key(&xid) {
            self.effects.push(Effect::Changed(xid));
        }
    }
}

/// ABORT goes to all but NO and READ_ONLY voters (C4).
fn needs_abort(vote: Option<&Vote>) -> bool {
    match vote {
        Some(Vote::No(_) | Vote::ReadOnly) => false,
        Some(Vote::Yes) | None => true,
    }
}
