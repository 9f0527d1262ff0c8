//! Holds the rows in which presumed commit differs from presumed abort (C16 to C21). `collecting.rs` has their durable
//! state.
//!
//! An abort is an ordinary finished outcome once it is durable. Only its list of participants waits here for the
//! acknowledgements, so a participant that is gone for good holds back no transaction, low-water mark or retention.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::RangeBounds;

use super::inquiry::InquiryAnswer;
use super::{Coordinator, Execute, SessionId};
use crate::{Collecting, Lineage, Name, Outcome, Presumption, Record, ToParticipant, Wait, Xid};

/// With this many lists of participants in the log, new transactions run under presumed abort.
pub(crate) const MAX_COLLECTING: usize = 100_000;

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct PresumedCommit {
    /// Whether this start has begun an attempt under presumed commit.
    pub(super) is_used: bool,
    /// For each attempt that is no longer undecided and did not commit, who has not acknowledged the abort.
    unacknowledged: BTreeMap<Xid, Vec<(Name, Lineage)>>,
}

impl Coordinator {
    /// How many aborts under presumed commit wait for a participant's acknowledgement.
    #[must_use]
    pub fn unacknowledged_aborts(&self) -> usize {
        self.presumed.unacknowledged.len()
    }

    /// C16: forces COLLECTING, and returns the attempt marked with presumed commit. If the transaction must run under
    /// presumed abort, it returns the attempt unchanged.
    pub(super) fn collect(&mut self, mut xid: Xid, execute: &Execute) -> Xid {
        // Only acknowledgements can tell a caller that the commit is complete.
        if execute.wait == Wait::Completed || self.durable.collecting.len() >= MAX_COLLECTING {
            return xid;
        }
        let supporter = |(name, _): &(Name, _)| {
            let (session, lineage) = self.full_session(name)?;
            self.supports_presumed_commit(session)
                .then(|| (name.clone(), lineage))
        };
        let Some(branches) = execute.branches.iter().map(supporter).collect() else {
            return xid;
        };
        xid.incarnation = xid.incarnation.presuming(Presumption::Commit);
        let collecting = Collecting {
            xid,
            transaction_id: execute.transaction_id.clone(),
            began: self.decide_time(),
            branches,
        };
        self.presumed.is_used = true;
        self.append(Record::Collecting(Arc::new(collecting)), true);
        xid
    }

    fn supports_presumed_commit(&self, session: SessionId) -> bool {
        let session = self.sessions.get(&session);
        session.is_some_and(|session| session.supports_presumed_commit)
    }

    /// C17: whether PREPARE under presumed commit may be sent on this session.
    pub(super) fn may_prepare(&self, xid: Xid, session: SessionId) -> bool {
        self.durable.collecting.contains_key(&xid) && self.supports_presumed_commit(session)
    }

    /// C17. If the attempt was aborted meanwhile, it has no operations left to send.
    pub(super) fn collecting_durable(&mut self, collecting: &Collecting) {
        for (participant, _) in &collecting.branches {
            self.send_prepare(collecting.xid, participant);
        }
    }

    /// Appends END for a COMMITTING transaction that waits for nobody. Under presumed commit none waits (C19).
    pub(super) fn end_if_nothing_is_awaited(&mut self, xid: Xid) {
        if xid.presumes_commit() {
            self.resolve_voters(xid);
        }
        self.end_if_all_resolved(xid);
    }

    fn resolve_voters(&mut self, xid: Xid) {
        let Some(transaction) = self.transactions.get_mut(&xid) else {
            return;
        };
        let mut voters = Vec::new();
        for branch in transaction
            .branches
            .iter_mut()
            .filter(|branch| branch.voted_yes())
        {
            branch.resolved = true;
            voters.extend(
                branch
                    .lineage
                    .map(|lineage| (branch.participant.clone(), lineage)),
            );
        }
        for (participant, lineage) in voters {
            self.no_longer_owed(&participant, xid);
            if self
                .participants
                .get(&participant)
                .is_some_and(|known| !known.is_retired())
            {
                self.acknowledged(&participant, lineage, xid);
            }
        }
    }

    /// C20: every participant must acknowledge, whatever it voted. A repeated PREPARE can prepare a branch after its NO.
    pub(super) fn await_acknowledgements(&mut self, aborted: &Outcome) {
        let branches = aborted.branches.iter();
        let asked = branches.filter_map(|branch| Some((branch.participant.clone(), branch.lineage?)));
        self.presumed.unacknowledged.insert(aborted.xid, asked.collect());
    }

    /// C20: appends SETTLED after the last acknowledgement.
    pub(super) fn abort_acknowledged(&mut self, participant: &Name, lineage: Lineage, xid: Xid) {
        let Some(awaited) = self.presumed.unacknowledged.get_mut(&xid) else {
            return;
        };
        awaited.retain(|(name, asked)| name != participant || *asked != lineage);
        if awaited.is_empty() {
            self.presumed.unacknowledged.remove(&xid);
            self.append(Record::Settled(xid), false);
        }
    }

    /// C21: at a start, the lists that have no COMMIT wait for all their participants again.
    pub(super) fn resume_aborts(&mut self) {
        let lists = self.durable.collecting.values();
        let open = lists.filter(|list| list.xid.lineage == self.lineage && !list.branches.is_empty());
        self.presumed.unacknowledged = open.map(|list| (list.xid, list.branches.clone())).collect();
    }

    /// Stops waiting for the lists of earlier starts that an admin command has removed.
    pub(super) fn drop_unlisted(&mut self) {
        let is_listed =
            |xid: &Xid| xid.is_of_start(self.incarnation) || self.durable.collecting.contains_key(xid);
        self.presumed.unacknowledged.retain(|xid, _| is_listed(xid));
    }

    /// C20, C21: sends ABORT again for those of these attempts that the session's participant has not acknowledged.
    pub(super) fn aborts_due(&mut self, session: SessionId, attempts: impl RangeBounds<Xid>) {
        let Some(joined) = self.sessions.get(&session) else {
            return;
        };
        let branch = (joined.name.clone(), joined.lineage);
        // An earlier start's COMMIT may be in a lost tail or a quarantined record, so section 5 decides.
        let is_aborted = |xid: Xid| {
            xid.is_of_start(self.incarnation) || self.answer(xid, branch.1, None) == InquiryAnswer::Abort
        };
        let waiting = self.presumed.unacknowledged.range(attempts);
        let due = waiting.filter(|(xid, awaited)| awaited.contains(&branch) && is_aborted(**xid));
        for xid in due.map(|(xid, _)| *xid).collect::<Vec<_>>() {
            self.send(session, ToParticipant::Abort(xid));
        }
    }
}
