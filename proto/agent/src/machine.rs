//! Starts the agent's jobs, and acts on their results.
//!
//! Each task has at most one request under way, and every list is bounded by [`Limits`]. A *proof* is the row that a
//! branch commits with its work. A *sweep* looks for branches that are past their deadline, and deletes old proofs.

use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use covenant_rules::{Floor, Lineage, NoReason, Noted, ToCoordinator, TransactionId, UnixMillis, Vote, Xid};

use crate::branch::BranchId;
use crate::event::{Answer, Effect, Event, Finding, Request, Task};
use crate::job::{Goal, Job, Next, Step};
use crate::verdict::Undecided;

/// The limits of an agent. Work beyond them is refused, or left to a later sweep.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Limits {
    /// The most jobs at a time. Sweeps may use half of them, so that a backlog does not stop new transactions.
    pub max_jobs: usize,
    /// The most entries in each of its lists: votes, proofs to delete, and findings.
    pub max_remembered: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_jobs: 20_000,
            max_remembered: 100_000,
        }
    }
}

/// The agent of one database. A new one is also a restarted one.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Agent {
    limits: Limits,
    /// The log of the last session. There is none before the first.
    log: Option<Lineage>,
    /// The logs from whose backups that one was restored. The agent asks about their branches, and never has them
    /// aborted.
    former: Vec<Lineage>,
    /// The highest mark that this log has sent. Every commit below it is acknowledged, so its proofs may be deleted.
    low_water: Floor,
    jobs: BTreeMap<Task, Job>,
    /// The branches of the attempts that are not decided yet. Losing an entry only leaves an abort to the sweep.
    asked_to_vote: BTreeMap<Xid, Vec<BranchId>>,
    /// The committed branches whose proofs still exist, each with its attempt. They may go once the low-water mark has
    /// passed it.
    proven: BTreeMap<BranchId, Xid>,
    /// The proofs that were read since the driver last called [`Agent::take_proven`].
    newly_proven: Noted<Vec<(BranchId, Xid)>>,
    findings: BTreeMap<BranchId, Finding>,
    /// The wall clock that the running [`Task::Scan`] was given. There is at most one.
    scanning: Option<UnixMillis>,
    /// The proofs that the running [`Task::CleanUp`] was given. It is empty if none runs.
    deleting: Vec<BranchId>,
    effects: Vec<Effect>,
}

impl Agent {
    /// Creates an agent that has no session yet.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            ..Self::default()
        }
    }

    /// Takes one event, and returns what to do. It ignores an answer for a job that has no request under way.
    pub fn step(&mut self, event: Event) -> Vec<Effect> {
        match event {
            Event::Welcome { log, former } => self.welcome(log, former),
            Event::Prepare {
                xid,
                transaction_id,
                branches,
            } => self.prepare(xid, &transaction_id, branches),
            Event::Commit { xid, branches } => {
                self.asked_to_vote.remove(&xid);
                if let Some(branches) = branches.filter(|branches| !branches.is_empty()) {
                    self.start(Task::Commit(xid), branches, Step::Finish(Goal::Commit(xid)));
                }
            }
            // The message is about one attempt, and its record may not be durable. It is only a reason to ask (A5).
            Event::Abort(xid) => self.look_up_branches_of(xid),
            Event::Forget(xid) => self.send(ToCoordinator::ForgetAck(xid)),
            Event::LowWater(mark) => self.low_water = self.low_water.max(mark),
            Event::Dropped(branch) if self.log == Some(branch.log) => {
                self.settle(branch, Step::Finish(Goal::Rollback))
            }
            Event::Dropped(_) => {}
            Event::Sweep(now) => self.sweep(now),
            Event::Retry => self.retry(),
            Event::Answer(Task::Scan, answer) => self.scanned(answer),
            Event::Answer(Task::CleanUp, answer) => {
                let asked = core::mem::take(&mut self.deleting);
                let gone = match &answer {
                    Answer::Done => asked,
                    Answer::Proofs { found, .. } => {
                        let kept = BTreeSet::from_iter(found);
                        asked.into_iter().filter(|one| !kept.contains(one)).collect()
                    }
                    _ => Vec::new(),
                };
                for branch in gone {
                    self.proven.remove(&branch);
                }
            }
            Event::Answer(task, answer) => self.advance(task, answer),
        }
        core::mem::take(&mut self.effects)
    }

    /// The branches that need an operator. If the list has [`Limits::max_remembered`] entries, there may be more.
    #[must_use]
    pub fn findings(&self) -> &BTreeMap<BranchId, Finding> {
        &self.findings
    }

    /// The committed branches whose proofs it has read and not deleted, each with its attempt.
    #[must_use]
    pub fn proven(&self) -> &BTreeMap<BranchId, Xid> {
        &self.proven
    }

    /// The proofs that it has read since the last call, for [`crate::progress::Progress::note_proven`].
    pub fn take_proven(&mut self) -> Vec<(BranchId, Xid)> {
        core::mem::take(&mut self.newly_proven.0)
    }

    /// Whether a job waits for [`Event::Retry`].
    #[must_use]
    pub fn wants_retry(&self) -> bool {
        self.jobs.values().any(|job| job.is_paused)
    }

    fn welcome(&mut self, log: Lineage, former: Vec<Lineage>) {
        if self.log.replace(log) != Some(log) {
            self.low_water = Floor::default();
        }
        self.former = former;
        // ABORT is not repeated on a new session.
        self.asked_to_vote.clear();
    }

    fn prepare(&mut self, xid: Xid, id: &TransactionId, branches: Vec<BranchId>) {
        let fits = |branch: &BranchId| branch.log == xid.lineage && branch.transaction_id == *id;
        if branches.is_empty() || !branches.iter().all(fits) {
            let detail = "the branches were not prepared for this transaction and this coordinator";
            return self.vote(xid, Vote::No(NoReason::new("BRANCH_MISMATCH", detail)));
        }
        // Below the mark, a missing proof would not be noticed. A log that lost its tail can reuse such numbers.
        if xid.is_below(self.low_water) {
            let detail = "the attempt is below the agent's low-water mark";
            return self.vote(xid, Vote::No(NoReason::new("BELOW_FLOOR", detail)));
        }
        if self.jobs.len() >= self.limits.max_jobs && !self.jobs.contains_key(&Task::Vote(xid)) {
            let detail = "the agent has reached max_jobs";
            return self.vote(xid, Vote::No(NoReason::new("RESOURCE_EXHAUSTED", detail)));
        }
        if self.asked_to_vote.len() < self.limits.max_remembered {
            self.asked_to_vote.insert(xid, branches.clone());
        }
        self.start(Task::Vote(xid), branches, Step::Verify(xid));
    }

    fn vote(&mut self, xid: Xid, vote: Vote) {
        let is_yes = vote == Vote::Yes;
        self.send(ToCoordinator::Vote(xid, vote));
        // A participant that votes NO is sent no ABORT, but some of its branches may be prepared.
        if !is_yes {
            self.look_up_branches_of(xid);
        }
    }

    fn look_up_branches_of(&mut self, xid: Xid) {
        for branch in self.asked_to_vote.remove(&xid).unwrap_or_default() {
            self.settle(branch, Step::LookUp);
        }
    }

    /// Starts a scan, and the deletion of the proofs below the mark, unless the last one still runs.
    fn sweep(&mut self, now: UnixMillis) {
        let Some(log) = self.log else { return };
        if self.scanning.is_none() {
            self.scanning = Some(now);
            self.effects.push(Effect::Request(Task::Scan, Request::Scan(now)));
        }
        if self.deleting.is_empty() {
            let passed = self
                .proven
                .iter()
                .filter(|(_, xid)| xid.lineage == log && xid.is_below(self.low_water));
            self.deleting = passed.map(|(branch, _)| branch.clone()).collect();
            if !self.deleting.is_empty() {
                let request = Request::DeleteProofs(log, self.low_water, self.deleting.clone());
                self.effects.push(Effect::Request(Task::CleanUp, request));
            }
        }
    }

    /// Starts a job for each overdue branch and each proof that nothing explains, and drops the findings that are gone.
    fn scanned(&mut self, answer: Answer) {
        let scanned_at = self.scanning.take().unwrap_or_default();
        let Answer::Scanned { prepared, committed } = answer else {
            return;
        };
        // A proven branch may be prepared again after a failover, so only its proof is skipped.
        let unexplained = committed
            .into_iter()
            .filter(|branch| !self.proven.contains_key(branch));
        let mut found: BTreeMap<BranchId, bool> = unexplained.map(|branch| (branch, false)).collect();
        found.extend(prepared.into_iter().map(|branch| (branch, true)));
        self.findings
            .retain(|branch, _| branch.deadline >= scanned_at || found.contains_key(branch));
        // A hazard holds the low-water mark back, so proofs can pile up. An answer that cannot be remembered would be
        // asked for at every sweep, so those proofs wait until there is room.
        if self.proven.len() >= self.limits.max_remembered {
            found.retain(|branch, is_prepared| *is_prepared || self.findings.contains_key(branch));
        }
        // New branches come before those that wait for an operator, and prepared ones before proofs. So nothing that
        // stays for long keeps a job from a new branch that holds locks.
        let mut found = Vec::from_iter(found);
        found.sort_by_key(|(branch, is_prepared)| (self.findings.contains_key(branch), !is_prepared));
        for (branch, _) in found {
            let running = self.jobs.get(&Task::Settle(branch.clone()));
            if running.is_some_and(|job| job.is_paused) {
                self.find(branch, Finding::Stuck);
            } else if self.log == Some(branch.log) {
                self.settle(branch, Step::Fence);
            } else if self.former.contains(&branch.log) {
                self.settle(branch, Step::LookUp);
            } else {
                self.find(branch, Finding::Foreign);
            }
        }
    }

    /// Starts a job for one branch that no message of the coordinator is about. Without room, a later sweep finds it
    /// again.
    fn settle(&mut self, branch: BranchId, step: Step) {
        if self.jobs.len() < self.limits.max_jobs.div_ceil(2) {
            self.start(Task::Settle(branch.clone()), Vec::from([branch]), step);
        }
    }

    /// A repeated task joins the job that is under way.
    fn start(&mut self, task: Task, branches: Vec<BranchId>, step: Step) {
        if self.jobs.len() < self.limits.max_jobs && !self.jobs.contains_key(&task) {
            let job = Job {
                branches,
                step,
                is_paused: false,
            };
            self.run(task, job);
        }
    }

    fn run(&mut self, task: Task, job: Job) {
        if !job.is_paused {
            self.effects.push(Effect::Request(task.clone(), job.request()));
        }
        self.jobs.insert(task, job);
    }

    fn retry(&mut self) {
        for (task, job) in &mut self.jobs {
            if core::mem::take(&mut job.is_paused) {
                self.effects.push(Effect::Request(task.clone(), job.request()));
            }
        }
    }

    /// Gives a job the answer to its request, and acts if the job ends.
    fn advance(&mut self, task: Task, answer: Answer) {
        let Entry::Occupied(entry) = self.jobs.entry(task) else {
            return;
        };
        if entry.get().is_paused {
            return;
        }
        let (task, mut job) = entry.remove_entry();
        // Only a job that settles has no message to answer, and no COMMIT that would start it again.
        let is_settling = matches!(task, Task::Settle(_));
        match job.next(answer) {
            Next::Now(step) => self.run(task, Job { step, ..job }),
            Next::Failed if is_settling => self.find_all(job, Finding::Stuck),
            Next::Failed => {}
            Next::AfterPause(step) => {
                // An operator may forget a hazard during the pause, so a sweep asks again before it commits.
                let is_stale = is_settling && matches!(step, Step::Finish(Goal::Commit(_)));
                (job.step, job.is_paused) = (if is_stale { Step::LookUp } else { step }, true);
                self.run(task, job);
            }
            Next::Voted(xid, vote) => self.vote(xid, vote),
            Next::Committed(xid) => {
                for branch in job.branches {
                    self.findings.remove(&branch);
                    // Nothing stores a former log's mark, so its proof may be one that was deleted long ago.
                    if self.log == Some(xid.lineage) && self.newly_proven.0.len() < self.limits.max_remembered
                    {
                        self.newly_proven.0.push((branch.clone(), xid));
                    }
                    if self.proven.len() < self.limits.max_remembered {
                        self.proven.insert(branch, xid);
                    }
                }
                if task == Task::Commit(xid) {
                    self.send(ToCoordinator::Ack(xid));
                }
            }
            Next::Lost(_, missing) if is_settling => {
                self.effects.extend(missing.into_iter().map(Effect::Lost))
            }
            Next::Lost(xid, _) => self.send(ToCoordinator::LostState(xid)),
            Next::RolledBack => drop(self.findings.remove(&job.branches[0])),
            Next::Mismatch => self.find_all(job, Finding::Mismatch),
            // The application may still commit this id, and the sweep will fence it if it does not.
            Next::Undecided(Undecided::NotFound) if self.log == Some(job.branches[0].log) => {}
            Next::Undecided(why) => self.find_all(job, Finding::Undecided(why)),
        }
    }

    fn find_all(&mut self, job: Job, finding: Finding) {
        job.branches
            .into_iter()
            .for_each(|branch| self.find(branch, finding));
    }

    /// Shows a branch to operators, if there is room.
    fn find(&mut self, branch: BranchId, finding: Finding) {
        match self.findings.get(&branch) {
            // A mismatch stays true when the outcome that showed it expires.
            Some(Finding::Mismatch) => {}
            None if self.findings.len() >= self.limits.max_remembered => {}
            _ => drop(self.findings.insert(branch, finding)),
        }
    }

    fn send(&mut self, message: ToCoordinator) {
        self.effects.push(Effect::Send(message));
    }
}
