//! Starts the state machine's requests, and combines those that one statement can answer.
//!
//! Each request gets exactly one answer, from a snapshot that is newer than the request or, for the proof of a lone
//! commit, newer than that commit. Only a vote that relies on a library's word answers from an earlier time.

use std::time::Duration;

use covenant_agent::{Answer, BranchId, Request, Task};
use futures_util::FutureExt;
use tokio::time::Instant;

use super::work::Batch;
use super::{Done, Session};

/// The most tasks whose requests share one statement.
const MAX_BATCH: usize = 256;

/// A server that has never answered a read faster is far away, so that its reads mostly wait for the network.
const NEAR: Duration = Duration::from_micros(500);

/// The most reads of one kind that are under way to such a server.
const MAX_OVERLAP: usize = 4;

/// A kind of request: the list of prepared branches, the proofs of committed ones, or the write that must precede an
/// acknowledgement. While its statement is under way, the next batch grows, which saves the server's time.
#[derive(Clone, Copy)]
pub(super) enum Lane {
    List,
    Proofs,
    Promise,
}

/// The requests that wait in one lane. None joins a statement that has begun, so each reads a snapshot newer than itself.
#[derive(Default)]
pub(super) struct Queue {
    pub(super) waiting: Batch,
    under_way: usize,
    /// Whether any statement has taken less than [`NEAR`]. From then on, only one is under way at a time.
    is_near: bool,
}

impl Queue {
    /// The next batch, unless the lane is busy or empty. All its branches belong to one log.
    fn take(&mut self, may_overlap: bool) -> Option<Batch> {
        let room = if may_overlap && !self.is_near {
            MAX_OVERLAP
        } else {
            1
        };
        let log = |(_, branches): &(Task, Vec<BranchId>)| branches.first().map(|branch| branch.log);
        let first = log(self.waiting.first().filter(|_| self.under_way < room)?);
        let next = self.waiting.iter().take(MAX_BATCH);
        let count = next.take_while(|one| log(one) == first).count();
        self.under_way += 1;
        Some(self.waiting.drain(..count).collect())
    }

    /// Notes that one of its statements has ended. `took` is given if it has succeeded.
    pub(super) fn ended(&mut self, took: Option<Duration>) {
        self.under_way -= 1;
        self.is_near |= took.is_some_and(|took| took < NEAR);
    }
}

impl Session<'_> {
    /// Starts a request or queues it. Returns its answer if that is known already.
    pub(super) fn request(&mut self, task: Task, request: Request) -> Option<Answer> {
        let work = self.work;
        let one = Done::Answered;
        match request {
            Request::ListPrepared(_) if self.commits.is_gone(&task) => {
                let (found, may_finish) = (Vec::new(), true);
                return Some(Answer::Prepared { found, may_finish });
            }
            Request::ListPrepared(found) if self.attested.is_some_and(|xid| task == Task::Vote(xid)) => {
                let may_finish = true;
                return Some(Answer::Prepared { found, may_finish });
            }
            Request::ListPrepared(branches) => self.lanes[Lane::List as usize].waiting.push((task, branches)),
            Request::ReadProofs(_, branches) => return self.read_proofs(task, branches),
            // The coordinator does not track acknowledgements of a former log's attempts.
            Request::Promise(log, _) if log != work.tables.log => return Some(Answer::Done),
            Request::Promise(_, mark) => {
                self.to_promise = self.to_promise.max(mark);
                self.lanes[Lane::Promise as usize]
                    .waiting
                    .push((task, Vec::new()));
            }
            Request::Finish(decision, branches) => self.finish(task, decision, branches),
            Request::DeleteProofs(_, mark, mut branches) => {
                // Oldest first, so that the partners' stored marks never pass a proof that a later batch deletes.
                branches.sort_by_cached_key(|branch| self.machine.proven().get(branch).copied());
                let deleted = work.delete_proofs(self.progress(mark), branches, self.sweeps.is_thorough);
                self.start(deleted.map(move |result| one(task, result)));
            }
            Request::Scan(now) => {
                let sweep = self.plan_sweep(now);
                self.start(work.scan(sweep).map(Done::Scanned));
            }
            Request::LookUp(branch) => {
                self.start(work.judge(branch, false).map(move |result| one(task, result)))
            }
            Request::Fence(branch) => {
                self.start(work.judge(branch, true).map(move |result| one(task, result)))
            }
        }
        None
    }

    /// Starts the next statement of each lane that is free.
    pub(super) fn start_batches(&mut self) {
        for lane in [Lane::List, Lane::Proofs, Lane::Promise] {
            // A read that had to wait for a connection anyway would only take it from a commit.
            let may_overlap = !matches!(lane, Lane::Promise) && self.work.pool.has_idle();
            let Some(batch) = self.lanes[lane as usize].take(may_overlap) else {
                continue;
            };
            let (work, mark) = (self.work, self.to_promise);
            self.start(async move {
                let began = Instant::now();
                let result = match lane {
                    Lane::List => work.list_prepared(&batch).await,
                    Lane::Proofs => work.read_proofs(batch[0].1[0].log, &batch).await,
                    Lane::Promise => work.promise(mark).await.map(|()| vec![Answer::Done; batch.len()]),
                };
                let tasks = batch.into_iter().map(|(task, _)| task).collect();
                Done::Batch(lane, began.elapsed(), tasks, result)
            });
        }
    }
}
