//! Simulates a participant: runs the production state machine and ledger core with a simulated log and SDK driver.

use covenant_fault::CrashPoint;
use covenant_ledger::simulated::{Checkpoint, SimulatedLedger, StoredRecord};
use covenant_rules::coordinator::SessionId;
use covenant_rules::participant::{Branch, Effect, Event, Recovered};
use covenant_rules::{
    Decision, Hello, Lineage, Lsn, Operator, Participant, ToCoordinator, ToParticipant, Xid,
};

use crate::cluster::{Cluster, Task};
use crate::disk::Disk;
use crate::matrix::Message;
use crate::network::Up;
use crate::node::{Clock, Micros, Node, name_of};
use crate::seen::Seen;

/// A call of the resource.
#[derive(Clone, Debug)]
pub(crate) enum Call {
    Prepare(Branch),
    Commit(Xid),
    Abort(Xid),
    Resolve(Xid, Decision, Operator),
    Forget(Xid),
    ForgetByHand(Xid, Operator),
}

/// A running participant.
pub(crate) struct Process {
    pub(crate) id: u64,
    /// The machine, once this start is durable.
    pub(crate) machine: Option<Participant>,
    pub(crate) ledger: SimulatedLedger,
    pub(crate) lineage: Lineage,
    pub(crate) recovered: Option<(Recovered, Lsn)>,
    pub(crate) started: Micros,
    pub(crate) session: Option<SessionId>,
    pub(crate) connect_attempts: u32,
    outgoing: Vec<ToCoordinator>,
    /// Completions and the record that each waits for.
    pub(crate) waiting: Vec<(Lsn, Event)>,
    pub(crate) tick_at: Option<Micros>,
    pub(crate) checkpoint: Option<Checkpoint>,
    pub(crate) called: bool,
}

/// A participant: its disk, and its process if one runs.
#[derive(Default)]
pub(crate) struct ParticipantNode {
    pub(crate) process: Option<Process>,
    pub(crate) disk: Disk<StoredRecord>,
    pub(crate) checkpoint: Checkpoint,
    pub(crate) clock: Clock,
    pub(crate) fail_force: bool,
    pub(crate) slow_force_us: Micros,
    /// The messages received, kept so that faults can repeat them.
    pub(crate) received: Vec<ToParticipant>,
    /// The last HELLO, kept so that scripts can repeat it.
    pub(crate) hello: Option<Hello>,
}

impl Cluster {
    /// Starts a participant process on what its disk holds.
    pub(crate) fn start_participant(&mut self, who: usize) {
        let node = Node::Participant(who);
        self.open_log(node);
        if self.reach(node, CrashPoint::PStartSynced) {
            return;
        }
        trace!(self, node, "replays its log");
        if self.reach(node, CrashPoint::PReplayMid) {
            return;
        }
        let (new_lineage, bits) = (Lineage(0xA000 + u128::from(self.identity())), self.rng.u64(..));
        let own = &self.participants[who];
        let replayed =
            SimulatedLedger::replay(&own.checkpoint, &own.disk.records, self.setup.floor_tombstones);
        let mut ledger = replayed.expect("a participant's log replays");
        if self.participants[who].checkpoint.lsn > 0 {
            self.sometimes.happened("a checkpoint that a later start read");
        }
        self.see(&Seen::Replayed(who, &ledger));
        let at = self.participants[who].clock.wall_ms(self.now);
        let (recovered, mut start) = ledger.start(new_lineage, bits, at).expect("it starts");
        // A crash during the first start may have lost some accounts.
        start = self.open_accounts(&mut ledger, at).unwrap_or(start);
        let id = self.process();
        let lineage = recovered.identity.lineage;
        let counter = recovered.identity.incarnation.counter;
        self.participants[who].process = Some(Process {
            id,
            machine: None,
            ledger,
            lineage,
            recovered: Some((recovered, start)),
            started: self.now,
            session: None,
            connect_attempts: 0,
            outgoing: Vec::new(),
            waiting: Vec::new(),
            tick_at: None,
            checkpoint: None,
            called: false,
        });
        trace!(self, node, "starts as {counter}");
        self.write_appended(who);
        self.force_if_wanted(node);
    }

    pub(crate) fn participant_step(&mut self, who: usize, event: Event) {
        let (now, clock) = (self.now, self.participants[who].clock);
        let Some(process) = &mut self.participants[who].process else {
            return;
        };
        let (id, local) = (process.id, clock.elapsed_ms(process.started, now));
        let Some(machine) = &mut process.machine else {
            return;
        };
        for effect in machine.step(local, event) {
            self.participant_effect(who, effect);
            if !self.lives(Node::Participant(who), id) {
                return;
            }
        }
        self.participant_stepped(who);
    }

    /// Ends a round: sends one frame, starts a force if needed, and sets the next timer.
    pub(crate) fn participant_stepped(&mut self, who: usize) {
        let Some(process) = &mut self.participants[who].process else {
            return;
        };
        if std::mem::take(&mut process.called)
            && let Some(process) = self.participants[who].process.take()
        {
            let (lineage, ledger) = (process.lineage, &process.ledger);
            self.see(&Seen::Stepped(lineage, ledger));
            self.participants[who].process = Some(process);
        }
        self.flush_up(who);
        self.force_if_wanted(Node::Participant(who));
        self.arm_tick(Node::Participant(who));
    }

    fn flush_up(&mut self, who: usize) {
        let Some(process) = &mut self.participants[who].process else {
            return;
        };
        let messages = std::mem::take(&mut process.outgoing);
        if let Some(session) = process.session.filter(|_| !messages.is_empty()) {
            self.send_up(session, Up::Frame(messages));
        }
    }

    fn participant_effect(&mut self, who: usize, effect: Effect) {
        let node = Node::Participant(who);
        match effect {
            Effect::Hello(mut hello) => {
                // The fifth participant stands for one without support.
                hello.supports_presumed_commit = who != 4;
                self.send_hello(who, hello);
            }
            Effect::Send(message) => self.participant_says(who, message),
            Effect::Prepare(branch) => self.resource_call(who, Call::Prepare(branch)),
            Effect::Commit(xid) => self.resource_call(who, Call::Commit(xid)),
            Effect::Abort(xid) => self.resource_call(who, Call::Abort(xid)),
            Effect::Resolve { xid, what, by } => self.resource_call(who, Call::Resolve(xid, what, by)),
            Effect::Forget(xid) => self.resource_call(who, Call::Forget(xid)),
            Effect::ForgetByHand(xid, by) => self.resource_call(who, Call::ForgetByHand(xid, by)),
            Effect::Floor { lineage, floor } => {
                let Some(process) = &mut self.participants[who].process else {
                    return;
                };
                let raised = process.ledger.raise_floor(lineage, floor);
                assert!(raised.is_ok(), "a floor follows from everything: {raised:?}");
                self.write_appended(who);
            }
            Effect::Answer { result, .. } => {
                trace!(self, node, "tells the operator {result:?}");
            }
            Effect::Alarm(alarm) => {
                self.sometimes.alarm(alarm.code.as_str());
                trace!(self, node, "ALARM {}", alarm.code.as_str());
            }
        }
    }

    fn participant_says(&mut self, who: usize, message: ToCoordinator) {
        let node = Node::Participant(who);
        trace!(self, node, "-> c   {}", self.history.up(&message));
        let Some(lineage) = self.lineage_of(who) else {
            return;
        };
        self.see(&Seen::Said(who, lineage, &message));
        if let Some(session) = self.session_of(who) {
            self.stop(session, Message::to_coordinator(&message));
        }
        let point = match &message {
            ToCoordinator::Vote(..) => Some(CrashPoint::PVoteSent),
            ToCoordinator::Ack(_) => Some(CrashPoint::PAckSent),
            _ => None,
        };
        if let Some(process) = &mut self.participants[who].process {
            process.outgoing.push(message);
        }
        if let Some(point) = point.filter(|point| self.armed_at(node, *point).is_some()) {
            self.flush_up(who);
            self.reach(node, point);
        }
    }

    /// Creates the machine and dials, once this start and everything that it replayed are durable.
    pub(crate) fn participant_started(&mut self, who: usize, recovered: Recovered) {
        let lineage = recovered.identity.lineage;
        self.see(&Seen::Joined(who, lineage));
        let machine = Participant::recover(self.setup.limits.clone(), name_of(who), recovered);
        if let Some(process) = &mut self.participants[who].process {
            process.machine = Some(machine);
        }
        self.connect(who);
    }

    /// An operator decides a prepared branch by hand (P14).
    pub fn resolve(&mut self, who: usize, xid: Xid, what: Decision) {
        let Some(lineage) = self.lineage_of(who) else {
            return;
        };
        trace!(
            self,
            Node::Participant(who),
            "an operator decides {} of {}",
            crate::show::decision(what),
            self.history.shown(xid)
        );
        self.see(&Seen::ByHand(lineage, xid));
        let by = crate::operators::operator();
        let request = self.identity();
        self.participant_step(
            who,
            Event::Resolve {
                request,
                xid,
                what,
                by,
            },
        );
    }

    /// Builds a checkpoint by replaying the durable records. It is installed after a delay.
    pub(crate) fn checkpoint_participant(&mut self, who: usize) {
        let node = Node::Participant(who);
        let own = &self.participants[who];
        let durable =
            SimulatedLedger::replay(&own.checkpoint, own.disk.durable(), self.setup.floor_tombstones);
        let folded = durable.expect("the log replays").checkpoint(&own.checkpoint);
        let Some(process) = &mut self.participants[who].process else {
            return;
        };
        if process.machine.is_none() || process.checkpoint.is_some() {
            return;
        }
        process.checkpoint = Some(folded);
        trace!(self, node, "begins a checkpoint");
        if self.reach(node, CrashPoint::PCheckpointMid) {
            return;
        }
        self.timer(node, 3_000, Task::CheckpointDone);
    }

    pub(crate) fn participant_checkpointed(&mut self, who: usize) {
        let own = &mut self.participants[who];
        let Some(checkpoint) = own.process.as_mut().and_then(|process| process.checkpoint.take()) else {
            return;
        };
        trace!(self, Node::Participant(who), "checkpoint at {}", checkpoint.lsn);
        own.disk.checkpointed(checkpoint.lsn);
        own.checkpoint = checkpoint;
    }

    pub(crate) fn session_of(&self, who: usize) -> Option<SessionId> {
        self.participants[who].process.as_ref()?.session
    }

    /// The lineage of a participant's log, if its process runs.
    pub fn lineage_of(&self, who: usize) -> Option<Lineage> {
        Some(self.participants[who].process.as_ref()?.lineage)
    }

    /// A participant's machine, if its process runs and its start is durable.
    pub fn participant(&self, who: usize) -> Option<&Participant> {
        self.participants[who].process.as_ref()?.machine.as_ref()
    }

    /// The branches in doubt at a participant that runs.
    pub fn in_doubt(&self, who: usize) -> Vec<Xid> {
        let doubts = self.participant(who).into_iter().flat_map(Participant::in_doubt);
        doubts.map(|doubt| doubt.xid).collect()
    }

    /// A participant's ledger, if its process runs.
    pub fn ledger(&self, who: usize) -> Option<&SimulatedLedger> {
        Some(&self.participants[who].process.as_ref()?.ledger)
    }

    /// Whether no call of the resource is under way at a participant.
    pub fn is_idle(&self, who: usize) -> bool {
        let process = self.participants[who].process.as_ref();
        process.is_some_and(|process| process.waiting.is_empty() && process.machine.is_some())
    }
}
