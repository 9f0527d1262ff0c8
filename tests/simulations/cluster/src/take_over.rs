//! Lets a standby take the log while its old owner lives on (section 14).
//!
//! The forced records of the coordinator's disk stand for etcd. The old owner keeps its machine, sessions and callers. It may be
//! paused with a stopped clock, and no lease ends it in time. All that it sends and answers goes to the ordinary checkers.

use std::collections::BTreeMap;
use std::mem::{replace, take};

use covenant_rules::Lsn;

use crate::cluster::{Cluster, Happening, Response, Task};
use crate::coordinator::CoordinatorNode;
use crate::network::Up;
use crate::node::Node::Coordinator;
use crate::seen::Seen;
use crate::{Ask, Fault};

/// A rule of section 14 that is left out, to show that the checkers notice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Planted {
    /// H1: a write compares neither owner nor head. Either one would stop it once the successor serves.
    WriteWithoutComparing,
    /// H3: the successor goes on from the end of its lagging replica.
    TakeWhileBehind,
    /// H6: a deposed owner answers calls and admits participants without checking that it still owns the log.
    AnswerBeforeRead,
}

#[derive(Default)]
pub(crate) struct TakeOvers {
    pub(crate) planted: Option<Planted>,
    /// Whether the owner's next write starts a takeover.
    pub(crate) is_armed: bool,
    /// The old owner's process, while etcd still names it.
    owner: Option<u64>,
    /// The old owners by process id, and the happenings queued for the paused ones.
    deposed: BTreeMap<u64, CoordinatorNode>,
    held: BTreeMap<u64, Vec<Happening>>,
}

/// A step in the takeover from one old owner.
pub(crate) enum Step {
    /// A copy of its write of the records after the first LSN, up to the second, reaches etcd.
    Write(Lsn, Lsn),
    /// The old owner learns that its write up to this LSN was committed.
    Written(Lsn),
    /// A standby whose replica ends here tries to take the log.
    Take(Lsn),
    Wake,
    End,
}

impl Cluster {
    pub(crate) fn begin_take_over(&mut self) {
        let Some(mut process) = self.coordinator.process.take() else {
            return;
        };
        let (id, pause) = (process.id, self.rng.u64(0..3_000_000).saturating_sub(1_000_000));
        trace!(self, Coordinator, "will be deposed; pauses for {pause} us");
        self.see(&Seen::Deposed);
        process.started += pause;
        let node = CoordinatorNode {
            process: Some(process),
            disk: self.coordinator.disk.clone(),
            clock: self.coordinator.clock,
            ..Default::default()
        };
        let replica = node.disk.forced.saturating_sub(self.rng.u64(0..8));
        self.soon(id, Step::Take(replica.max(node.disk.base)));
        self.take_overs.owner = Some(id);
        self.take_overs.deposed.insert(id, node);
        self.take_overs.held.insert(id, Vec::new());
        self.after(pause, Happening::TakeOver(id, Step::Wake));
        let end = pause + self.rng.u64(0..3_000_000);
        self.after(end, Happening::TakeOver(id, Step::End));
        // Participants leave the old owner one by one, so for a while each coordinator has some.
        for who in 0..self.participants() {
            let (after, loses, half_open) = (self.rng.u64(0..=end), (false, false), true);
            self.after(
                after,
                Happening::Fault(Fault::Cut {
                    who,
                    loses,
                    half_open,
                }),
            );
        }
    }

    fn soon(&mut self, id: u64, step: Step) {
        let longest = if self.rng.bool() { 10_000 } else { 500_000 };
        let delay = self.rng.u64(0..longest);
        self.after(delay, Happening::TakeOver(id, step));
    }

    /// Takes the log, as every start does. The old owner's uncommitted records are lost.
    pub(crate) fn take_log(&mut self) {
        if self.take_overs.owner.take().is_some() {
            self.sometimes.happened("a take-over");
            self.take_back(Coordinator, 0, true);
            self.break_calls();
            self.coordinator.clock.wall_error_ms += self.rng.i64(-2_000..2_000);
        }
    }

    /// Gives a happening to the old owner that it reaches, or else to the ordinary nodes.
    pub(crate) fn route(&mut self, happening: Happening) {
        let is_write = matches!(happening, Happening::Process(Coordinator, _, Task::ForceDone));
        if is_write && take(&mut self.take_overs.is_armed) && !self.healed {
            self.begin_take_over();
        }
        let deposed = &self.take_overs.deposed;
        let id = match &happening {
            _ if deposed.is_empty() => None,
            Happening::Process(_, id, _) | Happening::TakeOver(id, Step::Written(_)) => Some(*id),
            Happening::Asks(..) | Happening::Up(_, Up::Hello(_)) => self
                .rng
                .choice(deposed.keys().copied())
                .filter(|_| self.rng.u8(..) < 80),
            Happening::Up(session, _) => self.links.get(session).and_then(|link| Some(link.coordinator?.0)),
            _ => None,
        };
        match id.and_then(|id| Some((id, &deposed.get(&id)?.disk))) {
            Some((id, disk)) if is_write => {
                let (from, to) = (disk.forced, disk.forcing.expect("a force is under way"));
                (0..2).for_each(|_| self.soon(id, Step::Write(from, to)));
            }
            Some((id, _)) => self.reach_deposed(id, happening),
            None => self.take(happening),
        }
    }

    fn reach_deposed(&mut self, id: u64, happening: Happening) {
        let all = &mut self.take_overs;
        if let Some(held) = all.held.get_mut(&id) {
            return held.push(happening);
        }
        let refuses = all.owner != Some(id) && all.planted != Some(Planted::AnswerBeforeRead); // H6
        match happening {
            Happening::Up(session, Up::Hello(_)) if refuses => self.end_session(session, 0),
            Happening::Asks(request, ask) if refuses && !matches!(ask, Ask::Execute(_)) => {
                self.answer_arrives(request, Response::Broken);
            }
            happening => {
                // The old owner replaces the coordinator for one happening, so that it runs the same code.
                let node = all.deposed.remove(&id).expect("it lives");
                let (successor, armed) = (replace(&mut self.coordinator, node), take(&mut self.armed));
                self.history.deposed = self.coordinator().map(|machine| machine.incarnation());
                self.trace.prefix = "(old owner) ";
                self.take(happening);
                (self.history.deposed, self.trace.prefix, self.armed) = (None, "", armed);
                let node = replace(&mut self.coordinator, successor);
                self.take_overs.deposed.insert(id, node);
            }
        }
    }

    pub(crate) fn take_over_step(&mut self, id: u64, step: Step) {
        let (owns, head) = (self.take_overs.owner == Some(id), self.coordinator.disk.forced);
        let planted = self.take_overs.planted;
        match step {
            // H1. Records that the old owner appended after the fault began never reach etcd in time.
            Step::Write(from, to) if owns && to <= self.coordinator.disk.appended() => {
                if head == from {
                    trace!(
                        self,
                        Coordinator, "etcd commits the old owner's records up to {to}"
                    );
                    self.coordinator.disk.forced = to;
                    self.show_durable(Coordinator, from);
                    self.sometimes.happened("a late write was committed");
                }
                if self.coordinator.disk.forced == to && self.rng.bool() {
                    self.soon(id, Step::Written(to));
                }
            }
            Step::Write(from, to) if !owns && planted == Some(Planted::WriteWithoutComparing) => {
                let node = self.take_overs.deposed.get(&id);
                let records: Vec<_> = (from + 1..=to)
                    .filter_map(|lsn| node?.disk.get(lsn).cloned())
                    .collect();
                records.iter().for_each(|record| self.see(&Seen::Forced(record)));
                self.soon(id, Step::Written(to));
            }
            Step::Write(..) if !owns => self.sometimes.happened("a late write was refused"),
            Step::Written(to) if self.lives(Coordinator, id) && self.coordinator.disk.forcing == Some(to) => {
                self.coordinator_forced();
            }
            // A takeover succeeds only at the head of the log (H3).
            Step::Take(end) if owns && (end == head || planted == Some(Planted::TakeWhileBehind)) => {
                self.coordinator.disk.forced = end;
                self.restart(Coordinator);
            }
            Step::Take(_) if owns => {
                self.sometimes.happened("a standby had to catch up");
                self.soon(id, Step::Take(head));
            }
            Step::Wake => {
                for happening in self.take_overs.held.remove(&id).unwrap_or_default() {
                    self.reach_deposed(id, happening);
                }
                for caller in 0..self.callers.len() {
                    self.ask(self.callers[caller].transaction.get());
                }
            }
            Step::End => {
                self.take_overs.deposed.remove(&id);
                self.drop_ends(Coordinator, id);
                self.break_calls();
            }
            Step::Write(..) | Step::Written(_) | Step::Take(_) => {}
        }
    }
}
