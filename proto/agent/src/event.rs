//! The agent's interface: the events that it takes, and the effects that it returns.
//!
//! Each branch writes a *proof* row, which is visible exactly when the branch has committed. The database has every
//! commit below the *low-water mark*, so their proofs may be deleted. A log is named by its *lineage*.

use alloc::vec::Vec;

use covenant_rules::{Decision, Floor, Lineage, ToCoordinator, TransactionId, UnixMillis, Xid};

use crate::branch::{BranchId, Marks};
use crate::verdict::{Undecided, Verdict};

/// Everything that can happen to an agent.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Event {
    /// A session with the coordinator began.
    Welcome {
        /// The lineage of the coordinator's log.
        log: Lineage,
        /// The lineages from whose backups that log was restored.
        former: Vec<Lineage>,
    },
    /// The coordinator asks for a vote.
    Prepare {
        /// The attempt.
        xid: Xid,
        /// The id that the caller committed.
        transaction_id: TransactionId,
        /// The branches that the caller prepared in this database.
        branches: Vec<BranchId>,
    },
    /// The coordinator sent COMMIT.
    Commit {
        /// The attempt.
        xid: Xid,
        /// The branches that the COMMIT record names, or `None` if the record has no readable list.
        /// The coordinator must therefore keep an agent's operation, whatever its size and the number of branches.
        branches: Option<Vec<BranchId>>,
    },
    /// The coordinator sent ABORT for an attempt.
    Abort(Xid),
    /// The coordinator sent FORGET, because an operator has dealt with a branch of this attempt that was lost.
    Forget(Xid),
    /// The coordinator sent this low-water mark, or the database has stored it.
    LowWater(Floor),
    /// The application has dropped the receipt with which a called service named this branch, so no commit will ever
    /// name it.
    Dropped(BranchId),
    /// It is time to look for branches that are past their deadline, and to delete proofs. This is the wall clock.
    Sweep(UnixMillis),
    /// It is time to repeat what failed, or had to wait.
    Retry,
    /// A task's request has ended. The driver reports each request exactly once.
    Answer(Task, Answer),
}

/// Names a piece of work. Each has at most one request under way.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Task {
    /// Answer PREPARE.
    Vote(Xid),
    /// Carry out COMMIT.
    Commit(Xid),
    /// Find out what was decided for one branch, and carry it out.
    Settle(BranchId),
    /// List what is past its deadline.
    Scan,
    /// Delete proofs.
    CleanUp,
}

/// A request to the database or to the coordinator. The driver may combine requests of different tasks into one statement.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Request {
    /// Look these branches up in the database's list of prepared transactions, by their whole XA ids.
    /// PostgreSQL lists those of all its databases, and only the agent's own count. Gives [`Answer::Prepared`].
    ListPrepared(Vec<BranchId>),
    /// Commit or roll back these branches. Gives [`Answer::Done`] even for an unknown branch, because only the proof counts.
    /// On MariaDB a commit may do nothing if the branch was not detached from its session when it was prepared.
    Finish(Decision, Vec<BranchId>),
    /// Read these branches' proofs and their log's marks, in one snapshot that begins after this request. Gives [`Answer::Proofs`].
    ReadProofs(Lineage, Vec<BranchId>),
    /// Raise a log's `promised` mark durably. It must fail if another start of the agent has taken over its row. Gives
    /// [`Answer::Done`].
    ///
    /// After it loses its database connection, the driver must send a new Hello with freshly read marks before it
    /// writes. Otherwise this would erase the evidence that the database was restored.
    Promise(Lineage, Floor),
    /// Raise a log's low-water mark and delete these proofs. The mark must be durable no later than the deletion.
    /// Gives [`Answer::Done`], or [`Answer::Proofs`] with those that were kept because their transaction is unfinished.
    DeleteProofs(Lineage, Floor, Vec<BranchId>),
    /// List the branches in this database and with this agent's name whose deadline is before this time. Gives [`Answer::Scanned`].
    Scan(UnixMillis),
    /// Ask the coordinator about the branch's id, with its `created`. Gives [`Answer::Verdict`].
    LookUp(BranchId),
    /// Ask in the same way, but first have an undecided id aborted, or *fenced*: stored as aborted although it never
    /// ran. Gives [`Answer::Verdict`].
    Fence(BranchId),
}

/// How a request ended. An answer of another kind than its request names counts as [`Answer::Failed`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Answer {
    /// The statement returned.
    Done,
    /// The request failed or timed out. It may still take effect.
    Failed,
    /// The result of [`Request::ListPrepared`].
    Prepared {
        /// The requested branches that are prepared.
        found: Vec<BranchId>,
        /// Whether the agent's login has the right to finish all of them.
        may_finish: bool,
    },
    /// The result of [`Request::ReadProofs`].
    Proofs {
        /// The requested branches that have a proof.
        found: Vec<BranchId>,
        /// The stored marks.
        marks: Marks,
    },
    /// The result of [`Request::Scan`].
    Scanned {
        /// The branches that are prepared.
        prepared: Vec<BranchId>,
        /// The branches that have a proof.
        committed: Vec<BranchId>,
    },
    /// The coordinator's answer, as [`Verdict::of`] reads it.
    Verdict(Verdict),
}

/// An action that the driver must perform for the agent.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Effect {
    /// Send this on the session. Without a session it is dropped, and the coordinator asks again later.
    Send(ToCoordinator),
    /// Start a request, and report its end as [`Event::Answer`].
    Request(Task, Request),
    /// Raise an alarm: this committed branch was prepared, and is now gone without a proof.
    Lost(BranchId),
}

/// Why a branch needs an operator. Findings are computed from the database, so a restarted agent finds them again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Finding {
    /// The branch is prepared or has a proof, and the coordinator cannot say what was decided.
    Undecided(Undecided),
    /// The agent could not ask about the branch, or could not finish it. It keeps trying.
    Stuck,
    /// Somebody committed the branch manually, although it had to be rolled back.
    Mismatch,
    /// The branch belongs to another coordinator's log, and is never touched.
    Foreign,
}
