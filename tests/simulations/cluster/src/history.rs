//! Records the ground truth that all checkers share.
//!
//! It is built only from observations, and remembers what the nodes lose.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use covenant_ledger::simulated::Shown;
use covenant_rules::{
    Collecting, Decision, Floor, Heuristic, Incarnation, Limits, Lineage, Name, Outcome, Record,
    TransactionId, UnixMillis, Vote, Xid,
};

use crate::node::{Micros, Node, name_of};
use crate::seen::Seen;

/// A branch at one participant's log.
pub(crate) type Branch = (Xid, Lineage);

/// What a participant's log has recorded about a branch, durably or not.
#[derive(Clone, Debug, Default)]
pub(crate) struct BranchTruth {
    /// The accounts and amounts that the branch moves.
    pub(crate) moves: Vec<(String, i64)>,
    /// PREPARED was durable at some time.
    pub(crate) prepared: bool,
    /// PREPARED is on the disk, durable or not, and nothing ended it.
    pub(crate) holds: bool,
    /// COMMITTED is on the disk, durable or not.
    pub(crate) committed: bool,
    /// COMMITTED was durable at some time.
    pub(crate) committed_durably: bool,
    /// ABORTED was durable at some time.
    pub(crate) aborted_durably: bool,
    /// HEURISTIC_x is on the disk, durable or not.
    pub(crate) by_hand: Option<Decision>,
    /// HEURISTIC_x was durable at some time.
    pub(crate) by_hand_durably: bool,
    /// FORGOTTEN is on the disk.
    pub(crate) forgotten: bool,
    /// FORGOTTEN was durable at some time.
    pub(crate) forgotten_durably: bool,
}

impl BranchTruth {
    /// Whether its effect is in the books.
    pub(crate) fn has_effect(&self) -> bool {
        self.committed || self.by_hand == Some(Decision::Commit)
    }

    /// Whether it is prepared, or a crash could make it so again.
    pub(crate) fn may_ask(&self) -> bool {
        let has_ended = self.committed_durably || self.aborted_durably || self.forgotten_durably;
        self.holds || self.prepared && !has_ended
    }
}

/// The inputs of retention: two coordinator clocks, in milliseconds since the Unix epoch, and its load.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Moment {
    /// The wall clock at the start, advanced by the monotonic clock.
    pub(crate) monotonic: UnixMillis,
    /// The wall clock at the last Clock event, advanced by the monotonic clock.
    pub(crate) wall: UnixMillis,
    /// The number of transactions in progress.
    pub(crate) under_way: usize,
}

/// The ground truth.
#[derive(Default)]
pub(crate) struct History {
    /// True time.
    pub(crate) now: Micros,
    /// The bounds and times of all machines.
    pub(crate) limits: Limits,
    /// The state when RETAINED was last appended or a call was last refused.
    pub(crate) moment: Moment,
    /// Coordinator logs, the present one last.
    pub(crate) lineages: Vec<Lineage>,
    /// The present start of the coordinator.
    pub(crate) incarnation: Option<Incarnation>,
    /// The incarnation of a deposed owner, while it handles a happening.
    pub(crate) deposed: Option<Incarnation>,
    /// Starts of the coordinator that were durable.
    pub(crate) starts: BTreeSet<(Lineage, Incarnation)>,
    /// The transaction id of each attempt.
    pub(crate) minted: BTreeMap<Xid, TransactionId>,
    /// Attempts whose COLLECTING was durable at some time.
    pub(crate) collected: BTreeSet<Xid>,
    /// Appended decisions, durable or not. Lost ones are removed.
    pub(crate) decided: BTreeMap<Xid, Decision>,
    /// Durable COMMITs, ever.
    pub(crate) commits: BTreeMap<Xid, Arc<Outcome>>,
    /// Durable ABORTs, ever.
    pub(crate) aborts: BTreeMap<Xid, Arc<Outcome>>,
    /// ENDs appended.
    pub(crate) ended: BTreeSet<Xid>,
    /// Durable HEURISTICs, ever, the last of each branch.
    pub(crate) heuristics: BTreeMap<(Xid, Name), (Lineage, Heuristic)>,
    /// Durable FORGETs, ever.
    pub(crate) forgets: BTreeSet<(Xid, Name)>,
    /// Operators' durable decisions over damaged records.
    pub(crate) resolved: BTreeMap<Xid, Decision>,
    /// Attempts whose decision record was damaged.
    pub(crate) damaged: BTreeSet<Xid>,
    /// Whether some damaged record hides its attempt.
    pub(crate) corruption_hides: bool,
    /// Attempts whose durable decision was lost with the tail of the coordinator's log.
    pub(crate) lost: BTreeSet<Xid>,
    /// The last start of the coordinator before an operator cleared SUSPECT.
    pub(crate) cleared_start: Option<u64>,
    /// Whether the present log is SUSPECT.
    pub(crate) suspect: bool,
    /// Set while a lost tail is not yet recorded in the log. True if the data directory shows the loss.
    pub(crate) unnoted_loss: Option<bool>,
    /// Branches by participant log.
    pub(crate) branches: BTreeMap<Branch, BranchTruth>,
    /// Participants' logs, by number, the present one last.
    pub(crate) logs: BTreeMap<usize, Vec<Lineage>>,
    /// Logs of participants that are gone for good.
    pub(crate) lost_logs: BTreeSet<Lineage>,
    /// Per participant log and coordinator log: the highest low-water mark stored, or received since the participant started.
    pub(crate) floors: BTreeMap<(Lineage, Lineage), Floor>,
    /// The highest FLOOR record on each participant's disk.
    pub(crate) floors_written: BTreeMap<(Lineage, Lineage), Floor>,
    /// The number of faults so far.
    pub(crate) faults: u64,
    /// Opening balances, by account number.
    pub(crate) openings: Vec<i64>,
}

impl History {
    /// An account's opening balance. The `@opening` account has the negative sum of all others.
    pub(crate) fn opening(&self, account: &str) -> i64 {
        if account.starts_with("@opening") {
            return -self.openings.iter().sum::<i64>();
        }
        let number = account
            .strip_prefix('a')
            .and_then(|number| number.parse::<usize>().ok());
        number
            .and_then(|number| self.openings.get(number))
            .copied()
            .unwrap_or(0)
    }

    /// Whether the attempt's durable decision record is damaged or lost.
    pub(crate) fn is_unreadable(&self, xid: Xid) -> bool {
        self.damaged.contains(&xid) || self.lost.contains(&xid)
    }

    /// Whether this is a decision that was durable at some time.
    pub(crate) fn was_durable(&self, record: &Record) -> bool {
        let xid = record.xid();
        xid.is_some_and(|xid| self.commits.contains_key(&xid) || self.aborts.contains_key(&xid))
    }

    /// Whether `max_retained_outcomes` is lowered, so that callers can reach it.
    pub(crate) fn has_little_room(&self) -> bool {
        self.limits.max_retained_outcomes < Limits::DEFAULT.max_retained_outcomes
    }

    /// Whether a durable COMMIT names this log.
    pub(crate) fn commits(&self, xid: Xid, lineage: Lineage) -> bool {
        self.commits
            .get(&xid)
            .is_some_and(|outcome| names(outcome, lineage))
    }

    /// The present log of the coordinator.
    pub(crate) fn lineage(&self) -> Option<Lineage> {
        self.lineages.last().copied()
    }

    /// What is known of a branch.
    pub(crate) fn branch(&self, xid: Xid, lineage: Lineage) -> Option<&BranchTruth> {
        self.branches.get(&(xid, lineage))
    }

    /// The branches of an attempt.
    pub(crate) fn of(&self, xid: Xid) -> impl Iterator<Item = (Lineage, &BranchTruth)> {
        self.branches
            .range((xid, Lineage(0))..=(xid, Lineage(u128::MAX)))
            .map(|((_, lineage), branch)| (*lineage, branch))
    }

    /// Whether the branch is known and passes `test`.
    pub(crate) fn is(&self, xid: Xid, lineage: Lineage, test: fn(&BranchTruth) -> bool) -> bool {
        self.branch(xid, lineage).is_some_and(test)
    }

    /// Whether the present start of the coordinator minted the attempt.
    pub(crate) fn is_current(&self, xid: Xid) -> bool {
        self.incarnation.is_some_and(|start| xid.is_of_start(start)) && self.lineage() == Some(xid.lineage)
    }

    /// Whether this list still waits, although all its participants could acknowledge an ABORT.
    pub(crate) fn can_settle(&self, list: &Collecting) -> bool {
        let is_gone = list.branches.iter().any(|(_, log)| self.lost_logs.contains(log));
        !(list.branches.is_empty() || is_gone || self.corruption_hides)
    }

    /// Whether an operator or a lost disk interfered with this attempt.
    pub(crate) fn by_hand(&self, xid: Xid) -> bool {
        let touched = |(lineage, branch): (_, &BranchTruth)| {
            branch.by_hand_durably || branch.by_hand.is_some() || self.lost_logs.contains(&lineage)
        };
        self.of(xid).any(touched) || self.heuristics.keys().any(|(of, _)| *of == xid)
    }

    /// Whether the coordinator found that a YES voter of this attempt had lost its state.
    pub(crate) fn is_hazard(&self, xid: Xid) -> bool {
        let mut all = self.heuristics.iter();
        all.any(|((of, _), (_, what))| *of == xid && *what == Heuristic::Hazard)
    }

    /// Formats an attempt as the trace does, such as `T3#1.4`.
    pub(crate) fn shown(&self, xid: Xid) -> String {
        let id = self.minted.get(&xid).map_or("?", TransactionId::as_str);
        format!("{id}#{}.{}", xid.incarnation.counter, xid.seq)
    }

    /// Records one observation.
    pub(crate) fn note(&mut self, seen: &Seen<'_>) {
        match seen {
            Seen::CoordinatorStarted(lineage, incarnation) => {
                if self.lineage() != Some(*lineage) {
                    self.lineages.push(*lineage);
                }
                self.incarnation = Some(*incarnation);
            }
            Seen::Appended(record) => self.appended(record),
            Seen::Forced(record) => self.forced(record),
            Seen::Lost(Record::Commit(outcome) | Record::Abort(outcome)) => {
                let xid = outcome.xid;
                self.decided.remove(&xid);
                // Only a lost tail removes durable records.
                if self.commits.contains_key(&xid) || self.aborts.contains_key(&xid) {
                    self.lost.insert(xid);
                }
            }
            Seen::Lost(Record::End(xid)) => drop(self.ended.remove(xid)),
            Seen::Sent(
                ..,
                covenant_rules::ToParticipant::Prepare {
                    xid, transaction_id, ..
                },
            ) => {
                self.minted.entry(*xid).or_insert_with(|| transaction_id.clone());
            }
            Seen::Joined(who, lineage) => {
                self.floors.retain(|(own, _), _| own != lineage);
                let written = self.floors_written.iter().filter(|((own, _), _)| own == lineage);
                self.floors.extend(written.map(|(key, floor)| (*key, *floor)));
                let logs = self.logs.entry(*who).or_default();
                if logs.last() != Some(lineage) {
                    logs.push(*lineage);
                }
            }
            Seen::Wrote(_, lineage, record) => self.on_disk(*lineage, record, true),
            Seen::Unwrote(lineage, record) => self.on_disk(*lineage, record, false),
            Seen::WroteDurably(lineage, record) => self.wrote_durably(*lineage, record),
            Seen::FloorHeard(lineage, of, floor) => {
                let known = self.floors.entry((*lineage, *of)).or_default();
                *known = (*known).max(*floor);
            }
            Seen::Damaged { xid, shows } => {
                self.faults += 1;
                self.damaged.insert(*xid);
                self.corruption_hides |= !shows;
            }
            Seen::TailLost { noted } => {
                self.faults += 1;
                self.unnoted_loss = Some(*noted);
            }
            Seen::Deposed => (self.incarnation, self.faults) = (None, self.faults + 1),
            Seen::DiskLost(Node::Coordinator) => self.faults += 1,
            Seen::DiskLost(Node::Participant(who)) => {
                self.faults += 1;
                let last = self.logs.get(who).and_then(|logs| logs.last());
                self.lost_logs.extend(last);
            }
            Seen::Died(_) | Seen::ForceFailed(_) | Seen::Fault | Seen::ByHand(_, _) => self.faults += 1,
            // If the data directory showed the loss, the start recorded it before serving.
            Seen::Serving => self.unnoted_loss = self.unnoted_loss.filter(|noted| !noted),
            _ => {}
        }
    }

    fn appended(&mut self, record: &Record) {
        match record {
            Record::Commit(outcome) => drop(self.decided.insert(outcome.xid, Decision::Commit)),
            Record::Abort(outcome) => {
                self.minted
                    .entry(outcome.xid)
                    .or_insert_with(|| outcome.transaction_id.clone());
                self.decided.insert(outcome.xid, Decision::Abort);
            }
            Record::Collecting(list) => drop(self.minted.insert(list.xid, list.transaction_id.clone())),
            Record::End(xid) => drop(self.ended.insert(*xid)),
            Record::Suspect { .. } => self.suspect = true,
            _ => {}
        }
    }

    fn forced(&mut self, record: &Record) {
        match record {
            Record::Incarnation(incarnation) => {
                let lineage = self.lineage();
                self.starts.extend(lineage.map(|lineage| (lineage, *incarnation)));
            }
            Record::Collecting(list) => drop(self.collected.insert(list.xid)),
            Record::Commit(outcome) => drop(self.commits.insert(outcome.xid, outcome.clone())),
            Record::Abort(outcome) => drop(self.aborts.insert(outcome.xid, outcome.clone())),
            Record::Heuristic {
                xid,
                participant,
                lineage,
                what,
                ..
            } => {
                let truth = (*lineage, *what);
                self.heuristics.insert((*xid, participant.clone()), truth);
            }
            Record::Forget { xid, participant, .. } => drop(self.forgets.insert((*xid, participant.clone()))),
            Record::Resolved { xid, decision, .. } => drop(self.resolved.insert(*xid, *decision)),
            Record::Suspect { participant, .. } if participant.is_some() => self.unnoted_loss = None,
            Record::SuspectCleared { .. } => {
                self.suspect = false;
                self.cleared_start = self.incarnation.map(|start| start.counter);
            }
            _ => {}
        }
    }

    fn entry(&mut self, xid: Xid, lineage: Lineage) -> &mut BranchTruth {
        self.branches.entry((xid, lineage)).or_default()
    }

    /// Records that a participant's record was appended (`there`) or was removed by a crash.
    fn on_disk(&mut self, lineage: Lineage, record: &Shown<'_>, there: bool) {
        match *record {
            Shown::Prepared(xid, _, held) => {
                let branch = self.entry(xid, lineage);
                let moves = held.movements.iter();
                branch.moves = moves.map(|one| (one.account.to_string(), one.amount)).collect();
                branch.holds = there;
            }
            Shown::Committed(xid, _) => {
                let branch = self.entry(xid, lineage);
                (branch.committed, branch.holds) = (there, !there);
            }
            Shown::Aborted(xid) => self.entry(xid, lineage).holds = !there,
            Shown::ByHand(xid, _, what) => {
                let branch = self.entry(xid, lineage);
                (branch.by_hand, branch.holds) = (there.then_some(what), !there);
            }
            Shown::Forgotten(xid) => self.entry(xid, lineage).forgotten = there,
            _ => {}
        }
    }

    fn wrote_durably(&mut self, lineage: Lineage, record: &Shown<'_>) {
        match *record {
            Shown::Floor(of, floor) => {
                let written = self.floors_written.entry((lineage, of)).or_default();
                *written = floor.max(*written);
            }
            Shown::Prepared(xid, ..) => self.entry(xid, lineage).prepared = true,
            Shown::Committed(xid, _) => self.entry(xid, lineage).committed_durably = true,
            Shown::Aborted(xid) => self.entry(xid, lineage).aborted_durably = true,
            Shown::ByHand(xid, ..) => self.entry(xid, lineage).by_hand_durably = true,
            Shown::Forgotten(xid) => self.entry(xid, lineage).forgotten_durably = true,
            _ => {}
        }
    }

    /// The participant with this log.
    pub(crate) fn name(&self, lineage: Lineage) -> Option<Name> {
        let who = self.logs.iter().find(|(_, logs)| logs.contains(&lineage))?.0;
        Some(name_of(*who))
    }
}

/// Whether a decision record shows this log as a YES voter.
pub(crate) fn names(outcome: &Outcome, lineage: Lineage) -> bool {
    outcome.aborted.is_none()
        && outcome
            .branches
            .iter()
            .any(|branch| branch.lineage == Some(lineage) && branch.vote == Some(Vote::Yes))
}
