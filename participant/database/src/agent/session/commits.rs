//! Finishes branches, and keeps the reading of their *proofs*, the rows that show a commit, off the caller's path.
//!
//! If the caller wants an early answer, PostgreSQL's OK answers it, and the proof waits for others (A24). Any other
//! commit reads its proof in the same round trip if it is the only one, and in the next batch otherwise.

use std::collections::BTreeSet;
use std::time::Duration;

use covenant_agent::{Answer, BranchId, Event, Task};
use covenant_rules::{Decision, Xid};
use futures_util::FutureExt;

use super::requests::Lane;
use super::work::Batch;
use super::{Done, Session};
use crate::servers::reads::Finished;

/// How long a proof waits that no caller waits for. The coordinator repeats COMMIT after 200 ms by default.
const PROOF_PERIOD: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Commits {
    /// Whether this database and this coordinator allow early answers.
    may_be_early: bool,
    /// How many tasks are finishing their branches.
    running: usize,
    /// The attempts among them whose callers want an early answer.
    early: BTreeSet<Xid>,
    /// Set only while the machine takes the answer to a task whose branches are certainly no longer prepared. Its next
    /// requests are then answered without a query.
    gone: Option<(Task, Proof)>,
    /// The attempts whose callers may be answered early, until the next frame tells the coordinator.
    pub(super) visible: Vec<Xid>,
    /// The requests for proofs that no caller waits for. They are read together after [`PROOF_PERIOD`].
    deferred: Batch,
}

enum Proof {
    /// It was read together with the commit.
    Read(Answer),
    /// It must be read at once.
    Awaited,
    /// It may wait, because the caller is answered early.
    Deferred,
}

impl Commits {
    pub(super) fn new(may_be_early: bool) -> Self {
        Self {
            may_be_early,
            ..Self::default()
        }
    }

    pub(super) fn is_gone(&self, task: &Task) -> bool {
        self.gone.as_ref().is_some_and(|(gone, _)| gone == task)
    }
}

impl Session<'_> {
    pub(super) fn commit(&mut self, xid: Xid, branches: Vec<BranchId>, is_early: bool) {
        if is_early && self.commits.may_be_early {
            self.commits.early.insert(xid);
        }
        let branches = Some(branches);
        self.step(Event::Commit { xid, branches });
    }

    /// Starts to commit or roll back a task's branches. [`Session::finished`] takes the result.
    pub(super) fn finish(&mut self, task: Task, decision: Decision, branches: Vec<BranchId>) {
        let (work, commits) = (self.work, &mut self.commits);
        let is_awaited = matches!(task, Task::Commit(xid) if !commits.early.contains(&xid));
        let is_alone = commits.running == 0 && self.lists.is_empty();
        commits.running += 1;
        self.start(async move {
            let result = match &branches[..] {
                [branch] if is_awaited && is_alone && branch.log == work.tables.log => {
                    work.commit_and_read(branch.clone()).await
                }
                _ => (work.finish(decision, &branches).await).map(|is_gone| Finished::new(is_gone, None)),
            };
            Done::Finished(task, result)
        });
    }

    /// Takes the end of a task's commit or rollback. `None` means that the statement has failed.
    pub(super) fn finished(&mut self, task: Task, result: Option<Finished<Answer>>) {
        let commits = &mut self.commits;
        commits.running -= 1;
        let early = match task {
            Task::Commit(xid) => commits.early.take(&xid),
            _ => None,
        };
        let answer = result.as_ref().map_or(Answer::Failed, |_| Answer::Done);
        if let Some(Finished::Gone(proofs)) = result {
            commits.visible.extend(early);
            let unread = early.map_or(Proof::Awaited, |_| Proof::Deferred);
            commits.gone = Some((task.clone(), proofs.map_or(unread, Proof::Read)));
        }
        self.step(Event::Answer(task, answer));
        self.commits.gone = None;
    }

    /// Queues the request, or returns its answer.
    pub(super) fn read_proofs(&mut self, task: Task, branches: Vec<BranchId>) -> Option<Answer> {
        match self.commits.gone.take_if(|(gone, _)| *gone == task) {
            Some((_, Proof::Read(answer))) => return Some(answer),
            Some((_, Proof::Deferred)) => {
                if self.commits.deferred.is_empty() {
                    self.start(tokio::time::sleep(PROOF_PERIOD).map(|()| Done::ProofsDue));
                }
                self.commits.deferred.push((task, branches));
            }
            Some((_, Proof::Awaited)) | None => {
                self.lanes[Lane::Proofs as usize].waiting.push((task, branches))
            }
        }
        None
    }

    pub(super) fn read_deferred_proofs(&mut self) {
        let lane = &mut self.lanes[Lane::Proofs as usize];
        lane.waiting.append(&mut self.commits.deferred);
    }
}
