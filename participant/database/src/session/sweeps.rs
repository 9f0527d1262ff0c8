//! Plans each sweep's statements, and gives their results to the state machine and to the report.
//!
//! A sweep always lists the prepared branches, even when it leaves out everything else.

use std::collections::BTreeSet;

use covenant_agent::{Answer, BranchId, Event, Overdue, Task};
use covenant_rules::{Floor, UnixMillis};
use tokio::time::Instant;

use super::Session;
use super::progress::Step;
use super::work::{Scan, Sweep};
use crate::prepared::Prepared;
use crate::report::Survey;

/// One sweep in so many also checks the database's settings, and reads the proofs however many there are.
const SWEEPS_PER_THOROUGH_ONE: u64 = 10;

/// More overdue proofs than this are too many to read every second. They pile up while a hazard is not forgotten.
const MANY_PROOFS: usize = 5_000;

/// What the sweeps of a session remember.
#[derive(Default)]
pub(super) struct Sweeps {
    count: u64,
    /// The coordinator's clock at the last one.
    now: UnixMillis,
    /// The coordinator's last answer.
    low_water: Floor,
    /// The overdue proofs that were read last.
    proofs: BTreeSet<BranchId>,
    overdue: Overdue,
    /// When the first sweep ended.
    began: Option<Instant>,
}

impl Sweeps {
    /// The first mark after a loss was settled is stored at once. Until then, an inventory would list that loss again.
    pub(super) fn note_low_water(&mut self, mark: Floor) {
        if self.low_water == Floor::default() && mark != self.low_water {
            self.count = 0;
        }
        self.low_water = mark;
    }
}

impl Session<'_> {
    pub(super) fn plan_sweep(&mut self, now: UnixMillis) -> Sweep {
        let sweeps = &mut self.sweeps;
        (sweeps.count, sweeps.now) = (sweeps.count + 1, now);
        let is_thorough = sweeps.count.is_multiple_of(SWEEPS_PER_THOROUGH_ONE);
        let (position, mark) = *self.work.progress.stored();
        // The mark of an idle database is stored too, because the next inventory reads all commits above it.
        let has_advanced =
            position < self.position || (mark < sweeps.low_water && (is_thorough || sweeps.count == 1));
        let sweeps = &self.sweeps;
        Sweep {
            now,
            progress: has_advanced.then(|| self.progress(sweeps.low_water)),
            is_brief: !is_thorough && !has_advanced && self.activity.is_idle(),
            checks: is_thorough,
            reads_proofs: is_thorough || sweeps.proofs.len() <= MANY_PROOFS,
        }
    }

    /// The step that raises the stored mark to `low_water`.
    pub(super) fn progress(&self, low_water: Floor) -> Step {
        let (log, (_, stored)) = (self.work.tables.log, *self.work.progress.stored());
        let all = self.machine.proven().iter().filter(|_| stored < low_water);
        let passed =
            all.filter(|(_, xid)| xid.lineage == log && xid.is_below(low_water) && !xid.is_below(stored));
        Step {
            now: self.sweeps.now,
            position: self.position,
            low_water,
            proven: passed.map(|(branch, xid)| (branch.clone(), *xid)).collect(),
        }
    }

    pub(super) fn scanned(&mut self, scan: Scan) {
        let (tables, now) = (self.work.tables, scan.now);
        let committed = match scan.overdue_proofs {
            Some(mut proofs) => {
                // Another coordinator's proofs hold no locks, and are not this agent's to show.
                proofs.retain(|branch| branch.log == tables.log || self.former.contains(&branch.log));
                self.sweeps.proofs = proofs.iter().cloned().collect();
                proofs
            }
            // The machine drops a finding that a scan does not repeat.
            None => {
                let findings = self.machine.findings().keys();
                findings
                    .filter(|branch| self.sweeps.proofs.contains(branch))
                    .cloned()
                    .collect()
            }
        };
        let own = scan.prepared.iter().filter_map(|prepared| match prepared {
            Prepared::Branch(id) if id.tag == tables.tag => Some(id.branch.clone()),
            Prepared::Branch(_) | Prepared::Other(_) => None,
        });
        let uptime = self.sweeps.began.get_or_insert_with(Instant::now).elapsed();
        let prepared = self.sweeps.overdue.among(own, now, uptime.as_millis() as u64);
        if !self.sweeps.overdue.is_empty() || !self.machine.findings().is_empty() {
            self.activity.note();
        }
        self.step(Event::Answer(Task::Scan, Answer::Scanned { prepared, committed }));
        self.reporter.report(&Survey {
            tables,
            former: &self.former,
            now,
            prepared: &scan.prepared,
            findings: self.machine.findings(),
        });
    }
}
