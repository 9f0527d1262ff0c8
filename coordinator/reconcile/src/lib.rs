//! Compares ledgers, sagas, events and notifications with their coordinator's decisions: the library behind `covenant reconcile`.
//!
//! It only reads, and may run under load. Each difference at a ledger comes with the commands that settle it.

mod correction;
mod difference;
mod events;
mod judge;
mod ledgers;
mod sagas;
mod scan;

pub use difference::Difference;
pub use events::{EventScope, reconcile_events};
pub use ledgers::Ledger;
pub use sagas::reconcile_sagas;
pub use scan::{DIFFERENCES, Report, reconcile};
