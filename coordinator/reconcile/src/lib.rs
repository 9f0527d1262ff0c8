//! Compares ledgers with their coordinator's decisions: the library behind `covenant reconcile`.
//!
//! It only reads, and may run under load. Each difference comes with the commands that settle it.

mod correction;
mod difference;
mod judge;
mod ledgers;
mod scan;

pub use difference::Difference;
pub use ledgers::Ledger;
pub use scan::{Report, reconcile};
