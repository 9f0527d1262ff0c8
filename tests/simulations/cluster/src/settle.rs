//! Ends a run: stops the faults, restarts every node, waits until nothing is under way, and checks.

use covenant_rules::coordinator::State;
use covenant_rules::{Presumption, TransactionId, Wait};

use crate::cluster::{Cluster, Happening};
use crate::node::Node;
use crate::requests::{Does, Transaction};

/// The time that a healed cluster gets to become idle: several rounds of the slowest retry and the longest deadline.
const QUIET_MS: u64 = 240_000;
/// The interval between checks for idleness.
const LOOK_MS: u64 = 500;

impl Cluster {
    /// Builds a transaction for a script, created now by an exact clock.
    ///
    /// # Panics
    /// If `id` is not a valid transaction id.
    pub fn transaction(&self, id: &str, branches: &[(usize, Does)]) -> Transaction {
        Transaction {
            transaction_id: TransactionId::new(id).expect("a valid id"),
            created: crate::node::Clock::EXACT.wall_ms(self.now),
            branches: branches.to_vec(),
            timeout_ms: self.setup.limits.default_deadline_ms,
            wait: Wait::Decided,
            presumption: Presumption::Abort,
        }
    }

    /// Runs until an armed crash point is reached, for at most `limit_ms`. Returns whether one was.
    pub fn run_until_crashed(&mut self, limit_ms: u64) -> bool {
        self.crashed_at = None;
        self.run_until(limit_ms, |cluster| cluster.crashed_at.is_some())
    }

    /// Whether every participant has joined a serving coordinator.
    pub fn all_joined(&self) -> bool {
        let Some(machine) = self.coordinator() else {
            return false;
        };
        let joined = machine
            .participants_after(None)
            .filter(|one| one.session.is_some())
            .count();
        machine.is_serving() && joined == self.participants.len()
    }

    /// How many participants there are.
    pub fn participants(&self) -> usize {
        self.participants.len()
    }

    /// Ends all faults, restarts every node, runs until the cluster is idle or time runs out, and checks it. Returns
    /// whether it became idle and every invariant holds.
    pub fn settle(&mut self) -> bool {
        self.heal();
        let end = self.now + QUIET_MS * 1_000;
        while self.now < end && self.violation.is_none() {
            if self.unrest().is_none() {
                break;
            }
            self.run_for(LOOK_MS);
            self.operators_forget();
            self.operators_end_orphans();
            // A branch that prepared while SUSPECT was being cleared appears only now.
            if self.history.cleared_start.is_some() {
                self.resolve_damage();
            }
        }
        self.check(|check, cluster| check.quiet(cluster));
        self.violation.is_none()
    }

    fn heal(&mut self) {
        self.healed = true;
        self.armed.clear();
        self.coordinator.fail_force = false;
        for who in 0..self.participants.len() {
            self.participants[who].fail_force = false;
            self.rejoin(who, true);
            self.rejoin(who, false);
        }
        if self.history.unnoted_loss.is_some() || self.history.suspect {
            self.restart_all();
            // An operator inspects all participants before clearing SUSPECT.
            let all_back =
                |cluster: &Self| (0..cluster.participants()).all(|who| cluster.participant(who).is_some());
            self.run_until(QUIET_MS, |cluster| {
                cluster.history.unnoted_loss.is_none() && all_back(cluster)
            });
        }
        self.resolve_damage();
        self.restart_all();
        for number in 0..self.callers.len() {
            let pause = self.between((0, 2_000_000));
            self.after(pause, Happening::CallerActs(number));
        }
    }

    fn restart_all(&mut self) {
        self.restart(Node::Coordinator);
        for who in 0..self.participants.len() {
            self.restart(Node::Participant(who));
        }
    }

    /// Describes why a healed cluster is not idle yet, or returns `None`. Beyond the liveness checks, idle means that
    /// every node has joined, waits for nothing and has forced its log.
    pub fn unrest(&self) -> Option<String> {
        let Some(machine) = self.coordinator() else {
            return Some("the coordinator does not run".to_owned());
        };
        let mut undecided = machine
            .running_after(None)
            .filter(|view| view.state != Some(State::Committed));
        if !self.all_joined() {
            return Some("not every participant has joined a serving coordinator".to_owned());
        }
        if let Some(view) = undecided.next() {
            return Some(format!("{} is {:?}", view.transaction_id, view.state));
        }
        let durable = machine.durable_state();
        let open = durable.open.iter().map(|(xid, _)| xid);
        let mut open = durable.heuristics.keys().map(|(xid, _)| *xid).chain(open);
        if let Some(xid) = open.next() {
            return Some(format!("{} is not finished", self.history.shown(xid)));
        }
        let mut lists = durable.collecting.values();
        if let Some(list) = lists.find(|list| self.history.can_settle(list)) {
            return Some(format!(
                "the abort of {} is not settled",
                self.history.shown(list.xid)
            ));
        }
        let asks = self.callers.iter().find(|caller| !caller.heard_healed);
        if let Some(caller) = asks {
            let id = &caller.transaction.transaction_id;
            return Some(format!("the caller of {id} has heard nothing"));
        }
        if !self.calls.is_empty() {
            return Some(format!("{} calls have no answer", self.calls.len()));
        }
        if self.coordinator.disk.forced != self.coordinator.disk.appended() {
            return Some("the coordinator's log is not forced".to_owned());
        }
        (0..self.participants.len()).find_map(|who| {
            let unrest = self.unrest_of(who)?;
            Some(format!("{}: {unrest}", Node::Participant(who)))
        })
    }

    fn unrest_of(&self, who: usize) -> Option<&'static str> {
        let Some(machine) = self.participant(who) else {
            return Some("it does not run");
        };
        if machine.in_doubt().next().is_some() {
            return Some("a branch is in doubt");
        }
        // The report may still be in transit. A report about a lost coordinator log is repeated for ever.
        let present = self.history.lineage();
        let mut open = machine.open_branches(None).filter_map(|(_, open)| open);
        if open.any(|open| Some(open.xid.lineage) == present) {
            return Some("a branch that was decided by hand is not forgotten");
        }
        // A waiting PREPARE ends with its ABORT, which may be in transit, or with its session (P3).
        if machine.waiting() > 0 {
            return Some("a PREPARE waits");
        }
        if !self.is_idle(who) {
            return Some("its resource is at work");
        }
        let disk = &self.participants[who].disk;
        (disk.forced != disk.appended()).then_some("its log is not forced")
    }
}
