//! The database agent as a pure state machine. The rules' numbers, such as A9, are those of protocol.md, section 15.
//!
//! An application runs SQL on its own connection, writes a *proof* row in the same transaction, and prepares it. So the
//! proof is visible exactly when that *branch* has committed. The agent of the database votes for such branches and
//! finishes them. Its *sweep* regularly finds those that are still prepared after their deadline, and asks the
//! coordinator about them.
//!
//! An *attempt* is one run of two-phase commit, and a *mark* is a place in the order of a log's attempts. A log is named
//! by its *lineage*, which changes when it is restored from a backup.
//!
//! The machine stores nothing. Everything that it needs after a restart is in the database or in the coordinator's log,
//! and it acts only on facts that cannot change any more. So several agents and the application may work on one branch
//! at the same time, and a request may reach the database long after its agent has died.
//!
//! The driver, in `participant/database`, owns the clock, the SQL and the session with the coordinator. [`joining`]
//! decides whether a session may begin, after an [`inventory`], and then [`progress`] decides what it may store and
//! delete. [`attestation`] decides when a vote needs no query.
//!
//! The coordinator's side of the rules is here too: [`Verdict`], [`may_fence`], [`Abandoned`] and [`LostTail`].
//! [`scan`] applies the same verdicts to XA resources, which have no agent.

#![no_std]

extern crate alloc;

pub mod attestation;
mod branch;
mod event;
mod fencing;
pub mod inventory;
mod job;
pub mod joining;
mod lost_tail;
mod machine;
mod overdue;
pub mod progress;
pub mod scan;
mod server;
#[cfg(test)]
mod tests;
mod verdict;
pub mod xa;

pub use branch::{BranchId, Marks};
pub use event::{Answer, Effect, Event, Finding, Request, Task};
pub use fencing::{Abandoned, Leftover, may_fence};
pub use lost_tail::{LostTail, MAX_EXPLAINED, UNCHECKED_HEADER};
pub use machine::{Agent, Limits};
pub use overdue::Overdue;
pub use server::ServerKind;
pub use verdict::{Undecided, Verdict};
