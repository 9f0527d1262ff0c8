//! Plans each *sweep*, the agent's regular look for overdue branches, and gives its results to the state machine and to
//! the report.
//!
//! A sweep always lists the prepared branches, even when it leaves out everything else. Each committed branch has left
//! a *proof* row. Deleted ones stay in their table for as long as a query holds back vacuum, or InnoDB's purge. So only
//! the first sweep reads all overdue proofs. Later ones read those that have become overdue, and look for the few
//! others by their keys.

use std::collections::BTreeSet;

use covenant_agent::{Answer, BranchId, Event, Overdue, Task};
use covenant_rules::{Floor, UnixMillis};
use tokio::time::Instant;

use super::Session;
use super::progress::Step;
use super::work::{Scan, Sweep};
use crate::agent::report::Survey;
use crate::servers::prepared::Prepared;
use crate::stored::tables::MAX_SCANNED_PROOFS;

/// How far a thorough sweep looks back. A branch may be prepared after its deadline, and committed before a sweep lists it.
const LOOK_BACK_MS: u64 = 60_000;

/// More unexplained proofs than this are too many to read every second. They pile up while a hazard is not forgotten.
const MANY_PROOFS: usize = 5_000;

/// What the sweeps of a session remember.
#[derive(Default)]
pub(super) struct Sweeps {
    /// Whether the last sweep was thorough: it also checked the server's settings, and looked further back for proofs.
    pub(super) is_thorough: bool,
    /// False until a sweep has been planned that stores the mark. It is false again when a loss no longer holds the
    /// mark back.
    has_stored: bool,
    /// The coordinator's clock at the last sweep.
    now: UnixMillis,
    /// The mark that the coordinator sent last: every commit below it is acknowledged. It is the lowest possible one
    /// while a loss is unsettled.
    low_water: Floor,
    /// The deadline up to which the proofs were read.
    read_until: UnixMillis,
    /// Whether the last reading of overdue proofs was cut off at its limit.
    has_more: bool,
    /// The overdue proofs that the machine had not seen committed at the last reading.
    proofs: BTreeSet<BranchId>,
    /// The branches that were prepared and overdue since the last reading. Their proofs will have a deadline before
    /// `read_until`.
    late: BTreeSet<BranchId>,
    overdue: Overdue,
    /// When the first sweep ended. `overdue` counts its times from this.
    began: Option<Instant>,
}

impl Sweeps {
    /// The first mark after a loss was settled is stored at once. Until then, an inventory would list that loss again.
    pub(super) fn note_low_water(&mut self, mark: Floor) {
        if self.low_water == Floor::default() && mark != self.low_water {
            self.has_stored = false;
        }
        self.low_water = mark;
    }

    /// The deadline from which the next sweep reads proofs, and the older branches to look for. With too many proofs,
    /// only a thorough sweep reads any.
    fn proofs_to_read(&self, is_thorough: bool) -> Option<(UnixMillis, Vec<BranchId>)> {
        if self.has_more || self.proofs.len() + self.late.len() > MANY_PROOFS {
            return is_thorough.then(|| (0, Vec::new()));
        }
        let since = (self.read_until).saturating_sub(if is_thorough { LOOK_BACK_MS } else { 0 });
        let known = self.proofs.union(&self.late);
        let older = known.filter(|branch| branch.deadline < since.min(self.now));
        Some((since, older.cloned().collect()))
    }
}

impl Session<'_> {
    /// Decides what the sweep at this time of the coordinator's clock reads and stores.
    pub(super) fn plan_sweep(&mut self, now: UnixMillis) -> Sweep {
        let sweeps = &mut self.sweeps;
        let is_thorough = self.pace.take_thorough(self.work.activity.is_idle());
        (sweeps.is_thorough, sweeps.now) = (is_thorough, now);
        let is_first = !std::mem::replace(&mut sweeps.has_stored, true);
        let stored = self.work.progress.stored();
        let (position, mark) = (stored.position, stored.low_water);
        // The mark of an idle database is stored too, because the next inventory reads all commits above it.
        let is_due = is_thorough || is_first || self.work.progress.rules().has_leftovers();
        let has_advanced = position < self.position || (mark < sweeps.low_water && is_due);
        let sweeps = &self.sweeps;
        let is_brief = !is_thorough && !is_first && !has_advanced && self.work.activity.is_idle();
        Sweep {
            now,
            progress: self.progress(if has_advanced { sweeps.low_water } else { mark }),
            is_brief,
            checks: is_thorough,
            proofs: sweeps.proofs_to_read(is_thorough).filter(|_| !is_brief),
        }
    }

    /// The step that raises the stored mark to `low_water`.
    pub(super) fn progress(&self, low_water: Floor) -> Step {
        Step {
            now: self.sweeps.now,
            position: self.position,
            low_water,
        }
    }

    /// Takes a sweep's result, reports it, and lets the sweeps rest if nothing is left to follow up.
    pub(super) fn scanned(&mut self, mut scan: Scan) {
        // MySQL also lists the branches of the site that this one was restored from. Nobody may resolve them here (N9).
        scan.prepared
            .retain(|one| !matches!(one, Prepared::Branch(id) if self.originals.contains(&id.branch.log)));
        let (tables, now) = (self.work.tables, scan.now);
        let committed = match scan.overdue_proofs {
            Some(mut proofs) => {
                self.sweeps.has_more = proofs.len() >= MAX_SCANNED_PROOFS;
                // Another coordinator's proofs hold no locks, and are not this agent's to show.
                proofs.retain(|branch| branch.log == tables.log || self.former.contains(&branch.log));
                proofs.retain(|branch| !self.machine.proven().contains_key(branch));
                (self.sweeps.read_until, self.sweeps.proofs) = (now, proofs.iter().cloned().collect());
                self.sweeps.late.clear();
                proofs
            }
            // The machine drops a finding that a scan does not repeat.
            None => {
                let findings = self.machine.findings().keys().cloned();
                findings.filter(|one| self.sweeps.proofs.contains(one)).collect()
            }
        };
        let own = Prepared::with_tag(&scan.prepared, tables.tag).map(|id| id.branch.clone());
        let uptime = self.sweeps.began.get_or_insert_with(Instant::now).elapsed();
        let prepared = self.sweeps.overdue.among(own, now, uptime.as_millis() as u64);
        let is_ours = |branch: &&BranchId| branch.log == tables.log || self.former.contains(&branch.log);
        self.sweeps.late.extend(prepared.iter().filter(is_ours).cloned());
        if !self.sweeps.overdue.is_empty() || !self.machine.findings().is_empty() {
            self.work.activity.note();
        }
        self.step(Event::Answer(Task::Scan, Answer::Scanned { prepared, committed }));
        self.reporter.report(&Survey {
            tables,
            former: &self.former,
            now,
            prepared: &scan.prepared,
            findings: self.machine.findings(),
        });
        // Nothing deletes the proofs of a former log.
        let mut proven = self.machine.proven().values();
        let has_proofs =
            proven.any(|xid| xid.lineage == tables.log) || self.work.progress.rules().has_leftovers();
        if self.work.activity.is_idle() && !has_proofs && self.reporter.is_blank() {
            self.pace.rest();
        }
    }
}
