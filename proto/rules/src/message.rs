//! The messages of a session, as plain values (sections 3, 4 and 8).
//!
//! A frame carries an ordered list of messages. A coordinator's frame also carries its position and its low-water mark for this
//! participant; both apply after the messages.

use alloc::sync::Arc;

use crate::{Floor, Heuristic, Incarnation, Lineage, Lsn, Name, Trace, TransactionId, Vote, Xid};

/// The first message of a session, from the participant (section 8).
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Hello {
    /// The name under which it joins.
    pub name: Name,
    /// Its lineage.
    pub lineage: Lineage,
    /// Its start.
    pub incarnation: Incarnation,
    /// Rises with every connection attempt of one incarnation.
    pub connection: u64,
    /// What it knows of each coordinator lineage that it ever met.
    pub positions: alloc::vec::Vec<Seen>,
    /// Whether it can take part under presumed commit.
    pub supports_presumed_commit: bool,
}

/// What a participant knows of one coordinator log when it joins.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Seen {
    /// The coordinator log's lineage.
    pub lineage: Lineage,
    /// The highest position that the participant has seen of that log (section 5).
    pub position: Lsn,
    /// A mark above every branch of that log that the participant keeps, and not below the participant's own low-water mark
    /// (section 8).
    pub promised: Floor,
}

/// From the coordinator to one participant.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum ToParticipant {
    /// Prepare the operation so that it can be either committed or aborted, and vote.
    Prepare {
        /// The attempt.
        xid: Xid,
        /// The caller's id. A resource applies at most one effect per id (P2).
        transaction_id: TransactionId,
        /// The opaque payload.
        operation: Arc<[u8]>,
        /// The caller's trace context.
        trace: Trace,
    },
    /// The decision COMMIT, first sent, sent again, or as the answer to an inquiry.
    Commit(Xid),
    /// The decision ABORT, or the answer ABORT to an inquiry.
    Abort(Xid),
    /// The answer PENDING to an inquiry: not decided.
    Pending(Xid),
    /// The answer UNKNOWN to an inquiry: the coordinator cannot tell, so the branch keeps its holds.
    Unknown(Xid),
    /// A heuristic report is durable at the coordinator (C13).
    ReportRecorded(Xid),
    /// Forget a heuristic (P19).
    Forget(Xid),
}

/// From one participant to the coordinator.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum ToCoordinator {
    /// The answer to PREPARE.
    Vote(Xid, Vote),
    /// COMMITTED is durable. After ABORT under presumed commit: the branch is not prepared, and never will be again.
    Ack(Xid),
    /// COMMIT for a branch that should be known here and is not (P8).
    LostState(Xid),
    /// What became of this branch (section 5)?
    Inquire(Xid),
    /// The branch was decided by hand: `Commit` or `Abort`.
    Report(Xid, Heuristic),
    /// FORGOTTEN is durable, or the branch is unknown.
    ForgetAck(Xid),
}

/// How an agent's operation, its list of branches, begins (section 15).
pub const BRANCH_LIST_PREFIX: &str = "covenant-sql/";

/// Whether the operation is meant for a database agent.
#[must_use]
pub fn is_branch_list(operation: &[u8]) -> bool {
    operation.starts_with(BRANCH_LIST_PREFIX.as_bytes())
}

/// How the list of an XA resource's branches begins (section 17).
pub const RESOURCE_LIST_PREFIX: &str = "covenant-xa/";

/// Whether the operation lists branches that the caller has prepared in an XA resource, and finishes itself.
#[must_use]
pub fn is_resource_list(operation: &[u8]) -> bool {
    operation.starts_with(RESOURCE_LIST_PREFIX.as_bytes())
}

/// Whether the operation is a list of either kind. Only Execute takes one, and a COMMIT record always keeps it.
#[must_use]
pub fn is_list(operation: &[u8]) -> bool {
    is_branch_list(operation) || is_resource_list(operation)
}
