//! Answers the agents of databases from the machine and the archive, and acts on their reports.

mod cold_start;
pub(super) mod holds;
mod leftovers;
mod lock_waits;
pub(super) mod lost_commits;
pub(super) mod scans;
mod verdicts;
