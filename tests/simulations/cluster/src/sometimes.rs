//! Counts coverage conditions: situations that must occur at least once for a batch of runs to prove anything (section
//! 10, `sometimes`).

use std::collections::{BTreeMap, BTreeSet};

use covenant_ledger::simulated::Shown;
use covenant_rules::coordinator::Refusal;
use covenant_rules::{Decision, Lsn, OutcomeKind, Record, ToCoordinator, ToParticipant, Vote, Xid};

use crate::disk::Disk;
use crate::history::History;
use crate::node::Node;
use crate::seen::Seen;

/// The conditions of section 10, and some extra ones.
pub const ALL: [&str; 20] = [
    "a commit during which every node crashed once",
    "a restart with the COMMIT record half-written, found",
    "a restart with the COMMIT record half-written, not found",
    "an inquiry answered by presumption",
    "COMMIT below the floor",
    "heuristic damage",
    "a read-only mix",
    "a retry whose first attempt is still held somewhere",
    "a frame of a replaced session arrived",
    "a failed force",
    "a tombstone was met by COMMIT",
    "UNKNOWN to an inquiry",
    "an effect was lost and applied again",
    "a checkpoint that a later start read",
    "a log that lost its tail, by its own mark",
    "a log that lost its tail, by a participant's position",
    "a branch of a coordinator log that is gone, ended by hand",
    "retention jumped to make room",
    "no room for one more outcome",
    "a caller was told EXPIRED",
];

/// The conditions for seeds with takeovers.
pub const TAKE_OVER: [&str; 8] = [
    "a take-over",
    "a standby had to catch up",
    "a late write was committed",
    "a late write was refused",
    "a deposed owner sent PREPARE",
    "a deposed owner sent COMMIT",
    "a deposed owner sent ABORT",
    "a deposed owner answered a caller",
];

/// The conditions for seeds that mix both presumptions.
pub const MIXED: [&str; 5] = [
    "COMMIT by presumption",
    "an ABORT outlived its outcome under presumed commit",
    "a start aborted a list without a decision",
    "an abort was settled",
    "a heuristic under presumed commit",
];

/// How often each condition occurred.
#[derive(Clone, Default, Debug)]
pub struct Sometimes {
    /// The count per condition.
    pub counts: BTreeMap<&'static str, u64>,
    crashed: BTreeMap<Xid, BTreeSet<Node>>,
    lost_effects: BTreeSet<(Xid, covenant_rules::Lineage)>,
    held_first: BTreeSet<covenant_rules::TransactionId>,
    presumed: BTreeSet<Xid>,
    /// Outcomes before this time have expired.
    expired: u64,
    /// COMMITs whose force had not ended when the process did, and whether the disk has them.
    half_written: BTreeMap<Xid, bool>,
}

impl Sometimes {
    /// Counts one occurrence.
    pub fn happened(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// Adds what another run saw.
    pub fn add(&mut self, other: &Self) {
        for (what, count) in &other.counts {
            *self.counts.entry(what).or_default() += count;
        }
    }

    pub(crate) fn alarm(&mut self, code: &'static str) {
        if code == "HEURISTIC_DAMAGE" {
            self.happened("heuristic damage");
        }
    }

    /// Notes an appended record that a crash removed.
    pub(crate) fn lost(&mut self, record: &Record) {
        if let Record::Commit(outcome) = record {
            self.half_written.insert(outcome.xid, false);
        }
    }

    /// Notes the unforced COMMITs that survived a crash.
    pub(crate) fn found(&mut self, forced: Lsn, disk: &Disk<Record>) {
        for lsn in forced + 1..=disk.appended() {
            if let Some(Record::Commit(outcome)) = disk.get(lsn) {
                self.half_written.insert(outcome.xid, true);
            }
        }
    }

    /// Counts each half-written COMMIT as found or not found, once the next start serves.
    fn restarted(&mut self) {
        for found in std::mem::take(&mut self.half_written).into_values() {
            self.happened(if found {
                "a restart with the COMMIT record half-written, found"
            } else {
                "a restart with the COMMIT record half-written, not found"
            });
        }
    }

    pub(crate) fn note(&mut self, history: &History, seen: &Seen<'_>) {
        match seen {
            _ if history.deposed.is_none() || history.incarnation.is_none() => {}
            Seen::Sent(.., ToParticipant::Prepare { .. }) => self.happened("a deposed owner sent PREPARE"),
            Seen::Sent(.., ToParticipant::Commit(_)) => self.happened("a deposed owner sent COMMIT"),
            Seen::Sent(.., ToParticipant::Abort(_)) => self.happened("a deposed owner sent ABORT"),
            Seen::Told(_) => self.happened("a deposed owner answered a caller"),
            _ => {}
        }
        match seen {
            Seen::Died(node) => {
                for crashed in self.crashed.values_mut() {
                    crashed.insert(*node);
                }
            }

            Seen::ForceFailed(_) => self.happened("a failed force"),
            Seen::Serving => self.restarted(),
            Seen::Forced(Record::Suspect { participant, .. }) => self.happened(match participant {
                None => "a log that lost its tail, by its own mark",
                Some(_) => "a log that lost its tail, by a participant's position",
            }),
            Seen::Appended(Record::Retained(_)) if history.has_little_room() => {
                self.happened("retention jumped to make room");
            }
            Seen::Refused(Refusal::Exhausted { bound, .. }) if *bound == "max_retained_outcomes" => {
                self.happened("no room for one more outcome");
            }
            Seen::Told(view) if view.outcome == OutcomeKind::Expired => {
                self.happened("a caller was told EXPIRED");
            }
            Seen::Expired(since) => self.expired = *since,
            Seen::Forced(Record::Settled(_)) => self.happened("an abort was settled"),
            Seen::Forced(Record::Heuristic { xid, .. }) if xid.presumes_commit() => {
                self.happened("a heuristic under presumed commit");
            }
            Seen::Appended(Record::Commit(outcome)) => self.commit_appended(outcome),
            Seen::Appended(Record::End(xid)) => self.ended(history, *xid),
            Seen::Sent(_, lineage, message) => self.sent(history, *lineage, message),
            Seen::Received(lineage, message) => self.received(history, *lineage, message),
            Seen::Said(_, _, ToCoordinator::Vote(xid, Vote::Yes)) => {
                let id = history.minted.get(xid);
                let held = |(other, branch): (&(Xid, _), &crate::history::BranchTruth)| {
                    branch.holds && other.0 != *xid && history.minted.get(&other.0) == id
                };
                if let Some(id) = id.filter(|_| history.branches.iter().any(held)) {
                    self.held_first.insert(id.clone());
                }
            }
            Seen::Unwrote(lineage, Shown::Committed(xid, _)) => {
                self.lost_effects.insert((*xid, *lineage));
            }
            Seen::Wrote(_, lineage, record) => match *record {
                Shown::Committed(xid, _) if self.lost_effects.remove(&(xid, *lineage)) => {
                    self.happened("an effect was lost and applied again");
                }
                Shown::ByHand(xid, ..) if history.lineage() != Some(xid.lineage) => {
                    self.happened("a branch of a coordinator log that is gone, ended by hand");
                }
                _ => {}
            },
            _ => {}
        }
    }

    fn commit_appended(&mut self, outcome: &covenant_rules::Outcome) {
        self.crashed.insert(outcome.xid, BTreeSet::new());
        let voted = |vote| outcome.branches.iter().any(|branch| branch.vote == vote);
        if voted(Some(Vote::ReadOnly)) && voted(Some(Vote::Yes)) {
            self.happened("a read-only mix");
        }
        if self.held_first.contains(&outcome.transaction_id) {
            self.happened("a retry whose first attempt is still held somewhere");
        }
    }

    fn ended(&mut self, history: &History, xid: Xid) {
        let Some(crashed) = self.crashed.remove(&xid) else {
            return;
        };
        let Some(outcome) = history.commits.get(&xid) else {
            return;
        };
        let voter = |lineage| {
            let who = history.logs.iter().find(|(_, logs)| logs.contains(&lineage));
            who.is_some_and(|(who, _)| crashed.contains(&Node::Participant(*who)))
        };
        let mut voters = outcome.yes_voters().map(|(_, lineage)| lineage).peekable();
        if voters.peek().is_some() && voters.all(voter) && crashed.contains(&Node::Coordinator) {
            self.happened("a commit during which every node crashed once");
        }
    }

    fn sent(&mut self, history: &History, lineage: covenant_rules::Lineage, message: &ToParticipant) {
        let has_expired = |xid: &Xid| {
            let outcome = history.commits.get(xid).or(history.aborts.get(xid));
            xid.presumes_commit() && outcome.is_some_and(|outcome| outcome.retained_by() < self.expired)
        };
        match message {
            ToParticipant::Commit(xid) if has_expired(xid) && history.ended.contains(xid) => {
                self.happened("COMMIT by presumption");
            }
            ToParticipant::Abort(xid) if has_expired(xid) => {
                self.happened("an ABORT outlived its outcome under presumed commit");
            }
            ToParticipant::Abort(xid) if xid.presumes_commit() && !history.decided.contains_key(xid) => {
                self.happened("a start aborted a list without a decision");
            }
            ToParticipant::Abort(xid) => {
                let decided = history.decided.get(xid) == Some(&Decision::Abort);
                if !decided && !history.resolved.contains_key(xid) && self.presumed.insert(*xid) {
                    self.happened("an inquiry answered by presumption");
                }
            }
            ToParticipant::Unknown(_) => self.happened("UNKNOWN to an inquiry"),
            ToParticipant::Commit(xid) => {
                let tombstone = history
                    .branch(*xid, lineage)
                    .is_some_and(|branch| branch.committed_durably);
                if tombstone {
                    self.happened("a tombstone was met by COMMIT");
                }
            }
            _ => {}
        }
    }

    fn received(&mut self, history: &History, lineage: covenant_rules::Lineage, message: &ToParticipant) {
        if let ToParticipant::Commit(xid) = message {
            let floor = history.floors.get(&(lineage, xid.lineage));
            if floor.is_some_and(|floor| xid.is_below(*floor)) {
                self.happened("COMMIT below the floor");
            }
        }
    }
}
