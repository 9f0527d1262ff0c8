//! Builds the coordinator's durable state by applying its durable records in order.
//!
//! Replay, the running machine and checkpoints all use this one type. The machine applies a record when it
//! is durable, so a checkpoint taken from here holds only durable records, never the state of the live machine
//! (section 2). Finished outcomes are not kept here: [`DurableState::apply`] hands them out for the archive.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::acknowledged::Acknowledged;
use super::reporters::Reporters;
use crate::{
    BranchRecord, Collecting, Control, Decision, Floor, Heuristic, Incarnation, Lineage, Name, Operator,
    Outcome, Quarantined, Record, UnixMillis, Xid, XidMap,
};

/// A decided transaction that is not finished: a COMMIT without END, or with a heuristic not forgotten.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Open {
    /// The decision record.
    pub outcome: Arc<Outcome>,
    /// The branches that a FORGET resolved. ACKs of COMMIT are not logged, so they do not appear here.
    pub resolved: BTreeSet<Name>,
    /// Whether ABORT or END is durable.
    pub ended: bool,
}

/// A heuristic that is not forgotten.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct HeuristicEntry {
    /// The reporting or voting lineage.
    pub lineage: Lineage,
    /// `Commit`, `Abort` or `Hazard`.
    pub what: Heuristic,
    /// Whether it differs from the decision; `None` while that is not known.
    pub damage: Option<bool>,
    /// `Some` once FORGET is durable. The inner value is the operator, or `None` for an automatic FORGET.
    pub forget: Option<Option<Operator>>,
}

/// An operator's decision over a quarantined record.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Resolved {
    /// COMMIT or ABORT.
    pub decision: Decision,
    /// The lineages that a COMMIT commits. Any other branch aborts, like one that a COMMIT record does not name.
    pub voters: Vec<Lineage>,
    /// Who said so, and why.
    pub by: Operator,
}

impl Resolved {
    /// The decision that an inquiry from this lineage gets (Q1, Q3).
    #[must_use]
    pub fn answer(&self, asker: Lineage) -> Decision {
        match self.decision {
            Decision::Commit if self.voters.contains(&asker) => Decision::Commit,
            Decision::Commit | Decision::Abort => Decision::Abort,
        }
    }
}

/// An operator cleared SUSPECT. New work runs again, but nothing is presumed about attempts that the lost tail may have
/// held.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Cleared {
    /// The highest position that was known to be lost.
    pub position: u64,
    /// When the operator cleared it.
    pub at: UnixMillis,
    /// The incarnation counter at the clearing. Only earlier starts may have lost records.
    pub start: u64,
    /// Who said so, and why.
    pub by: Operator,
}

/// The lineage that holds a participant's name.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Holder {
    /// The lineage, or [`Lineage::NOBODY`] if the name is retired.
    pub lineage: Lineage,
    /// What this lineage and earlier holders of the name acknowledged.
    pub acknowledged: Acknowledged,
}

impl Holder {
    fn nobody() -> Self {
        Self {
            lineage: Lineage::NOBODY,
            acknowledged: Acknowledged::default(),
        }
    }

    pub(super) fn is_nobody(&self) -> bool {
        self.lineage == Lineage::NOBODY
    }
}

/// The state that durable records add up to.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct DurableState {
    /// This log's lineage; `None` before its first record.
    pub lineage: Option<Lineage>,
    /// The log's birth.
    pub birth: UnixMillis,
    /// The lineages that this log had before a restore.
    pub former: Vec<Lineage>,
    /// All starts.
    pub starts: BTreeSet<Incarnation>,
    /// The holder of each participant name.
    pub participants: BTreeMap<Name, Holder>,
    /// Transactions that are decided and not finished.
    pub open: XidMap<Open>,
    /// The attempts under presumed commit that have not committed, and that a participant may still ask about.
    pub collecting: BTreeMap<Xid, Arc<Collecting>>,
    /// For each start, the first and last `seq` of the attempts that may be presumed committed (Q8).
    pub(super) presumable: BTreeMap<(Lineage, Incarnation), (u64, u64)>,
    /// Heuristics not forgotten.
    pub heuristics: BTreeMap<(Xid, Name), HeuristicEntry>,
    /// An index of `heuristics` by participant and lineage.
    pub(super) reporters: Reporters,
    /// Operators' decisions over quarantined records.
    pub resolved: BTreeMap<Xid, Resolved>,
    /// Outcomes older than this time have expired (section 6).
    pub retained_since: UnixMillis,
    /// While SUSPECT: the participant (`None`: the data directory) that knew a position beyond the log's end, and that
    /// position.
    pub suspect: Option<(Option<Name>, u64)>,
    /// The latest clearing of SUSPECT.
    pub cleared: Option<Cleared>,
    /// Attempts whose deliveries an operator paused.
    pub paused: BTreeMap<Xid, Operator>,
    /// The drained participants; the key `None` is the whole coordinator.
    pub drained: BTreeMap<Option<Name>, Operator>,
    /// Records that did not decode, in the order of the log.
    pub quarantined: Vec<Quarantined>,
    /// How many `quarantined` records existed at the latest Dismiss command, and who ran it. Those among them that show
    /// no attempt need no operator any more.
    pub dismissed: Option<(usize, Operator)>,
}

impl DurableState {
    /// The position of [`Cleared`] in a log that was restored together with its databases (N9). No lost tail has it.
    pub const NOTHING_LOST: u64 = 0;

    /// Applies one durable record. If that finishes a transaction, returns its outcome for the archive.
    pub fn apply(&mut self, record: Record) -> Option<Arc<Outcome>> {
        match record {
            Record::Lineage {
                lineage,
                birth,
                former,
            } => {
                self.lineage = Some(lineage);
                self.birth = birth;
                self.former = former;
                self.retained_since = self.retained_since.max(birth);
            }
            Record::Incarnation(incarnation) => {
                self.starts.insert(incarnation);
            }
            Record::Participant {
                name,
                lineage,
                acknowledged,
            } => {
                let holder = self.participants.entry(name).or_insert_with(Holder::nobody);
                holder.lineage = lineage;
                holder.acknowledged.raise(lineage, acknowledged);
            }
            Record::Collecting(collecting) => self.collect(collecting),
            Record::Settled(xid) => self.settle(xid),
            Record::Presumable { first, last } => self.restore_presumable(first, last),
            Record::Commit(outcome) => return self.commit(outcome),
            Record::Abort(outcome) => return self.open(outcome, true),
            Record::End(xid) => return self.end(xid),
            Record::Heuristic {
                xid,
                participant,
                lineage,
                what,
                damage,
                outcome,
            } => {
                let entry = HeuristicEntry {
                    lineage,
                    what,
                    damage,
                    forget: None,
                };
                self.heuristic_found(xid, participant, entry);
                // A finished outcome was archived; the heuristic alone holds it open again.
                let finished = outcome.filter(|_| !self.open.contains_key(&xid));
                return finished.and_then(|outcome| self.open(outcome, true));
            }
            Record::Forget { xid, participant, by } => self.forget(xid, participant, by),
            Record::ForgetDone { xid, participant } => return self.forget_done(xid, participant),
            Record::Resolved {
                xid,
                decision,
                voters,
                by,
            } => {
                // The record stays in `quarantined`, because its id still falls under R3.
                let resolved = Resolved { decision, voters, by };
                self.resolved.insert(xid, resolved);
                self.collecting.remove(&xid);
            }
            Record::Retained(since) => self.retain_since(since),
            Record::Suspect {
                participant,
                position,
            } => self.suspect = Some((participant, position)),
            Record::SuspectCleared { at, start, by } => self.clear_suspect(at, start, by),
            Record::Control { what, by } => self.control(what, by),
            Record::Quarantined(quarantined) => self.quarantined.push(quarantined),
        }
        None
    }

    /// The highest position known to have been in a lost tail; 0 if no tail was ever lost.
    #[must_use]
    pub fn known_lost(&self) -> u64 {
        let cleared = self.cleared.as_ref().map_or(0, |cleared| cleared.position);
        self.suspect
            .as_ref()
            .map_or(cleared, |(_, position)| cleared.max(*position))
    }

    fn commit(&mut self, outcome: Arc<Outcome>) -> Option<Arc<Outcome>> {
        if outcome.xid.presumes_commit() {
            self.collecting.remove(&outcome.xid);
        }
        self.open(outcome, false)
    }

    fn end(&mut self, xid: Xid) -> Option<Arc<Outcome>> {
        self.paused.remove(&xid);
        self.open.get_mut(&xid)?.ended = true;
        self.all_acknowledged(xid);
        self.finish(xid)
    }

    fn retain_since(&mut self, since: UnixMillis) {
        self.retained_since = self.retained_since.max(since);
        self.collecting
            .retain(|_, listed| !listed.branches.is_empty() || listed.began >= since);
    }

    /// On END: every YES voter has acknowledged, except branches that an operator's FORGET resolved. Under presumed
    /// commit its YES counts instead, because it then keeps the branch in the same way (section 8).
    fn all_acknowledged(&mut self, xid: Xid) {
        let Some(open) = self.open.get(&xid).filter(|_| self.lineage == Some(xid.lineage)) else {
            return;
        };
        let branches = open.outcome.branches.iter();
        let mut retired = Vec::new();
        for branch in branches.filter(|branch| branch.voted_yes() && branch.forgotten.is_none()) {
            // In a checkpoint the PARTICIPANT records come after END, and carry these marks themselves.
            match (self.participants.get_mut(&branch.participant), branch.lineage) {
                // Record nothing for a retired name: the next lineage to join is accepted in any state.
                (Some(holder), _) if holder.is_nobody() => retired.push(branch.participant.clone()),
                (Some(holder), Some(voter)) => holder.acknowledged.raise(voter, Floor::above(xid)),
                (Some(_), None) | (None, _) => {}
            }
        }
        for name in retired {
            self.drop_retired(&name);
        }
    }

    fn forget(&mut self, xid: Xid, participant: Name, by: Option<Operator>) {
        let branch = (xid, participant);
        if let Some(entry) = self.heuristics.get_mut(&branch) {
            entry.forget = Some(by);
            self.reporters.insert(&branch.1, entry.lineage, xid, true);
        }
    }

    fn clear_suspect(&mut self, at: UnixMillis, start: u64, by: Operator) {
        let position = self.known_lost();
        self.cleared = Some(Cleared {
            position,
            at,
            start,
            by,
        });
        self.suspect = None;
        // Nothing is presumed about earlier starts from now on (Q4), so their lists protect nothing.
        self.collecting.retain(|xid, _| xid.incarnation.counter >= start);
    }

    fn control(&mut self, what: Control, by: Operator) {
        match what {
            // Nothing to keep: Abort and Retry act once, and every start reads retention from the configuration.
            Control::Abort(_) | Control::Retry(_) | Control::Retain(_) => {}
            Control::Pause(xid) => {
                if self.open.get(&xid).is_some_and(|open| !open.ended) {
                    self.paused.insert(xid, by);
                }
            }
            Control::Resume(xid) => drop(self.paused.remove(&xid)),
            Control::Drain(whom) => drop(self.drained.insert(whom, by)),
            Control::Undrain(whom) => drop(self.drained.remove(&whom)),
            Control::Dismiss => self.dismissed = Some((self.quarantined.len(), by)),
            Control::Retire(name) => {
                self.stop_presuming();
                self.drained.remove(&Some(name.clone()));
                // Forget what was acknowledged, so that the next lineage to join is accepted in any state.
                self.participants.insert(name.clone(), Holder::nobody());
                self.drop_retired(&name);
            }
        }
    }

    /// A retired name is kept only as long as a branch or a heuristic refers to it.
    fn drop_retired(&mut self, name: &Name) {
        if !self.participants.get(name).is_some_and(Holder::is_nobody) {
            return;
        }
        let owes = |open: &Open| {
            let mut voters = open.outcome.yes_voters();
            !open.ended && voters.any(|(voter, _)| voter == name && !open.resolved.contains(voter))
        };
        let is_kept = self.heuristics.keys().any(|(_, of)| of == name) || self.open.values().any(owes);
        if !is_kept {
            self.participants.remove(name);
        }
    }

    fn open(&mut self, outcome: Arc<Outcome>, ended: bool) -> Option<Arc<Outcome>> {
        let xid = outcome.xid;
        self.open.insert(
            xid,
            Open {
                outcome,
                resolved: BTreeSet::new(),
                ended,
            },
        );
        self.finish(xid)
    }

    /// A branch with a heuristic is unresolved until the heuristic is forgotten.
    fn heuristic_found(&mut self, xid: Xid, participant: Name, mut entry: HeuristicEntry) {
        if let Some(open) = self.open.get_mut(&xid) {
            open.resolved.remove(&participant);
        }
        let key = (xid, participant);
        // A record that only judges the same heuristic keeps its FORGET. A different heuristic needs its own.
        if let Some(before) = self.heuristics.get(&key) {
            self.reporters.remove(&key.1, before.lineage, xid);
            if before.what == entry.what {
                entry.forget.clone_from(&before.forget);
            }
        }
        self.reporters
            .insert(&key.1, entry.lineage, xid, entry.forget.is_some());
        self.heuristics.insert(key, entry);
    }

    fn forget_done(&mut self, xid: Xid, participant: Name) -> Option<Arc<Outcome>> {
        let entry = self.heuristics.remove(&(xid, participant.clone()));
        if let Some(entry) = &entry {
            self.reporters.remove(&participant, entry.lineage, xid);
        }
        let open = self.open.get_mut(&xid)?;
        let asked = |branch: &BranchRecord, lineage| {
            branch.participant == participant && branch.lineage == Some(lineage)
        };
        let owes = |lineage| !open.outcome.branches.iter().any(|branch| asked(branch, lineage));
        let by_another_lineage = entry.as_ref().is_some_and(|entry| owes(entry.lineage));
        // A hazard without FORGET was cleared by the branch's own ACK, and leaves no mark (C12).
        if let Some(entry) = entry.filter(|entry| entry.what != Heuristic::Hazard || entry.forget.is_some()) {
            let outcome = Arc::make_mut(&mut open.outcome);
            outcome.heuristic = merge(outcome.heuristic, entry.what);
            let branches = outcome.branches.iter_mut();
            for branch in branches.filter(|branch| asked(branch, entry.lineage)) {
                branch.forgotten = Some(entry.what);
            }
        }
        if !by_another_lineage {
            open.resolved.insert(participant.clone());
        }
        self.drop_retired(&participant);
        self.finish(xid)
    }

    /// Finished: ABORT is durable, or END; and no heuristic waits to be forgotten (section 1).
    fn finish(&mut self, xid: Xid) -> Option<Arc<Outcome>> {
        let open = self.open.get(&xid)?;
        if !open.ended || self.heuristics_of(xid).next().is_some() {
            return None;
        }
        self.open.remove(&xid).map(|open| open.outcome)
    }

    /// The heuristics of one attempt that are not forgotten.
    pub(crate) fn heuristics_of(&self, xid: Xid) -> impl Iterator<Item = (&Name, &HeuristicEntry)> {
        // There are nearly always no heuristics; then skip the allocation in `Name::lowest`.
        let first = (!self.heuristics.is_empty()).then(|| (xid, Name::lowest()));
        first
            .into_iter()
            .flat_map(|first| self.heuristics.range(first..))
            .take_while(move |((of, _), _)| *of == xid)
            .map(|((_, name), entry)| (name, entry))
    }

    /// The heuristic of one branch that is not forgotten.
    #[must_use]
    pub fn heuristic_entry(&self, xid: Xid, participant: &Name) -> Option<&HeuristicEntry> {
        if self.heuristics.is_empty() {
            return None;
        }
        self.heuristics.get(&(xid, participant.clone()))
    }

    /// The heuristic field of an attempt: its open heuristics merged with the forgotten ones in `archived`.
    #[must_use]
    pub fn heuristic(&self, xid: Xid, archived: Option<Heuristic>) -> Option<Heuristic> {
        self.heuristics_of(xid)
            .fold(archived, |sum, (_, entry)| merge(sum, entry.what))
    }
}

/// The decision time in a record; 0 if it has none.
pub(super) fn decided(record: &Record) -> UnixMillis {
    match record {
        Record::Commit(outcome) | Record::Abort(outcome) => outcome.decided,
        Record::Heuristic { outcome, .. } => outcome.as_ref().map_or(0, |outcome| outcome.decided),
        Record::Lineage { .. }
        | Record::Incarnation(_)
        | Record::Participant { .. }
        | Record::End(_)
        | Record::Forget { .. }
        | Record::ForgetDone { .. }
        | Record::Resolved { .. }
        | Record::Retained(_)
        | Record::Suspect { .. }
        | Record::SuspectCleared { .. }
        | Record::Control { .. }
        | Record::Collecting(_)
        | Record::Settled(_)
        | Record::Presumable { .. }
        | Record::Quarantined(_) => 0,
    }
}

/// Merges one branch's heuristic into the heuristic field of its transaction.
fn merge(sum: Option<Heuristic>, next: Heuristic) -> Option<Heuristic> {
    match sum {
        None => Some(next),
        Some(sum) if sum == next => Some(sum),
        Some(_) => Some(Heuristic::Mixed),
    }
}

/// Whether a heuristic differs from a decision.
pub(super) fn differs(what: Heuristic, decision: Decision) -> bool {
    match what {
        Heuristic::Commit => decision != Decision::Commit,
        Heuristic::Abort => decision != Decision::Abort,
        Heuristic::Mixed | Heuristic::Hazard => true,
    }
}
