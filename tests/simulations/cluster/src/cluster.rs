//! Holds the simulated nodes and runs their single queue of timed events (*happenings*).
//!
//! Nothing here uses a real clock or real randomness: the same [`Setup`] and the same calls give the same run. Each
//! happening steps its node's production state machine. Effects are carried out as in the servers: appends first, then
//! the step's messages as one frame, followed by the low-water mark and the position.

use std::collections::{BTreeMap, BTreeSet};

use covenant_fault::CrashPoint;
use covenant_rules::coordinator::{Reply, RequestId, SessionId};
use covenant_rules::participant::Event as ParticipantEvent;

use crate::checks::{Check, Violation, all_checks};
use crate::coordinator::CoordinatorNode;
use crate::faults::Fault;
use crate::history::History;
use crate::network::{Down, Link, Up};
use crate::node::{Clock, Micros, Node};
use crate::participant::ParticipantNode;
use crate::requests::OpenCall;
use crate::seen::Seen;
use crate::setup::{Death, Setup};
use crate::sometimes::Sometimes;
use crate::stops::Stop;
use crate::take_over::{self, TakeOvers};
use crate::trace::Trace;
use crate::workload::Caller;

/// A crash point that will kill the node when it is reached.
#[derive(Clone, Debug)]
pub(crate) struct Armed {
    pub(crate) point: CrashPoint,
    pub(crate) node: Node,

    pub(crate) death: Death,
    /// How long the node stays down. With `None` it is not restarted automatically.
    pub(crate) down_us: Option<Micros>,
}

/// The result of a call, as the caller sees it.
#[derive(Clone, Debug)]
pub enum Response {
    /// The coordinator's reply.
    Said(Reply),
    /// The connection broke: UNKNOWN, if the call may have been sent.
    Broken,
}

/// An event in the simulation's queue.
pub(crate) enum Happening {
    Up(SessionId, Up),
    Down(SessionId, Down),
    /// A task for one process of a node; dropped if that process has died.
    Process(Node, u64, Task),
    ConnectTimeout(SessionId),
    Asks(RequestId, crate::requests::Ask),
    Answers(RequestId, Response),
    CallerActs(usize),
    CallerAborts(usize),
    /// The caller stops waiting for the answer to its call with this number.
    CallerTimeout(usize, u32),
    Fault(Fault),
    Restart(Node),
    /// A takeover step. The number is the old owner's process id.
    TakeOver(u64, take_over::Step),
}

/// The work that a process's timer triggers. A `usize` is a participant's number.
pub(crate) enum Task {
    ForceDone,
    LazyForce,
    Tick,
    Clock,
    CheckpointDone,
    Connect(usize),
    Complete(usize, ParticipantEvent),
    CallAgain(usize, crate::participant::Call),
}

/// A simulated cluster; [`Self::new`] starts one.
#[derive(Default)]
pub struct Cluster {
    pub(crate) setup: Setup,
    pub(crate) now: Micros,
    next: u64,
    queue: BTreeMap<(Micros, u64), Happening>,
    pub(crate) rng: fastrand::Rng,
    pub(crate) coordinator: CoordinatorNode,
    pub(crate) take_overs: TakeOvers,
    pub(crate) participants: Vec<ParticipantNode>,
    pub(crate) links: BTreeMap<SessionId, Link>,
    pub(crate) next_session: SessionId,
    pub(crate) next_process: u64,
    pub(crate) next_identity: u64,
    /// Blocked directions: a participant's number, and whether the direction is towards the coordinator.
    pub(crate) partitioned: BTreeSet<(usize, bool)>,
    pub(crate) next_request: RequestId,
    /// Calls that are in transit or waiting for their answer.
    pub(crate) calls: BTreeMap<RequestId, OpenCall>,
    pub(crate) answers: BTreeMap<RequestId, Response>,
    pub(crate) callers: Vec<Caller>,
    pub(crate) armed: Vec<Armed>,
    pub(crate) stops: Vec<Stop>,
    pub(crate) crashed_at: Option<(CrashPoint, Node)>,
    pub(crate) healed: bool,
    pub(crate) history: History,
    checks: Vec<(&'static str, Box<dyn Check>)>,
    pub(crate) violation: Option<Violation>,
    pub(crate) sometimes: Sometimes,
    pub(crate) trace: Trace,
    pub(crate) steps: u64,
}

impl Cluster {
    /// Starts a cluster and runs it until the coordinator serves and all participants have joined, with open accounts.
    pub fn new(setup: Setup) -> Self {
        assert!(setup.participants > 0, "a cluster has participants");
        let clock = |at: usize| setup.clocks.get(at).copied().unwrap_or(Clock::EXACT);
        let participant = |who| ParticipantNode {
            clock: clock(who + 1),
            ..Default::default()
        };
        let mut cluster = Self {
            rng: fastrand::Rng::with_seed(setup.seed),
            coordinator: CoordinatorNode {
                clock: clock(0),
                ..Default::default()
            },
            participants: (0..setup.participants).map(participant).collect(),
            next_session: 1,
            next_identity: 1,
            history: History {
                openings: setup.accounts.clone(),
                limits: setup.limits.clone(),
                ..History::default()
            },
            checks: all_checks(),

            trace: Trace::new(setup.trace),
            setup,
            ..Self::default()
        };
        cluster.start_coordinator();
        for who in 0..cluster.setup.participants {
            cluster.start_participant(who);
        }
        let ready = cluster.run_until(10_000, Cluster::all_joined);
        assert!(ready, "a new cluster comes up");
        // Force the lazy records of the joins, so that every run starts with nothing unforced.
        let timing = cluster.setup.timing;
        cluster.run_for((timing.lazy_us + timing.force_us.1) * 2 / 1_000);
        cluster
    }

    /// The first violation, if any. It stops the simulation.
    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// The trace so far. It is empty unless the setup enabled it.
    pub fn trace(&self) -> &Trace {
        &self.trace
    }

    /// Runs the next happening. Returns false if there is none, or if an invariant is already broken.
    pub fn step(&mut self) -> bool {
        if self.violation.is_some() {
            return false;
        }
        let Some(((at, _), happening)) = self.queue.pop_first() else {
            return false;
        };
        self.now = self.now.max(at);
        self.history.now = self.now;
        self.trace.now = self.now;
        self.steps += 1;
        self.route(happening);
        true
    }

    /// Runs for `ms` milliseconds of true time.
    pub fn run_for(&mut self, ms: u64) {
        self.run_until(ms, |_| false);
    }

    /// Runs until `is_so` holds, for at most `limit_ms` milliseconds of true time. Returns whether it holds.
    pub fn run_until(&mut self, limit_ms: u64, is_so: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + limit_ms * 1_000;
        loop {
            if is_so(self) {
                return true;
            }
            if self.queue.first_key_value().is_none_or(|((at, _), _)| *at > end) || !self.step() {
                self.now = self.now.max(end);
                (self.history.now, self.trace.now) = (self.now, self.now);
                return is_so(self);
            }
        }
    }

    pub(crate) fn after(&mut self, delay: Micros, happening: Happening) {
        self.at(self.now + delay, happening);
    }

    pub(crate) fn at(&mut self, at: Micros, happening: Happening) {
        self.next += 1;
        self.queue.insert((at.max(self.now), self.next), happening);
    }

    pub(crate) fn between(&mut self, (from, to): (Micros, Micros)) -> Micros {
        if from >= to { from } else { self.rng.u64(from..=to) }
    }

    pub(crate) fn process(&mut self) -> u64 {
        self.next_process += 1;
        self.next_process
    }

    pub(crate) fn take(&mut self, happening: Happening) {
        match happening {
            Happening::Up(session, up) => self.up_arrives(session, up),
            Happening::Down(session, down) => self.down_arrives(session, down),
            Happening::Process(node, process, task) if self.lives(node, process) => self.run_task(node, task),
            Happening::Process(..) => {}
            Happening::ConnectTimeout(session) => self.connect_timed_out(session),
            Happening::Asks(request, ask) => self.ask_arrives(request, ask),
            Happening::Answers(request, answer) => self.answer_arrives(request, answer),
            Happening::CallerActs(caller) => self.caller_acts(caller),
            Happening::CallerTimeout(caller, tries) => self.caller_timed_out(caller, tries),
            Happening::CallerAborts(caller) => self.caller_aborts(caller),
            Happening::Fault(fault) => self.fault(fault),
            Happening::Restart(node) => self.restart(node),
            Happening::TakeOver(id, step) => self.take_over_step(id, step),
        }
    }

    fn run_task(&mut self, node: Node, task: Task) {
        match (task, node) {
            (Task::ForceDone, Node::Coordinator) => self.coordinator_forced(),
            (Task::ForceDone, Node::Participant(who)) => self.participant_forced(who),
            (Task::CheckpointDone, Node::Coordinator) => self.coordinator_checkpointed(),
            (Task::CheckpointDone, Node::Participant(who)) => self.participant_checkpointed(who),
            (Task::Tick, _) => self.tick(node),
            (Task::LazyForce, _) => self.lazy_due(node),
            (Task::Clock, _) => self.clock_told(),
            (Task::Connect(who), _) => self.connect(who),
            (Task::Complete(who, event), _) => self.participant_step(who, event),
            (Task::CallAgain(who, call), _) => {
                self.resource_call(who, call);
                self.participant_stepped(who);
            }
        }
    }

    /// Sets a timer for the node's running process.
    pub(crate) fn timer(&mut self, node: Node, delay: Micros, task: Task) {
        if let Some(process) = self.running(node) {
            self.after(delay, Happening::Process(node, process, task));
        }
    }

    /// Whether `process` is the node's running process.
    pub(crate) fn lives(&self, node: Node, process: u64) -> bool {
        self.running(node) == Some(process)
    }

    pub(crate) fn running(&self, node: Node) -> Option<u64> {
        match node {
            Node::Coordinator => self.coordinator.process.as_ref().map(|process| process.id),
            Node::Participant(who) => self.participants[who].process.as_ref().map(|process| process.id),
        }
    }

    /// Shows an observation to the ground truth and to every checker.
    pub(crate) fn see(&mut self, seen: &Seen<'_>) {
        // An old owner's records count only when etcd commits them.
        if self.history.deposed.is_some()
            && !matches!(seen, Seen::Sent(..) | Seen::FloorSent(..) | Seen::Told(_))
        {
            return;
        }
        self.history.note(seen);
        self.sometimes.note(&self.history, seen);
        self.check(|check, cluster| check.see(&cluster.history, seen));
    }

    /// Calls `ask` on every checker, unless an invariant is already broken.
    pub(crate) fn check(&mut self, ask: impl Fn(&mut dyn Check, &Self) -> anyhow::Result<()>) {
        if self.violation.is_some() {
            return;
        }
        let mut checks = std::mem::take(&mut self.checks);
        for (invariant, check) in &mut checks {
            let Err(error) = ask(&mut **check, self) else {
                continue;
            };
            // Attempts are named as in the trace; the highest first, since one xid may be a prefix of another.
            let rename = |text: String, xid: &_| text.replace(&format!("{xid}"), &self.history.shown(*xid));
            let detail = self.history.minted.keys().rfold(error.to_string(), rename);
            trace!(self, Node::Coordinator, "VIOLATION {invariant}: {detail}");
            match &mut self.violation {
                Some(first) => first.also.push(invariant),
                none => {
                    *none = Some(Violation {
                        invariant,
                        seed: self.setup.seed,
                        step: self.steps,
                        detail,
                        also: Vec::new(),
                    })
                }
            }
        }
        self.checks = checks;
    }

    pub(crate) fn armed_at(&self, node: Node, point: CrashPoint) -> Option<usize> {
        let hit = |armed: &Armed| armed.point == point && armed.node == node;
        self.armed.iter().position(hit)
    }

    /// Kills the node if `point` is armed for it. Returns whether it did.
    pub(crate) fn reach(&mut self, node: Node, point: CrashPoint) -> bool {
        let Some(at) = self.armed_at(node, point) else {
            return false;
        };
        let armed = self.armed.remove(at);
        trace!(self, node, "crash point {}", point.name());
        self.crashed_at = Some((point, node));
        self.die(node, armed.death);
        if let Some(down) = armed.down_us {
            self.after(down, Happening::Restart(node));
        }
        true
    }

    /// Begins a force if one is wanted and none is under way.
    pub(crate) fn force_if_wanted(&mut self, node: Node) {
        let begun = match node {
            Node::Coordinator => self.coordinator.disk.begin_force(),
            Node::Participant(who) => self.participants[who].disk.begin_force(),
        };
        if self.running(node).is_some() && begun.is_some() {
            let takes = self.between(self.setup.timing.force_us) + self.slow(node);
            self.timer(node, takes, Task::ForceDone);
        }
    }

    fn slow(&mut self, node: Node) -> Micros {
        let slow = match node {
            Node::Coordinator => &mut self.coordinator.slow_force_us,
            Node::Participant(who) => &mut self.participants[who].slow_force_us,
        };
        std::mem::take(slow)
    }

    pub(crate) fn lazy_append(&mut self, node: Node) {
        self.timer(node, self.setup.timing.lazy_us, Task::LazyForce);
    }

    fn lazy_due(&mut self, node: Node) {
        match node {
            Node::Coordinator => self.coordinator.disk.want_all(),
            Node::Participant(who) => self.participants[who].disk.want_all(),
        }
        self.force_if_wanted(node);
    }
}
