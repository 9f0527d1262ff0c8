//! Shows the lock waits to operators, and says which of them wait for a branch in doubt.

use std::collections::BTreeMap;

use covenant_monitor::Report;
use covenant_proto::v1::{LockOwner, LockWait};
use covenant_rules::{Name, TransactionId};

use super::{Roster, State};
use crate::clock::unix_millis;

impl Roster<'_> {
    /// All lock waits, with their blockers in doubt marked.
    pub(crate) fn lock_waits(&self) -> Vec<LockWait> {
        let mut waits = Vec::from_iter(self.databases.waits.graph.waits(unix_millis()));
        for wait in &mut waits {
            for blocker in wait.blockers.iter_mut().filter(|one| one.prepared) {
                blocker.in_doubt = self.is_in_doubt(&wait.participant, blocker).unwrap_or(false);
            }
        }
        waits
    }

    pub(crate) fn measure_waits(&self, report: &mut Report) {
        let help = "Deadlocks across databases and participants that were broken, each by one victim.";
        report.counter("covenant_deadlocks", help, self.databases.waits.count);
        let reporters = self.databases.waits.graph.reporters();
        let mut counts = BTreeMap::from_iter(reporters.map(|one| (one.participant, (0.0, 0.0))));
        for wait in self.lock_waits() {
            let is_behind_doubt = wait.blockers.iter().any(|one| one.in_doubt);
            let (all, in_doubt) = counts.entry(wait.participant).or_default();
            (*all, *in_doubt) = (*all + 1.0, *in_doubt + f64::from(is_behind_doubt));
        }
        let help = "Statements and operations that are waiting for a lock.";
        let all = counts.iter().map(|(name, count)| (&**name, count.0));
        report.gauges("covenant_lock_waits", help, "participant", all);
        let help = "Statements and operations that are waiting for a lock of a branch in doubt.";
        let in_doubt = counts.iter().map(|(name, count)| (&**name, count.1));
        report.gauges("covenant_lock_waits_in_doubt", help, "participant", in_doubt);
    }

    fn is_in_doubt(&self, participant: &str, blocker: &LockOwner) -> Option<bool> {
        let (name, id) = (Name::new(participant).ok()?, &blocker.transaction_id);
        if let Some(report) = self.databases.agents.report(&name) {
            let mut own = report.branches.iter().filter(|one| one.transaction_id == *id);
            return Some(own.any(|one| matches!(one.state(), State::Undecided | State::Stuck)));
        }
        // A participant asks about an attempt, so the ids of its undecidable branches are not known here.
        let is_running = self.machine.find_view(&TransactionId::new(id).ok()?).is_some();
        Some(!is_running && self.machine.undecidable_after(&name, None).next().is_some())
    }
}
