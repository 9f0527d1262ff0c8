//! Lists the faults that can be injected, and carries them out.

use covenant_fault::CrashPoint;
use covenant_ledger::simulated::Shown;
use covenant_rules::{Decision, Lineage, Lsn, Record, ToCoordinator, ToParticipant, Xid};

use crate::cluster::{Armed, Cluster, Happening};
use crate::node::{Micros, Node};
use crate::seen::Seen;
use crate::setup::Death;

/// A fault to inject. The first `usize` is usually a participant; a second one picks a message, attempt or record.
#[derive(Clone, Debug)]
pub enum Fault {
    /// A node dies, and restarts after this time.
    Crash(Node, Death, Micros),
    /// Like `Crash`, when the node next reaches this crash point.
    CrashAt(CrashPoint, Node, Death, Micros),
    /// A node, running or not, loses power: how many unforced records survive, and how long it stays down.
    PowerLoss(Node, usize, Micros),
    /// A connection breaks.
    Cut {
        /// The participant.
        who: usize,
        /// Whether messages in transit are lost, to and from the coordinator.
        loses: (bool, bool),
        /// Whether the coordinator notices only by its keep-alive.
        half_open: bool,
    },
    /// Messages in one direction are held back for a time.
    Partition {
        /// The participant.
        who: usize,
        /// Whether the blocked direction is towards the coordinator.
        towards_coordinator: bool,
        /// The duration.
        for_us: Micros,
    },
    /// The end of a partition.
    Rejoin(usize, bool),
    /// A participant's session fails its keep-alive, if the participant is still partitioned.
    KeepAlive(usize),
    /// The next force of this node fails.
    FailForce(Node),
    /// The next force of this node takes this much longer.
    SlowForce(Node, Micros),
    /// The wall clock of a node jumps by this many milliseconds.
    ClockJump(Node, i64),
    /// A participant receives an earlier message again.
    Again(usize, usize),
    /// A participant inquires about an arbitrary attempt, of this coordinator log or another.
    Asks(usize, usize),
    /// An operator decides a branch in doubt.
    ByHand(usize, usize, Decision),
    /// A node begins a checkpoint.
    Checkpoint(Node),
    /// A participant's disk is replaced by an empty one.
    NewDisk(usize),
    /// The coordinator's disk is replaced by an empty one.
    WipeCoordinator,
    /// The coordinator's log loses forced records from its end.
    LoseTail {
        /// The number of records lost.
        records: Lsn,
        /// Whether the data directory records how far the log was forced.
        noted: bool,
    },
    /// A decision record of the coordinator no longer decodes.
    Damage {
        /// Picks the record.
        which: usize,
        /// Whether its envelope is damaged too, which hides its attempt.
        hidden: bool,
    },
    /// An operator decides the attempts whose records are damaged or lost. Otherwise that happens after all faults have
    /// ended.
    Resolve,
    /// A COMMITTED, ABORTED or FORGOTTEN record of a participant no longer decodes, but its envelope is intact.
    DamageBranch(usize, usize),
    /// A standby takes the log, and the coordinator lives on for a while.
    TakeOver,
    /// Like `TakeOver`, during the coordinator's next write.
    TakeOverAtWrite,
}

impl Cluster {
    /// Injects a fault now. Does nothing once `settle` has ended the faults.
    pub fn fault(&mut self, fault: Fault) {
        if self.healed {
            return;
        }
        match fault {
            Fault::Crash(node, death, down_us) => {
                self.kill(node, death);
                self.after(down_us, Happening::Restart(node));
            }
            Fault::CrashAt(point, node, death, down_us) => self.armed.push(Armed {
                point,
                node,
                death,
                down_us: Some(down_us),
            }),
            Fault::PowerLoss(node, keep, down_us) => {
                self.lose_power(node, keep);
                self.after(down_us, Happening::Restart(node));
            }
            Fault::Cut {
                who,
                loses,
                half_open,
            } => {
                self.see(&Seen::Fault);
                self.cut(who, loses.0, loses.1, half_open);
            }
            Fault::Partition {
                who,
                towards_coordinator,
                for_us,
            } => {
                self.see(&Seen::Fault);
                self.partition(who, towards_coordinator);
                self.after(for_us, Happening::Fault(Fault::Rejoin(who, towards_coordinator)));
                let keep_alive = self.setup.timing.keep_alive_us;
                self.after(keep_alive, Happening::Fault(Fault::KeepAlive(who)));
            }
            Fault::Rejoin(who, towards_coordinator) => self.rejoin(who, towards_coordinator),
            Fault::KeepAlive(who) => self.keep_alive(who),
            Fault::FailForce(Node::Coordinator) => self.coordinator.fail_force = true,
            Fault::FailForce(Node::Participant(who)) => self.participants[who].fail_force = true,
            Fault::SlowForce(Node::Coordinator, us) => self.coordinator.slow_force_us = us,
            Fault::SlowForce(Node::Participant(who), us) => self.participants[who].slow_force_us = us,
            Fault::ClockJump(node, ms) => self.jump(node, ms),
            Fault::Again(who, which) => self.again(who, which),
            Fault::Asks(who, which) => self.asks(who, which),
            Fault::ByHand(who, which, what) => self.by_hand(who, which, what),
            Fault::Checkpoint(node) => self.checkpoint(node),
            Fault::NewDisk(who) => self.new_disk(who),
            Fault::WipeCoordinator => self.wipe_coordinator(),
            Fault::LoseTail { records, noted } => self.lose_coordinators_tail(records, noted),
            Fault::Damage { which, hidden } => self.corrupt_record(which, hidden),
            // There is nothing to clear before the loss is noted.
            Fault::Resolve if self.history.unnoted_loss.is_some() => {
                self.after(100_000, Happening::Fault(Fault::Resolve));
            }
            Fault::Resolve => self.resolve_damage(),
            Fault::DamageBranch(who, which) => self.corrupt_branch(who, which),
            Fault::TakeOver => self.begin_take_over(),
            Fault::TakeOverAtWrite => self.take_overs.is_armed = true,
        }
    }

    fn jump(&mut self, node: Node, ms: i64) {
        self.see(&Seen::Fault);
        trace!(self, node, "its wall clock jumps by {ms} ms");
        match node {
            Node::Coordinator => self.coordinator.clock.wall_error_ms += ms,
            Node::Participant(who) => self.participants[who].clock.wall_error_ms += ms,
        }
    }

    /// Delivers a late copy of an earlier message to a participant, in its current session.
    fn again(&mut self, who: usize, which: usize) {
        let received = &self.participants[who].received;
        let Some(message) = received.get(which % received.len().max(1)).cloned() else {
            return;
        };
        // Presumed commit relies on the order of a session: no PREPARE follows the acknowledged ABORT (section 8).
        if let ToParticipant::Prepare { xid, .. } = &message
            && xid.presumes_commit()
            && !self
                .lineage_of(who)
                .is_some_and(|own| self.history.commits(*xid, own))
        {
            return;
        }
        self.repeat(who, message);
    }

    /// Delivers a message to a participant as if the coordinator had just sent it.
    pub fn repeat(&mut self, who: usize, message: ToParticipant) {
        let Some(lineage) = self.lineage_of(who) else {
            return;
        };
        self.see(&Seen::Fault);
        trace!(
            self,
            Node::Participant(who),
            "gets besides: {}",
            self.history.down(&message)
        );
        self.see(&Seen::Received(lineage, &message));
        self.participant_step(
            who,
            covenant_rules::participant::Event::Frame {
                messages: vec![message],
                floor: None,
                position: 0,
            },
        );
    }

    /// Sends an unprompted inquiry from a participant, sometimes with an altered xid.
    fn asks(&mut self, who: usize, which: usize) {
        let resolved = &self.history.resolved;
        let minted: Vec<Xid> = if resolved.is_empty() {
            self.history.minted.keys().copied().collect()
        } else {
            resolved.keys().copied().collect()
        };
        let Some(mut xid) = minted.get(which % minted.len().max(1)).copied() else {
            return;
        };
        // A participant that acknowledged COMMIT or FORGET never asks again, and the outcome may have expired since.
        let own = self.lineage_of(who).and_then(|own| self.history.branch(xid, own));
        if own.is_some_and(|branch| branch.committed_durably || branch.forgotten_durably) {
            return;
        }
        // Under presumed commit, the same holds for one that has no branch, or has acknowledged ABORT.
        if xid.presumes_commit() && !own.is_some_and(|branch| branch.holds) {
            return;
        }
        match which / 64 % 8 {
            0 => xid.lineage = Lineage(0xF0),
            1 => xid.seq += 1_000,
            2 => xid.incarnation.bits ^= 1,
            3 => xid.incarnation.counter += 100,
            _ => {}
        }
        let Some(session) = self.session_of(who) else {
            return;
        };
        let inquiry = ToCoordinator::Inquire(xid);
        self.see(&Seen::Fault);
        trace!(
            self,
            Node::Participant(who),
            "asks: {}",
            self.history.up(&inquiry)
        );
        self.send_up(session, crate::network::Up::Frame(vec![inquiry]));
    }

    fn by_hand(&mut self, who: usize, which: usize, what: Decision) {
        let in_doubt = self.in_doubt(who);
        if let Some(xid) = in_doubt.get(which % in_doubt.len().max(1)) {
            self.resolve(who, *xid, what);
        }
    }

    /// Begins a checkpoint at a node.
    pub fn checkpoint(&mut self, node: Node) {
        match node {
            Node::Coordinator => self.checkpoint_coordinator(),
            Node::Participant(who) => self.checkpoint_participant(who),
        }
    }

    /// A participant comes back with an empty disk.
    pub fn new_disk(&mut self, who: usize) {
        let node = Node::Participant(who);
        self.kill(node, Death::Process);
        trace!(self, node, "its disk is lost; it gets an empty one");
        self.see(&Seen::DiskLost(node));
        self.participants[who].disk = crate::disk::Disk::default();
        self.participants[who].checkpoint = covenant_ledger::simulated::Checkpoint::default();
        self.participants[who].received.clear();
        self.after(5_000, Happening::Restart(node));
    }

    /// The coordinator comes back with an empty disk.
    pub fn wipe_coordinator(&mut self) {
        let node = Node::Coordinator;
        self.kill(node, Death::Process);
        trace!(self, node, "its disk is lost; it gets an empty one");
        self.see(&Seen::DiskLost(node));
        self.coordinator.disk = crate::disk::Disk::default();
        self.coordinator.checkpoint = crate::coordinator::Checkpoint::default();
        self.after(5_000, Happening::Restart(node));
    }

    /// Corrupts a durable decision record above the checkpoint, and restarts the coordinator.
    fn corrupt_record(&mut self, which: usize, hidden: bool) {
        let disk = &self.coordinator.disk;
        let decision = |at: &usize| matches!(disk.records[*at], Record::Commit(_) | Record::Abort(_));
        let decisions: Vec<usize> = (0..disk.durable().len()).filter(decision).collect();
        let Some(at) = decisions.get(which % decisions.len().max(1)).copied() else {
            return;
        };
        self.kill(Node::Coordinator, Death::Process);
        let record = self.coordinator.disk.records[at].clone();
        let Some(xid) = record.xid() else {
            return;
        };
        trace!(
            self,
            Node::Coordinator,
            "what was {} does not decode",
            self.history.record(&record)
        );
        self.see(&Seen::Damaged { xid, shows: !hidden });
        self.coordinator.disk.records[at] = Record::Quarantined(covenant_rules::Quarantined {
            xid: (!hidden).then_some(xid),
            transaction_id: record.transaction_id().cloned().filter(|_| !hidden),
            bytes: (*b"?").into(),
        });
        self.after(5_000, Happening::Restart(Node::Coordinator));
    }

    fn corrupt_branch(&mut self, who: usize, which: usize) {
        let disk = &self.participants[who].disk;
        let ends = |at: &usize| {
            let shown = disk.records[*at].shown();
            matches!(
                shown,
                Shown::Committed(..) | Shown::Aborted(_) | Shown::Forgotten(_)
            )
        };
        let all: Vec<usize> = (0..disk.durable().len()).filter(ends).collect();
        let Some(at) = all.get(which % all.len().max(1)).copied() else {
            return;
        };
        let node = Node::Participant(who);
        self.kill(node, Death::Process);
        self.see(&Seen::Fault);
        trace!(
            self,
            node, "one of its records does not decode, but for its envelope"
        );
        let damaged = self.participants[who].disk.records[at].damaged();
        self.participants[who].disk.records[at] = damaged;
        self.after(5_000, Happening::Restart(node));
    }
}
