//! Simulates an XA resource, and two replicas that scan it at once (protocol.md, section 17).
//!
//! A replica may pause for any time between its listing, its question and each instruction.

use std::collections::{BTreeMap, VecDeque};

use covenant_agent::scan::{self, Instruction, Listed, Question};
use covenant_agent::{BranchId, Undecided, Verdict};
use covenant_losses::Scan;
use covenant_rules::coordinator::{Event, ResourceDecided, ResourceEvent, View};
use covenant_rules::{AbortReason, Decision, Heuristic, Name, Noted, Record, UnixMillis};

use crate::world::{Caller, Checked, IDS_PER_CALLER, Plant, World};

/// The request ids of replicas begin above those of all agents.
const FIRST_REQUEST: u64 = 1_000 * IDS_PER_CALLER;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Kept {
    ended: Option<Decision>,
    /// The broker's administrator ended it.
    is_manual: bool,
    is_forgotten: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct Replica {
    /// What recover() returned, and the coordinator has not heard yet.
    listing: Option<Vec<Listed>>,
    listed_at: Noted<UnixMillis>,
    instructions: VecDeque<(BranchId, Instruction)>,
    /// The heuristic codes that the broker has answered with.
    heard: BTreeMap<BranchId, Heuristic>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Broker {
    pub(crate) branches: BTreeMap<BranchId, Kept>,
    replicas: [Replica; 2],
}

/// The number is that of a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    List(usize),
    Ask(usize),
    Act(usize),
    Die(usize),
    Administrator(BranchId, Decision),
}

pub(crate) fn name() -> Name {
    Name::new("the-broker").expect("this is a valid name")
}

impl Broker {
    pub(crate) fn prepared(&self) -> impl Iterator<Item = &BranchId> {
        self.branches
            .iter()
            .filter_map(|(id, one)| one.ended.is_none().then_some(id))
    }

    pub(crate) fn listed(&self) -> impl Iterator<Item = &BranchId> {
        let is_listed = |one: &Kept| one.ended.is_none() || (one.is_manual && !one.is_forgotten);
        self.branches
            .iter()
            .filter_map(move |(id, one)| is_listed(one).then_some(id))
    }

    /// The next step of each replica that is in a scan or, with `may_begin`, could begin one.
    pub(crate) fn steps(&self, may_begin: bool) -> impl Iterator<Item = Step> {
        self.replicas
            .iter()
            .enumerate()
            .filter_map(move |(at, one)| match one {
                _ if one.listing.is_some() => Some(Step::Ask(at)),
                _ if !one.instructions.is_empty() => Some(Step::Act(at)),
                _ => may_begin.then_some(Step::List(at)),
            })
    }

    pub(crate) fn faults(&self) -> Vec<Step> {
        let prepared = self.branches.iter().filter(|(_, one)| one.ended.is_none());
        let decide = |(id, _): (&BranchId, _)| {
            [Decision::Commit, Decision::Abort].map(|decision| Step::Administrator(id.clone(), decision))
        };
        let busy = (0..2).filter(|at| self.replicas[*at] != Replica::default());
        prepared.flat_map(decide).chain(busy.map(Step::Die)).collect()
    }
}

impl World {
    pub(crate) fn step_broker(&mut self, step: Step) -> Checked {
        match step {
            Step::List(at) => {
                let heard = &self.broker.replicas[at].heard;
                let listed = self
                    .broker
                    .listed()
                    .map(|id| (id.clone(), heard.get(id).copied()));
                self.broker.replicas[at].listing = Some(listed.collect());
                self.broker.replicas[at].listed_at.0 = self.now;
            }
            Step::Ask(at) => self.ask(at)?,
            Step::Act(at) => match self.broker.replicas[at].instructions.pop_front() {
                Some((id, Instruction::Finish(decision))) => self.finish_in_broker(at, &id, decision)?,
                Some((id, Instruction::Forget)) => {
                    self.broker.branches.entry(id).or_default().is_forgotten = true
                }
                _ => {}
            },
            Step::Die(at) => self.broker.replicas[at] = Replica::default(),
            Step::Administrator(id, decision) => {
                let branch = self.broker.branches.entry(id).or_default();
                (branch.ended, branch.is_manual) = (Some(decision), true);
            }
        }
        Ok(())
    }

    fn ask(&mut self, at: usize) -> Checked {
        let listed = self.broker.replicas[at].listing.take().unwrap_or_default();
        self.coordinate_resource(ResourceEvent::Register(name()))?;
        let mut scan = Scan {
            after: Some(self.broker.replicas[at].listed_at.0),
            ..Scan::default()
        };
        for (id, _) in &listed {
            let shown = scan.branches.push_mut(Default::default());
            (shown.xa_id, shown.transaction_id) = (id.number.to_string(), id.transaction_id.to_string());
        }
        let server = &mut self.servers[0];
        let (beside, times) = (&mut server.beside.0, (self.now, self.now - server.started));
        beside.rules.scans.note(&name(), scan, times);
        let arrival = scan::Arrival {
            machine: &server.machine,
            name: &name(),
            abandoned: &beside.abandoned,
            now: times.0,
            uptime: times.1,
        };
        let questions = arrival.questions(&mut beside.seen, &listed);
        for (one, question) in listed.into_iter().zip(questions) {
            let (transaction_id, created) = (one.0.transaction_id.clone(), Some(one.0.created));
            let request = FIRST_REQUEST + at as u64 * IDS_PER_CALLER + one.0.number;
            match question {
                Question::Fence if !self.has(Plant::ScanWithoutFence) => {
                    let (by, known) = (AbortReason::Deadline, self.servers[0].known(&transaction_id));
                    self.calls.insert(request, Caller::Replica(at, one));
                    let fence = Event::Abort {
                        request,
                        transaction_id,
                        created,
                        by,
                        known,
                    };
                    self.coordinate(0, fence)?;
                }
                Question::Fence | Question::LookUp => {
                    let view = self.servers[0].view(self.now, &one.0);
                    self.instruct(at, one, view.as_ref())?;
                }
                Question::Wait | Question::Foreign => {}
            }
        }
        Ok(())
    }

    pub(crate) fn instruct(&mut self, at: usize, listed: Listed, view: Option<&View>) -> Checked {
        let Some(view) = view else { return Ok(()) };
        let mut instruction = scan::instruct(&self.servers[0].machine, &name(), &listed, view);
        let is_overdue = listed.0.deadline < self.now;
        let planted = match Verdict::of_listed(&listed.0, view, &name()) {
            Verdict::Undecided(Undecided::NotFound) if is_overdue => Some(Plant::ScanWithoutFence),
            Verdict::Undecided(Undecided::Expired | Undecided::Unknown) => Some(Plant::ScanGuesses),
            _ => None,
        };
        if planted.is_some_and(|plant| self.has(plant)) {
            instruction = Instruction::Finish(Decision::Abort);
        }
        match (instruction, view.xid) {
            (Instruction::Record(..), _) if self.has(Plant::ForgetUnrecorded) => {
                instruction = Instruction::Forget
            }
            (Instruction::Record(what, due), Some(xid)) => {
                let (resource, known) = (name(), self.servers[0].archive.get(&xid).cloned());
                let decided = ResourceDecided {
                    xid,
                    resource,
                    what,
                    due,
                    known,
                };
                return self.coordinate_resource(ResourceEvent::Decided(decided));
            }
            (Instruction::Finish(Decision::Commit), _) => self.see("a scan commits"),
            (Instruction::Finish(Decision::Abort), _) => self.see("a scan rolls back"),
            _ => {}
        }
        self.broker.replicas[at]
            .instructions
            .push_back((listed.0, instruction));
        Ok(())
    }

    /// Finishes a branch for a replica, which must never go against the decision.
    pub(crate) fn finish_in_broker(&mut self, at: usize, id: &BranchId, decision: Decision) -> Checked {
        let branch = self.broker.branches.entry(id.clone()).or_default();
        match branch.ended {
            None if self.decided.contains(id) != (decision == Decision::Commit) => {
                return Err("a replica finished a branch against the decision");
            }
            None => branch.ended = Some(decision),
            Some(ended) if branch.is_manual && !branch.is_forgotten => {
                let code = match ended {
                    Decision::Commit => Heuristic::Commit,
                    Decision::Abort => Heuristic::Abort,
                };
                self.broker.replicas[at].heard.insert(id.clone(), code);
            }
            Some(_) => self.see("two replicas finish one branch"),
        }
        Ok(())
    }

    /// At rest, a branch is listed only if a log has forgotten something, and no mismatch has gone unrecorded.
    pub(crate) fn check_broker(&mut self) -> Checked {
        if self.broker.listed().any(|id| id.created <= self.now) {
            self.see("a resource's branch is left to an operator");
            if !self.has_forgotten {
                return Err("a resource's branch stays listed, although no log forgot anything");
            }
        }
        for (id, branch) in self.broker.branches.clone() {
            let is_mismatch = (branch.ended == Some(Decision::Commit)) != self.decided.contains(&id);
            if branch.is_forgotten && is_mismatch && !self.was_replaced {
                let is_it = |record: &Record| {
                    matches!(record, Record::Heuristic { participant, outcome, xid, .. }
                        if *participant == name()
                            && (outcome.as_ref().or(self.servers[0].commit_of(*xid)))
                                .is_some_and(|one| one.transaction_id == id.transaction_id))
                };
                if !self.servers[0].log.iter().any(is_it) {
                    return Err("a resource forgot a mismatch that the log lacks");
                }
                self.see("a resource's mismatch is recorded");
            }
        }
        Ok(())
    }
}
