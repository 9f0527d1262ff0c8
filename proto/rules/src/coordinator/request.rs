//! The requests of callers and operators.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::{
    Control, Decision, Fingerprint, Millis, Name, Outcome, Presumption, Trace, TransactionId, UnixMillis,
    Wait, Xid,
};

/// Identifies one call; the machine's reply carries the same value.
pub type RequestId = u64;

/// A caller's Execute request. The driver has already checked the bounds on sizes and counts.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Execute {
    /// The caller's id.
    pub transaction_id: TransactionId,
    /// When the caller first used the id.
    pub created: UnixMillis,
    /// The fingerprint of the request's content.
    pub fingerprint: Fingerprint,
    /// At least one, at most one per participant, sorted by participant.
    pub branches: Vec<(Name, Arc<[u8]>)>,
    /// The time allowed for the votes; at most `max_deadline_ms`.
    pub timeout_ms: Millis,
    /// When to answer.
    pub wait: Wait,
    /// The presumption that the caller asks for (C16). Two requests that differ only here are the same request.
    pub presumption: Presumption,
    /// The caller's trace context. Two requests that differ only here are the same request.
    pub trace: Trace,
}

impl Execute {
    /// The total size of its operations, in bytes.
    #[must_use]
    pub(crate) fn operation_bytes(&self) -> usize {
        self.branches.iter().map(|(_, operation)| operation.len()).sum()
    }
}

/// An admin command.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Order {
    /// Let the heuristic of a branch be forgotten (C13).
    Forget {
        /// The attempt.
        xid: Xid,
        /// Whose branch.
        participant: Name,
    },
    /// Decide an attempt whose record does not decode (Q1, Q3).
    Decide {
        /// The attempt.
        xid: Xid,
        /// The answer that its participants get from now on.
        decision: Decision,
        /// With COMMIT, the participants that commit. All others are answered ABORT.
        participants: Vec<Name>,
        /// The archived outcome of the attempt, if any.
        known: Option<Arc<Outcome>>,
    },
    /// Take new work again, although the end of the log was lost.
    ClearSuspect,
    /// A command whose record is CONTROL.
    Control(Control),
}
