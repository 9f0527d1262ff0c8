//! Simulates operators: they order FORGET for damage, and use the ground truth to decide attempts with damaged or lost
//! records.
//!
//! RESOLVED and SUSPECT_CLEARED are written straight into the log of a stopped coordinator.

use std::collections::BTreeSet;

use covenant_rules::{Decision, Name, Operator, Outcome, Record, Xid};

use crate::cluster::Cluster;
use crate::node::Node;
use crate::requests::Ask;
use crate::setup::Death;

/// The identity under which simulated operators act.
pub(crate) fn operator() -> Operator {
    Operator {
        who: "ops".into(),
        why: "simulated".into(),
    }
}

impl Cluster {
    /// Orders FORGET for every heuristic that may be damage.
    pub(crate) fn operators_forget(&mut self) {
        for (xid, participant) in self.unforgotten_mismatches() {
            self.ask(Ask::Forget(xid, participant));
        }
    }

    /// Heuristics that are not known to agree with the decision and have no FORGET yet.
    pub(crate) fn unforgotten_mismatches(&self) -> Vec<(Xid, Name)> {
        let Some(machine) = self.coordinator() else {
            return Vec::new();
        };
        let entries = machine.durable_state().heuristics.iter();
        let damaged = entries.filter(|(_, entry)| entry.damage != Some(false) && entry.forget.is_none());
        damaged.map(|(key, _)| key.clone()).collect()
    }

    /// Decides by hand, from the ground truth, each branch in doubt whose coordinator log is lost. Nobody else can
    /// decide it.
    pub(crate) fn operators_end_orphans(&mut self) {
        let present = self.history.lineage();
        for who in 0..self.participants.len() {
            let Some(lineage) = self.lineage_of(who) else {
                continue;
            };
            let mut orphaned = self.in_doubt(who);
            orphaned.retain(|xid| Some(xid.lineage) != present);
            for xid in orphaned {
                let what = if self.history.commits(xid, lineage) {
                    Decision::Commit
                } else {
                    Decision::Abort
                };
                self.resolve(who, xid, what);
            }
        }
    }

    /// Stops the coordinator, decides attempts with damaged or lost records from the ground truth, clears SUSPECT, and
    /// restarts it. Does nothing if there is nothing to decide or clear.
    pub fn resolve_damage(&mut self) {
        let hidden = self.hidden_attempts();
        if hidden.is_empty() && !self.history.suspect {
            return;
        }
        self.kill(Node::Coordinator, Death::Process);
        // The records that the operator reads must be durable before the decision.
        self.sync(Node::Coordinator);
        for xid in hidden {
            let commit = self.history.commits.get(&xid).map(std::sync::Arc::as_ref);
            let voters = commit.into_iter().flat_map(Outcome::yes_voters);
            self.operator_writes(Record::Resolved {
                xid,
                decision: commit.map_or(Decision::Abort, Outcome::decision),
                voters: voters.map(|(_, lineage)| lineage).collect(),
                by: operator(),
            });
        }
        if self.history.suspect {
            let at = self.coordinator.clock.wall_ms(self.now);
            // The clearing covers the last start too, which may also have lost records.
            let last = self.history.incarnation.map_or(0, |start| start.counter);
            self.operator_writes(Record::SuspectCleared {
                at,
                start: last + 1,
                by: operator(),
            });
        }
        self.sync(Node::Coordinator);
        self.restart(Node::Coordinator);
    }

    /// The attempts that an operator must decide: those with damaged records (all, if a record hides its attempt), and
    /// those from a lost tail that are in doubt at a running participant. A participant that is down may bring more
    /// later.
    fn hidden_attempts(&self) -> BTreeSet<Xid> {
        let history = &self.history;
        if history.corruption_hides {
            return history.minted.keys().copied().collect();
        }
        let last_start = if history.suspect {
            u64::MAX
        } else {
            history.cleared_start.unwrap_or(0)
        };
        let in_doubt = (0..self.participants.len()).flat_map(|who| self.in_doubt(who));
        let lost = in_doubt
            .filter(|xid| Some(xid.lineage) == history.lineage() && xid.incarnation.counter <= last_start);
        let undecided = |xid: &Xid| !history.resolved.contains_key(xid);
        history
            .damaged
            .iter()
            .copied()
            .chain(lost)
            .filter(undecided)
            .collect()
    }

    fn operator_writes(&mut self, record: Record) {
        trace!(
            self,
            Node::Coordinator,
            "an operator writes {}",
            self.history.record(&record)
        );
        self.coordinator.disk.append(record);
    }
}
