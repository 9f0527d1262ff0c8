//! Runs real processes under load while injecting faults chosen by a seed.
//!
//! A coordinator and some ledgers run unmodified, beside a service on the action library. Callers send transfers with
//! and without events, read-only assertions, overdrafts, aborts, different content under the same id, and sagas
//! ([`orders`]). They retry each id until it has an answer, and a reader follows the feed. Meanwhile a plan derived from the
//! seed kills and pauses processes, cuts *lines* (connections to the coordinator), fills disks and steps wall clocks.
//! Then the faults end and every id is queried; all servers are killed and restarted, and every id is queried again.
//! Finally the checker compares the answers with the ledgers, the service and the feed.
//!
//! With `--restore` the load ends with the loss of a server, which is then repaired as the runbook says ([`restore`]).
//!
//! With `--databases` the load is a bank on the applications' own SQL instead ([`databases`]).
//!
//! Lines are cut either by a proxy in each, with all processes on one host, or between network namespaces, in one
//! direction or both.
//!
//! The same seed gives the same plan but not the same timing, so a failed seed may pass the next time. Chaos does not
//! cover the loss of unsynced data (the page cache survives a kill), or clocks that run at different rates.

mod accidents;
pub mod bookings;
pub mod callers;
pub mod checker;
#[cfg(test)]
pub(crate) mod checker_tests;
pub mod databases;
pub mod feed;
pub mod history;
mod inject;
pub mod lines;
pub mod loss_checks;
pub mod nodes;
pub mod options;
pub mod order_checks;
pub mod orders;
pub mod plan;
pub mod replicas;
pub mod restore;
pub mod run;
pub mod summary;
mod takeover;
