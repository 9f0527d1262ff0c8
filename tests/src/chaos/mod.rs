//! Runs real processes under load while injecting faults chosen by a seed.
//!
//! A coordinator and some ledgers run unmodified. Callers send transfers, read-only assertions, overdrafts, aborts and
//! different content under the same id, and retry each id until it has an answer. Meanwhile a plan derived from the
//! seed kills and pauses processes, cuts *lines* (connections to the coordinator), fills disks and steps wall clocks.
//! Then the faults end and every id is queried; all servers are killed and restarted, and every id is queried again.
//! Finally the checker compares the answers with the ledgers.
//!
//! Lines are cut either by a proxy in each, with all processes on one host, or between network namespaces, in one
//! direction or both.
//!
//! The same seed gives the same plan but not the same timing, so a failed seed may pass the next time. Chaos does not
//! cover the loss of unsynced data (the page cache survives a kill), or clocks that run at different rates.

pub mod callers;
pub mod checker;
#[cfg(test)]
mod checker_tests;
pub mod clock;
pub mod dice;
pub mod disk;
pub mod history;
pub mod hosts;
mod inject;
pub mod lines;
pub mod nodes;
pub mod plan;
pub mod private;
pub mod proxy;
pub mod replicas;
pub mod run;
pub mod summary;
mod take_over;
