//! Decides what the coordinator does about a database that has lost commits (docs/internals/losses.md).
//!
//! A database that lacks a retained commit is admitted only after the loss is listed, and the commit's key is refused
//! until an operator has settled the loss. [`LossMachine`] makes every such decision. It reads no clock and does no I/O, so
//! the coordinator and `tests/simulations/agents` run the same code. The agent's side begins at `covenant_agent::joining`.

mod claims;
mod commits;
mod inventory;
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
mod time;

pub use claims::{Claims, LostKey};
pub use commits::Missing;
pub use commits::{attempts_to_compare, known_since, listed_operation, log_created};
pub use covenant_proto::log::v1::LossRecord;
pub use covenant_proto::v1::Loss;
pub use inventory::Inventory;
pub use list::{Losses, of_view};
pub use machine::{
    Archive, Changes, Facts, KeyRefusal, LossMachine, Remembered, Report, SWEEP_GRACE_MS, hazards,
};
pub use other_logs::{
    Evidence, MAX_DATABASES, MAX_OTHER_BRANCHES, MAX_OTHER_LOGS, OtherLogs, OwnLog, Remains, log_began,
};
pub use scans::{Scan, Scans};
pub use settlement::{Obstacle, Settling, Step};
pub use snapshots::is_uncommitted;
