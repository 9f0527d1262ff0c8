//! Decides what the coordinator does about a database that has lost commits (protocol.md, A15, A16 and A23).
//!
//! A database that lacks a retained commit is admitted only after the loss is listed, and the commit's key is refused
//! until an operator has settled the loss. This crate reads no clock and does no I/O, so the coordinator and
//! `tests/agent-sim` run the same code. The agent's half of the comparison is `covenant_agent::inventory`.

mod claims;
mod commits;
mod inventory;
mod list;
mod other_logs;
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
pub use other_logs::{MAX_OTHER_BRANCHES, MAX_OTHER_LOGS, OtherLogs, OwnLog, Remains, log_began};
pub use snapshots::is_uncommitted;
