//! Decides what the coordinator does about a database that has lost commits, as after a restore or a failover.
//!
//! A database that lacks a retained commit is admitted only after the loss is listed, and the commit's business key is
//! refused until an operator has *settled* the loss, that is, has corrected the data and said so. [`LossMachine`] makes
//! every such decision. It reads no clock and does no I/O, so the coordinator and `tests/simulations/agents` run the
//! same code.
//!
//! The evidence in a database goes back together with its data:
//!
//! * A *proof* is a row that a branch writes. It is visible exactly when the branch has committed.
//! * The *low-water mark* is a place in the order of attempts. The database has every commit below it, so their proofs
//!   may be deleted.
//! * The *position* is the highest record number of the coordinator's log that the database's agent has stored.
//! * A *partner* is another database with which it has shared commits. It stores them when it deletes their proofs.
//!
//! Before each session, the agent looks for the commits above its mark, and reports those that it lacks: its
//! *inventory*. A commit that it finds gone before it has acknowledged it is a *hazard* instead, which the commit
//! protocol keeps until an operator forgets it. docs/internals/losses.md has the whole design.

mod claims;
mod commits;
mod inventory;
mod kind;
mod list;
mod machine;
mod other_logs;
pub mod partners;
mod proofs;
mod scans;
mod settlement;
mod snapshots;
#[cfg(test)]
mod tests;

pub use claims::LostKey;
pub use commits::{Missing, next_attempts};
pub use covenant_proto::log::v1::LossRecord;
pub use covenant_proto::v1::Loss;
pub use inventory::{Inventory, Report};
pub use kind::Kind;
pub use list::Losses;
pub use machine::{Archive, Changes, Facts, KeyRefusal, LossMachine, SWEEP_GRACE_MS, hazards};
pub use other_logs::{
    Evidence, LogsReport, MAX_DATABASES, MAX_OTHER_BRANCHES, MAX_OTHER_LOGS, OtherLogs, OwnLog, Remains,
};
pub use scans::{Scan, Scans};
pub use settlement::{Obstacle, Settling, Step};
pub use snapshots::is_uncommitted;
