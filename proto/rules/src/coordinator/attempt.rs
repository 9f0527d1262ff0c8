//! Holds one running attempt of a transaction, and its branches. `transaction.rs` moves it from state to state.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::RequestId;
use super::member::Member;
use super::times::{BranchTimes, TransactionTimes};
use crate::timer_queue::TimerQueue;
use crate::{
    AbortReason, BranchRecord, Fingerprint, Heuristic, Lineage, Millis, Name, Noted, Outcome, ToParticipant,
    Trace, TransactionId, UnixMillis, Vote, Wait, Xid, is_list,
};

/// Where a transaction is (section 3).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum State {
    /// PREPARE is out; votes are counted.
    Preparing,
    /// COMMIT is appended and not durable. Nothing leaves.
    Deciding,
    /// COMMIT is durable; not all YES voters are resolved.
    Committing,
    /// END.
    Committed,
    /// ABORT is appended and not durable.
    Aborting,
    /// ABORT is durable.
    Aborted,
}

/// The longest operation other than a list that is kept after its vote. It is so small that the bounds on branches cover it.
const MAX_SHOWN_BYTES: usize = 512;

/// A COMMIT with more branches keeps only the lists of agents, so that operations add at most 4 KiB to an outcome. The
/// server refuses longer lists.
const MAX_KEEPING_BRANCHES: usize = 8;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Branch {
    pub(super) participant: Name,
    /// Kept while PREPARE may be sent again: until the vote is counted or the decision is made.
    pub(super) operation: Option<Arc<[u8]>>,
    /// A short operation moves here afterwards, to show operators what the branch holds.
    pub(super) shown: Noted<Option<Arc<[u8]>>>,
    /// The lineage that was asked first, and the only one whose vote counts.
    pub(super) lineage: Option<Lineage>,
    pub(super) vote: Option<Vote>,
    /// Owes the coordinator nothing.
    pub(super) resolved: bool,
    /// How often the decision was sent.
    pub(super) deliveries: u32,
    /// How often PREPARE was sent; counted only under presumed commit (C18).
    pub(super) prepares: u8,
    pub(super) times: Noted<BranchTimes>,
}

impl Branch {
    fn record(&self, keeps: impl Fn(&[u8]) -> bool) -> BranchRecord {
        BranchRecord {
            participant: self.participant.clone(),
            lineage: self.lineage,
            vote: self.vote.clone(),
            forgotten: None,
            operation: Noted(self.shown.0.as_ref().filter(|shown| keeps(shown)).cloned()),
        }
    }

    /// Whether the caller has prepared it in an XA resource (X2).
    pub(super) fn is_of_resource(&self) -> bool {
        self.lineage == Some(Lineage::RESOURCE)
    }

    pub(super) fn voted_yes(&self) -> bool {
        self.vote == Some(Vote::Yes)
    }

    /// C1, C3: builds PREPARE for the lineage `to`, unless the vote is in or another lineage was asked before.
    pub(super) fn prepare(
        &mut self,
        xid: Xid,
        id: &TransactionId,
        trace: &Trace,
        to: Lineage,
        now: Millis,
    ) -> Option<ToParticipant> {
        if self.vote.is_some() || self.lineage.is_some_and(|asked| asked != to) {
            return None;
        }
        let operation = self.operation.clone()?;
        self.lineage = Some(to);
        self.times.asked(now);
        Some(ToParticipant::Prepare {
            xid,
            transaction_id: id.clone(),
            operation,
            trace: trace.clone(),
        })
    }

    /// Releases the operation and its share of the byte bounds, once PREPARE cannot be sent again.
    pub(super) fn free_operation(&mut self, participants: &mut BTreeMap<Name, Member>, held: &mut usize) {
        let Some(operation) = self.operation.take() else {
            return;
        };
        if let Some(known) = participants.get_mut(&self.participant) {
            known.operation_bytes -= operation.len();
            *held -= operation.len();
            known.round_trip.smooth(&self.times);
        }
        // An agent needs its list to commit after a restart, however long the tree at its end is.
        let is_kept = operation.len() <= MAX_SHOWN_BYTES || is_list(&operation);
        self.shown.0 = is_kept.then_some(operation);
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Transaction {
    pub(super) transaction_id: TransactionId,
    pub(super) fingerprint: Option<Fingerprint>,
    pub(super) created: UnixMillis,
    pub(super) decided: UnixMillis,
    pub(super) state: State,
    pub(super) aborted: Option<AbortReason>,
    /// Sorted by participant.
    pub(super) branches: Vec<Branch>,
    pub(super) callers: Vec<(RequestId, Wait)>,
    /// Heuristic reports that came in DECIDING (C7).
    pub(super) remembered: Vec<(Name, Lineage, Heuristic)>,
    pub(super) timer: Option<Millis>,
    pub(super) delivery: u32,
    pub(super) times: Noted<TransactionTimes>,
    pub(super) trace: Trace,
}

impl Transaction {
    pub(super) fn branch(&mut self, participant: &Name) -> Option<&mut Branch> {
        let at = self
            .branches
            .binary_search_by(|branch| branch.participant.cmp(participant))
            .ok()?;
        self.branches.get_mut(at)
    }

    pub(super) fn set_timer(&mut self, xid: Xid, at: Option<Millis>, deadlines: &mut TimerQueue<Xid>) {
        if let Some(before) = core::mem::replace(&mut self.timer, at) {
            deadlines.remove(before, &xid);
        }
        if let Some(at) = at {
            deadlines.insert(at, xid);
        }
    }

    /// The transaction as COMMITTING, from its durable decision (recovery).
    pub(super) fn committing(outcome: &Outcome, resolved: impl Fn(&Name) -> bool) -> Self {
        let branch = |record: &BranchRecord| Branch {
            participant: record.participant.clone(),
            operation: None,
            shown: record.operation.clone(),
            lineage: record.lineage,
            vote: record.vote.clone(),
            resolved: resolved(&record.participant),
            deliveries: 0,
            prepares: 0,
            times: Noted::default(),
        };
        Self {
            transaction_id: outcome.transaction_id.clone(),
            fingerprint: outcome.fingerprint,
            created: outcome.created,
            decided: outcome.decided,
            state: State::Committing,
            aborted: None,
            branches: outcome.branches.iter().map(branch).collect(),
            callers: Vec::new(),
            remembered: Vec::new(),
            timer: None,
            delivery: 0,
            times: Noted::default(),
            trace: outcome.trace.clone(),
        }
    }

    pub(super) fn outcome(&self, xid: Xid) -> Outcome {
        let is_small = self.branches.len() <= MAX_KEEPING_BRANCHES;
        let keeps = |operation: &[u8]| self.aborted.is_none() && (is_small || is_list(operation));
        let record = |branch: &Branch| branch.record(keeps);
        Outcome {
            xid,
            transaction_id: self.transaction_id.clone(),
            fingerprint: self.fingerprint,
            created: self.created,
            decided: self.decided,
            aborted: self.aborted.clone(),
            branches: self.branches.iter().map(record).collect(),
            heuristic: None,
            trace: self.trace.clone(),
        }
    }
}
