//! The steps of voting for branches and of finishing them.
//!
//! A job acknowledges a commit only after it has read the *proof* row that each branch writes, or a stored low-water
//! mark above the attempt, which explains their absence. Each step reads only the answer to its own request, and each
//! ending carries all that the machine needs to act on it.

use alloc::vec::Vec;

use covenant_rules::{Decision, Floor, NoReason, Vote, Xid};

use crate::branch::{BranchId, Marks};
use crate::event::{Answer, Request};
use crate::verdict::{Undecided, Verdict};

/// How many attempts one stored promise covers. Only one acknowledgement in so many waits for a write of the agent's own.
const ATTEMPTS_PER_PROMISE: u64 = 1_024;

/// What is to become of the branches.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Goal {
    Commit(Xid),
    Rollback,
}

/// The request that a job makes next.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Step {
    /// Look for the branches among the prepared transactions, to vote on this attempt.
    Verify(Xid),
    /// A branch is not prepared, so the vote is NO. Its proof tells whether somebody has committed it.
    ExplainMissing(Xid),
    /// Ask the coordinator what was decided.
    LookUp,
    /// The same, but have the transaction aborted if it is undecided.
    Fence,
    /// Commit the branches, or roll them back.
    Finish(Goal),
    /// Check that the branches are no longer prepared, because the database's OK is no evidence.
    CheckGone(Goal),
    /// Find out from the proofs how the branches have ended.
    ReadProofs(Goal),
    /// Raise the stored `promised` mark above this attempt before its acknowledgement, so that an old copy of the
    /// database can be told from this one.
    Promise(Xid),
}

/// What follows an answer.
pub(crate) enum Next {
    Now(Step),
    AfterPause(Step),
    /// The job ends, and the next COMMIT or sweep starts it again. Continuing it later could overrule an operator.
    Failed,
    Voted(Xid, Vote),
    /// The coordinator's answer allows neither a commit nor a rollback.
    Undecided(Undecided),
    /// Every branch has committed, and the attempt may be acknowledged.
    Committed(Xid),
    /// Somebody rolled back a branch of this attempt, or the database lost it.
    Lost(Xid, Vec<BranchId>),
    RolledBack,
    /// Somebody committed a branch that had to be rolled back.
    Mismatch,
}

/// Work on some branches of one transaction. There is at least one branch.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Job {
    pub(crate) branches: Vec<BranchId>,
    pub(crate) step: Step,
    /// Whether it waits for the next retry, and so has no request under way.
    pub(crate) is_paused: bool,
}

impl Job {
    pub(crate) fn request(&self) -> Request {
        let (first, all) = (&self.branches[0], self.branches.clone());
        match self.step {
            Step::Verify(_) | Step::CheckGone(_) => Request::ListPrepared(all),
            Step::LookUp => Request::LookUp(first.clone()),
            Step::Fence => Request::Fence(first.clone()),
            Step::Finish(Goal::Commit(_)) => Request::Finish(Decision::Commit, all),
            Step::Finish(Goal::Rollback) => Request::Finish(Decision::Abort, all),
            Step::ExplainMissing(_) | Step::ReadProofs(_) => Request::ReadProofs(first.log, all),
            Step::Promise(xid) => {
                let (counter, seq) = (xid.incarnation.counter, xid.seq + ATTEMPTS_PER_PROMISE);
                Request::Promise(xid.lineage, Floor { counter, seq })
            }
        }
    }

    /// What follows from the answer to [`Job::request`].
    pub(crate) fn next(&self, answer: Answer) -> Next {
        match (self.step, answer) {
            (Step::Verify(xid), Answer::Prepared { found, may_finish }) => {
                self.verified(xid, &found, may_finish)
            }
            (Step::Verify(_), _) => Next::AfterPause(self.step),
            (Step::ExplainMissing(xid), Answer::Proofs { found, .. }) if found.is_empty() => {
                let detail = "a branch is neither prepared nor committed in the agent's database";
                no(xid, "BRANCH_MISSING", detail)
            }
            (Step::ExplainMissing(xid), _) => {
                let detail = "a branch is not prepared in the agent's database, and may have been committed";
                no(xid, "BRANCH_NOT_PREPARED", detail)
            }
            (Step::LookUp | Step::Fence, Answer::Verdict(verdict)) => match verdict {
                Verdict::Commit(xid) => Next::Now(Step::Finish(Goal::Commit(xid))),
                Verdict::Rollback => Next::Now(Step::Finish(Goal::Rollback)),
                Verdict::InProgress => Next::AfterPause(self.step),
                Verdict::Undecided(why) => Next::Undecided(why),
            },
            (Step::Finish(goal), Answer::Done) => Next::Now(Step::CheckGone(goal)),
            // A missing proof means something only once the branch is gone: another session may be committing it now.
            (Step::CheckGone(goal), Answer::Prepared { found, .. }) => match found.is_empty() {
                true => Next::Now(Step::ReadProofs(goal)),
                false => Next::AfterPause(Step::Finish(goal)),
            },
            (Step::ReadProofs(goal), Answer::Proofs { found, marks }) => match goal {
                Goal::Commit(xid) => self.proven(xid, &found, marks),
                Goal::Rollback if found.is_empty() => Next::RolledBack,
                Goal::Rollback => Next::Mismatch,
            },
            (Step::Promise(xid), Answer::Done) => Next::Committed(xid),
            _ => Next::Failed,
        }
    }

    fn missing(&self, found: &[BranchId]) -> Vec<BranchId> {
        let missing = self.branches.iter().filter(|branch| !found.contains(branch));
        missing.cloned().collect()
    }

    fn verified(&self, xid: Xid, found: &[BranchId], may_finish: bool) -> Next {
        if !self.missing(found).is_empty() {
            Next::Now(Step::ExplainMissing(xid))
        } else if !may_finish {
            let detail = "the agent's login may not finish a branch that this role prepared";
            no(xid, "BRANCH_NOT_ALLOWED", detail)
        } else {
            Next::Voted(xid, Vote::Yes)
        }
    }

    /// What follows for a commit from the proofs that were `found`, once no branch is prepared.
    fn proven(&self, xid: Xid, found: &[BranchId], marks: Marks) -> Next {
        let missing = self.missing(found);
        // The mark is the stored one, not this agent's: another agent may have deleted the proofs.
        if !missing.is_empty() && !xid.is_below(marks.low_water) {
            Next::Lost(xid, missing)
        } else if xid.is_below(marks.promised) {
            Next::Committed(xid)
        } else {
            Next::Now(Step::Promise(xid))
        }
    }
}

fn no(xid: Xid, code: &str, detail: &str) -> Next {
    Next::Voted(xid, Vote::No(NoReason::new(code, detail)))
}
