//! Keeps each reporter's waits, starts rounds, and chooses victims (W1 to W5).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use covenant_proto::v1::{
    CancelWait, Deadlock, LockOwner, LockWait, ReportWaitsRequest, ReportWaitsResponse, WaitReporter,
};

use crate::cycles::{Ends, Survivors, trim};
use crate::describe;

/// How long a cycle is left to another coordinator whose transaction is its youngest, in milliseconds.
const OTHER_COORDINATOR_MS: u64 = 500;

/// What the coordinator knows about a transaction on a cycle.
#[derive(Clone, Copy, Debug)]
pub struct Standing {
    /// It is decided, so it is never a victim, and its prepared branches end without anybody's help.
    pub is_decided: bool,
    /// When its first run began, in milliseconds since 1970. The youngest transaction of a cycle is the victim.
    pub began: u64,
    /// The code of the NO that a participant gives if this transaction is the victim.
    pub code: &'static str,
}

/// What a report leads to.
#[derive(Default, Debug)]
pub struct Step {
    /// The deadlocks whose victims were chosen. Record them before the frames are sent, because the victims will ask.
    pub deadlocks: Vec<Deadlock>,
    /// Earlier victims whose waits could not be cancelled after all.
    pub spared: Vec<String>,
    /// The frame for each reporter.
    pub frames: BTreeMap<String, ReportWaitsResponse>,
}

/// The last report of every database and participant.
#[derive(Default)]
pub struct Graph {
    reporters: BTreeMap<String, Reporter>,
    /// The last round that was started.
    round: u64,
}

#[derive(Default)]
struct Reporter {
    /// The last round that had reached it before its last look.
    round: u64,
    problem: String,
    waits: BTreeMap<String, Wait>,
}

struct Wait {
    reported: LockWait,
    /// When it began, in milliseconds since 1970.
    began: u64,
    /// For each blocker, the last round that had been started when this edge was first reported.
    since: Vec<u64>,
    /// Its reporter was told to cancel it, so it no longer counts.
    is_cancelled: bool,
}

/// A transaction is one node everywhere. Another program's session is known only to its own reporter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Node<'a> {
    Transaction(&'a str),
    Session(&'a str, &'a str),
}

#[derive(Clone, Copy)]
struct Edge<'a> {
    ends: Ends,
    wait: &'a Wait,
    blocker: &'a LockOwner,
    /// The edge existed at the start of each round above the first number, up to the second.
    rounds: (u64, u64),
}

impl Graph {
    /// Replaces one reporter's waits, and looks for cycles. `now` is in milliseconds since 1970. `standing` is asked only
    /// about transactions on a cycle.
    pub fn report(
        &mut self,
        now: u64,
        report: ReportWaitsRequest,
        mut standing: impl FnMut(&str) -> Standing,
    ) -> Step {
        let mut step = Step::default();
        self.replace(now, report, &mut step.spared);
        let (nodes, mut edges) = self.edges();
        trim(nodes, &mut edges, |edge| edge.ends);
        let mut standings = BTreeMap::new();
        for id in edges.iter().filter_map(|edge| edge.wait.transaction()) {
            standings.entry(id).or_insert_with(|| standing(id));
        }
        let is_decided = |id: &str| standings.get(id).is_some_and(|one| one.is_decided);
        edges.retain(|edge| !(edge.blocker.prepared && is_decided(&edge.blocker.transaction_id)));
        let mut is_round_due = false;
        let rounds = BTreeSet::from_iter(edges.iter().map(|edge| edge.rounds.1));
        for round in rounds.into_iter().rev() {
            for cycle in victims(nodes, &edges, now, round, &standings) {
                if cycle[0].wait.is_foreign() {
                    // Nothing else would make this coordinator look again when its timeout has passed.
                    let is_answered = cycle.iter().all(|edge| edge.rounds.1 == self.round);
                    is_round_due |= is_answered && cycle.iter().any(|edge| !edge.wait.is_foreign());
                    continue;
                }
                let deadlock = describe::deadlock(now, cycle.iter().map(|edge| edge.shown(now)).collect());
                edges.retain(|edge| !edge.wait.is_victim(&deadlock.victim));
                step.deadlocks.push(deadlock);
            }
        }
        trim(nodes, &mut edges, |edge| edge.ends);
        is_round_due |= edges.iter().any(|edge| edge.rounds.0 == self.round);
        let round = self.round + u64::from(is_round_due);
        for edge in edges.iter().filter(|_| is_round_due) {
            step.frame(&edge.wait.reported.participant).round = round;
        }
        let codes = Vec::from_iter(step.deadlocks.iter().map(|one| standings[&*one.victim].code));
        self.round = round;
        for (deadlock, code) in step.deadlocks.clone().iter().zip(codes) {
            self.cancel(deadlock, code, &mut step);
        }
        step
    }

    /// Forgets a reporter's waits, because its stream has ended.
    pub fn withdraw(&mut self, participant: &str) {
        self.reporters.remove(participant);
    }

    /// All waits, sorted by participant.
    pub fn waits(&self, now: u64) -> impl Iterator<Item = LockWait> {
        let waits = self.reporters.values().flat_map(|one| one.waits.values());
        waits.map(move |wait| wait.shown(now))
    }

    /// The reporters, sorted by name.
    pub fn reporters(&self) -> impl Iterator<Item = WaitReporter> {
        self.reporters.iter().map(|(name, one)| WaitReporter {
            participant: name.clone(),
            problem: one.problem.clone(),
        })
    }

    fn replace(&mut self, now: u64, report: ReportWaitsRequest, spared: &mut Vec<String>) {
        let reporter = self.reporters.entry(report.participant.clone()).or_default();
        (reporter.round, reporter.problem) = (report.round.min(self.round), report.problem);
        let mut before = std::mem::take(&mut reporter.waits);
        for mut reported in report.waits {
            reported.participant.clone_from(&report.participant);
            // A wait that could not be cancelled after all begins anew, so that its cycle gets another round.
            let old = before.remove(&reported.id);
            let failed = old
                .as_ref()
                .filter(|old| old.is_cancelled && !reported.cancellable);
            spared.extend(failed.and_then(Wait::transaction).map(str::to_owned));
            let old = old.filter(|old| {
                old.reported.waiter == reported.waiter && old.reported.cancellable == reported.cancellable
            });
            let since = |blocker: &LockOwner| {
                let old = old.as_ref()?;
                let at = old.reported.blockers.iter().position(|one| one == blocker)?;
                Some(old.since[at])
            };
            let since = reported.blockers.iter().map(since);
            let waited = reported.waited.and_then(|waited| Duration::try_from(waited).ok());
            let began = now.saturating_sub(waited.unwrap_or_default().as_millis() as u64);
            let wait = Wait {
                since: since.map(|since| since.unwrap_or(self.round)).collect(),
                began: old.as_ref().map_or(began, |old| old.began),
                is_cancelled: old.is_some_and(|old| old.is_cancelled),
                reported,
            };
            reporter.waits.insert(wait.reported.id.clone(), wait);
        }
    }

    /// The number of nodes, and the edges of all waits that are not being cancelled.
    fn edges(&self) -> (usize, Vec<Edge<'_>>) {
        let (mut numbers, mut edges) = (BTreeMap::new(), Vec::new());
        for (name, reporter) in &self.reporters {
            let mut number = |owner| {
                let next = numbers.len();
                *numbers.entry(Node::of(name, owner)).or_insert(next)
            };
            for wait in reporter.waits.values().filter(|wait| !wait.is_cancelled) {
                let Some(from) = wait.reported.waiter.as_ref().map(&mut number) else {
                    continue;
                };
                let blockers = wait.reported.blockers.iter().zip(&wait.since);
                edges.extend(blockers.map(|(blocker, since)| Edge {
                    ends: (from, number(blocker)),
                    wait,
                    blocker,
                    rounds: (*since, reporter.round),
                }));
            }
        }
        (numbers.len(), edges)
    }

    /// Cancels every wait of the victim, because it cannot roll back while one of its statements is running.
    fn cancel(&mut self, deadlock: &Deadlock, code: &str, step: &mut Step) {
        let waits = self.reporters.values_mut().flat_map(|one| one.waits.values_mut());
        for wait in waits.filter(|wait| wait.is_victim(&deadlock.victim) && !wait.is_cancelled) {
            wait.is_cancelled = true;
            step.frame(&wait.reported.participant).cancel.push(CancelWait {
                id: wait.reported.id.clone(),
                description: deadlock.description.clone(),
                code: code.to_owned(),
            });
        }
    }
}

/// One cycle for each victim, among the edges that all existed at the start of `round`. A victim may be another coordinator's
/// transaction, while that coordinator still has time to cancel it.
fn victims<'a>(
    nodes: usize,
    edges: &[Edge<'a>],
    now: u64,
    round: u64,
    standings: &BTreeMap<&str, Standing>,
) -> Vec<Vec<Edge<'a>>> {
    let mut edges = edges.to_vec();
    edges.retain(|edge| edge.rounds.0 < round && round <= edge.rounds.1);
    trim(nodes, &mut edges, |edge| edge.ends);
    let found = cycles(nodes, &edges, standings, true);
    let is_old = |edge: &Edge<'_>| now.abs_diff(edge.wait.began) >= OTHER_COORDINATOR_MS;
    match (found.iter()).any(|cycle| cycle[0].wait.is_foreign() && cycle.iter().all(is_old)) {
        true => cycles(nodes, &edges, standings, false),
        false => found,
    }
}

/// Adds the transactions to the graph from the oldest to the youngest, and returns the cycles that they would close. So each
/// cycle begins with its youngest transaction, and has no other victim.
fn cycles<'a>(
    nodes: usize,
    edges: &[Edge<'a>],
    standings: &BTreeMap<&str, Standing>,
    with_foreign: bool,
) -> Vec<Vec<Edge<'a>>> {
    let (mut fixed, mut candidates) = (Vec::new(), BTreeMap::<_, Vec<usize>>::new());
    for (at, Edge { wait, .. }) in edges.iter().enumerate() {
        let may_end = if wait.is_foreign() {
            with_foreign
        } else {
            wait.reported.cancellable
        };
        match wait.transaction().map(|id| (id, standings[id])) {
            Some((id, standing)) if may_end && !standing.is_decided => {
                candidates.entry((standing.began, id)).or_default().push(at);
            }
            _ => fixed.push(at),
        }
    }
    let ends = Vec::from_iter(edges.iter().map(|edge| edge.ends));
    let mut survivors = Survivors::new(nodes, &ends, fixed.into_iter());
    let closed = candidates
        .values()
        .filter_map(|own| survivors.add(ends[own[0]].0, own));
    closed
        .map(|cycle| cycle.into_iter().map(|at| edges[at]).collect())
        .collect()
}

impl Step {
    fn frame(&mut self, participant: &str) -> &mut ReportWaitsResponse {
        self.frames.entry(participant.to_owned()).or_default()
    }
}

impl<'a> Node<'a> {
    fn of(reporter: &'a str, owner: &'a LockOwner) -> Self {
        match &*owner.transaction_id {
            "" => Self::Session(reporter, &owner.session),
            id => Self::Transaction(id),
        }
    }
}

impl Wait {
    fn transaction(&self) -> Option<&str> {
        Some(&*self.reported.waiter.as_ref()?.transaction_id).filter(|id| !id.is_empty())
    }

    fn is_foreign(&self) -> bool {
        self.reported.waiter.as_ref().is_some_and(|waiter| waiter.foreign)
    }

    fn is_victim(&self, victim: &str) -> bool {
        self.reported.cancellable && !self.is_foreign() && self.transaction() == Some(victim)
    }

    fn shown(&self, now: u64) -> LockWait {
        let waited = Duration::from_millis(now.saturating_sub(self.began));
        LockWait {
            waited: waited.try_into().ok(),
            ..self.reported.clone()
        }
    }
}

impl Edge<'_> {
    fn shown(&self, now: u64) -> LockWait {
        LockWait {
            blockers: vec![self.blocker.clone()],
            ..self.wait.shown(now)
        }
    }
}
