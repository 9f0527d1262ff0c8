//! Kills and restarts nodes, and applies each kind of death to their disks.

use covenant_fault::CrashPoint;
use covenant_ledger::simulated::Shown;
use covenant_rules::{Lineage, Lsn};

use crate::cluster::{Armed, Cluster, Happening};
use crate::node::Node;
use crate::seen::Seen;
use crate::setup::Death;

impl Cluster {
    /// Kills the node's process, if it runs. The node is not restarted automatically.
    pub fn kill(&mut self, node: Node, death: Death) {
        if self.running(node).is_some() {
            self.die(node, death);
        }
    }

    /// Like `kill`, but also works on a process that is still starting.
    pub(crate) fn die(&mut self, node: Node, death: Death) {
        let process = self.running(node);
        trace!(self, node, "dies: {death:?}");
        match node {
            Node::Coordinator => self.coordinator.process = None,
            Node::Participant(who) => self.participants[who].process = None,
        }
        self.see(&Seen::Died(node));
        let (keep, power) = match death {
            Death::Process => (usize::MAX, false),
            Death::ProcessTorn(keep) => (keep, false),
            Death::Power => (0, true),
            Death::PowerTorn(keep) => (keep, true),
        };
        self.take_back(node, keep, power);
        let Some(process) = process else {
            return;
        };
        self.drop_ends(node, process);
        if node == Node::Coordinator {
            self.break_calls();
        }
    }

    /// Drops all but `keep` unforced records. After a power loss the kept ones are durable.
    pub(crate) fn take_back(&mut self, node: Node, keep: usize, power: bool) {
        match node {
            Node::Coordinator => {
                let disk = &mut self.coordinator.disk;
                let before = disk.forced;
                let lost = disk.crash(keep, power);
                for record in lost.iter().rev() {
                    trace!(self, node, "loses {}", self.history.record(record));
                    // A record that was forced before it was lost does not count as half-written.
                    if !self.history.was_durable(record) {
                        self.sometimes.lost(record);
                    }
                    self.see(&Seen::Lost(record));
                }
                self.sometimes.found(before, &self.coordinator.disk);
                self.show_durable(node, before);
            }
            Node::Participant(who) => {
                let lineage = self.disk_lineage(who);
                let disk = &mut self.participants[who].disk;
                let before = disk.forced;
                let lost = disk.crash(keep, power);
                for record in lost.iter().rev() {
                    trace!(self, node, "loses {}", self.history.stored(record));
                    if let Some(lineage) = lineage {
                        self.see(&Seen::Unwrote(lineage, record.shown()));
                    }
                }
                self.show_durable(node, before);
            }
        }
    }

    /// Tells the checkers about records after `before` that became durable without an ordinary force.
    pub(crate) fn show_durable(&mut self, node: Node, before: Lsn) {
        match node {
            Node::Coordinator => {
                for lsn in before + 1..=self.coordinator.disk.forced {
                    if let Some(record) = self.coordinator.disk.get(lsn).cloned() {
                        self.see(&Seen::Forced(&record));
                    }
                }
            }
            Node::Participant(who) => {
                let Some(lineage) = self.disk_lineage(who) else {
                    return;
                };
                for lsn in before + 1..=self.participants[who].disk.forced {
                    if let Some(record) = self.participants[who].disk.get(lsn).cloned() {
                        self.see(&Seen::WroteDurably(lineage, record.shown()));
                    }
                }
            }
        }
    }

    /// The lineage of the log on a participant's disk.
    pub(crate) fn disk_lineage(&self, who: usize) -> Option<Lineage> {
        let own = &self.participants[who];
        own.checkpoint
            .records()
            .chain(&own.disk.records)
            .find_map(|record| match record.shown() {
                Shown::Lineage(lineage) => Some(lineage),
                _ => None,
            })
    }

    /// Cuts a node's power, even if its process is already dead. At most `keep` unforced records survive.
    pub fn lose_power(&mut self, node: Node, keep: usize) {
        if self.running(node).is_some() {
            return self.kill(node, Death::PowerTorn(keep));
        }
        trace!(self, node, "loses what was not forced");
        self.take_back(node, keep, true);
    }

    /// Removes the last `records` forced records from a participant's disk, as if an older copy were restored.
    pub fn lose_tail(&mut self, who: usize, records: Lsn) {
        let node = Node::Participant(who);
        self.kill(node, Death::Process);
        self.see(&Seen::Fault);
        trace!(self, node, "its disk is replaced by an older copy");
        let disk = &mut self.participants[who].disk;
        disk.forced = disk.forced.saturating_sub(records).max(disk.base);
        self.take_back(node, 0, true);
    }

    /// Opens the log at a start. With `sync_at_start`, records left in the page cache become durable before the replay.
    pub(crate) fn open_log(&mut self, node: Node) {
        trace!(self, node, "opens its log");
        if !self.setup.sync_at_start {
            return;
        }
        match node {
            Node::Coordinator => {
                for record in self.coordinator.disk.unforced() {
                    trace!(self, node, "syncs {}", self.history.record(record));
                }
            }
            Node::Participant(who) => {
                for record in self.participants[who].disk.unforced() {
                    trace!(self, node, "syncs {}", self.history.stored(record));
                }
            }
        }
        self.sync(node);
    }

    /// Makes all records on a node's disk durable.
    pub(crate) fn sync(&mut self, node: Node) {
        let before = match node {
            Node::Coordinator => self.coordinator.disk.sync(),
            Node::Participant(who) => self.participants[who].disk.sync(),
        };
        self.show_durable(node, before);
    }

    /// Starts a node that does not run.
    pub fn restart(&mut self, node: Node) {
        if self.running(node).is_some() {
            return;
        }
        match node {
            Node::Coordinator => self.start_coordinator(),
            Node::Participant(who) => self.start_participant(who),
        }
    }

    /// A force failed: its result is unknown, the process ends at once, and the next start decides.
    pub(crate) fn force_failed(&mut self, node: Node) {
        trace!(self, node, "a force fails");
        self.see(&Seen::ForceFailed(node));
        let keep = self.rng.usize(0..4);
        self.kill(node, Death::PowerTorn(keep));
        let down = self.between((1_000, 1_000_000));
        self.after(down, Happening::Restart(node));
    }

    /// Arms a crash point: the node dies by `death` when it next reaches `point`.
    pub fn crash_at(&mut self, node: Node, point: CrashPoint, death: Death) {
        self.armed.push(Armed {
            point,
            node,
            death,
            down_us: None,
        });
    }

    /// The crash point that was reached last, and where.
    pub fn crashed_at(&self) -> Option<(CrashPoint, Node)> {
        self.crashed_at
    }
}
