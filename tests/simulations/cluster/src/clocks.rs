//! Runs the timers of both machines, and tells the coordinator its wall clock once a second.

use covenant_rules::coordinator::Event;

use crate::cluster::{Cluster, Task};
use crate::history::Moment;
use crate::node::{Micros, Node};

impl Cluster {
    /// The next deadline of the node's machine and the time its timer is set for, both in true time.
    fn deadline(&mut self, node: Node) -> Option<(Option<Micros>, &mut Option<Micros>)> {
        let (clock, started, due, armed) = match node {
            Node::Coordinator => {
                let process = self.coordinator.process.as_mut()?;
                let due = process.machine.next_deadline();
                (self.coordinator.clock, process.started, due, &mut process.tick_at)
            }
            Node::Participant(who) => {
                let own = &mut self.participants[who];
                let process = own.process.as_mut()?;
                let due = process.machine.as_ref()?.next_deadline();
                (own.clock, process.started, due, &mut process.tick_at)
            }
        };
        Some((due.map(|due| clock.at(started, due)), armed))
    }

    pub(crate) fn tick(&mut self, node: Node) {
        let Some((due, armed)) = self.deadline(node) else {
            return;
        };
        *armed = None;
        match node {
            _ if due.is_none_or(|due| due > self.now) => self.arm_tick(node),
            Node::Coordinator => drop(self.coordinator_step(Event::Tick)),
            Node::Participant(who) => self.participant_step(who, covenant_rules::participant::Event::Tick),
        }
    }

    pub(crate) fn arm_tick(&mut self, node: Node) {
        if let Some((Some(due), armed)) = self.deadline(node)
            && armed.is_none_or(|armed| due < armed)
        {
            *armed = Some(due);
            self.timer(node, due.saturating_sub(self.now), Task::Tick);
        }
    }

    pub(crate) fn clock_told(&mut self) {
        let (now, clock) = (self.now, self.coordinator.clock);
        let wall = clock.wall_ms(now);
        if let Some(process) = &mut self.coordinator.process {
            let local = clock.elapsed_ms(process.started, now);
            process.wall_offset = wall.cast_signed() - local.cast_signed();
            self.timer(Node::Coordinator, 1_000_000, Task::Clock);
        }
        self.coordinator_step(Event::Clock(wall));
    }

    /// Records the coordinator's clocks and load for the retention checker.
    pub(crate) fn note_moment(&mut self) {
        let (now, clock) = (self.now, self.coordinator.clock);
        if let Some(process) = &self.coordinator.process {
            let local = clock.elapsed_ms(process.started, now);
            self.history.moment = Moment {
                monotonic: process.started_wall + local,
                wall: process.wall_offset.saturating_add_unsigned(local).cast_unsigned(),
                under_way: process.machine.in_progress(),
            };
        }
    }
}
