//! The rules of Covenant: two-phase commit as two pure state machines.
//!
//! [`Coordinator`] is section 3 of protocol.md with inquiry (5), forgetting (6), the callers' boundary (7)
//! and sessions (8); [`Participant`] is section 4. Both take plain values in (`step(now, event)`) and give
//! plain values out (a list of effects): no clock, no randomness, no channel, no wire type. Durability is an
//! event: a machine emits `Append` and waits; only `Durable` makes it emit what depends on the record. So no
//! caller of this crate can send before the force (S5), and every crash between two effects can be written
//! down in a test.
//!
//! *Architecture invariant:* a step never fails. An invalid message from a peer gives an `Alarm` effect. An impossible
//! internal state fails an `assert!`, also in release builds.
//!
//! What is not here: bytes (covenant-codec), disks (covenant-journal), sockets (the two drivers).

#![no_std]

extern crate alloc;

mod backoff;
mod by_id;
pub mod coordinator;
mod ids;
mod limits;
mod message;
pub mod orders;
pub mod participant;
mod record;
mod repeated_lines;
#[cfg(test)]
mod test_table;
mod timer_queue;
mod trace;
mod words;
mod xid_map;

pub use backoff::Backoff;
pub use coordinator::Coordinator;
pub use ids::{
    Floor, IdError, Incarnation, Lineage, Lsn, MAX_ID_BYTES, Millis, Name, Presumption, TransactionId,
    UnixMillis, Xid,
};
pub use limits::{Limits, RetentionLimits};
pub use message::{
    BRANCH_LIST_PREFIX, Hello, RESOURCE_LIST_PREFIX, Seen, ToCoordinator, ToParticipant, is_branch_list,
    is_list, is_resource_list,
};
pub use participant::Participant;
pub use record::{BranchRecord, Collecting, Control, Operator, Outcome, Quarantined, Record};
pub use repeated_lines::RepeatedLines;
pub use trace::{Noted, Trace, TraceContext};
pub use words::{
    AbortReason, BranchState, Decision, Fingerprint, Heuristic, NoReason, OutcomeKind, UnknownCause, Vote,
    Wait,
};
pub use xid_map::XidMap;
