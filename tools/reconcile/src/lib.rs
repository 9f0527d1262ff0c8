//! Compares ledgers, databases, sagas, events and notifications with their coordinator's decisions: the library behind `covenant reconcile`.
//!
//! A comparison only reads, and may run under load. Each difference at a ledger comes with the commands that settle it, and
//! [`book`] sends all those corrections that are known in full.

mod advice;
mod affected;
mod apply;
mod booking;
mod committed;
mod correction;
mod databases;
mod difference;
mod events;
mod id;
mod judge;
mod ledgers;
mod legs;
mod obsolete;
mod report;
mod reservations;
mod sagas;
mod scan;
mod steps;

pub use advice::Advice;
pub use affected::AFFECTED;
pub use apply::{Correction, MAX_NOTE_BYTES, Total, book, close_heuristics, correction_transaction};
pub use databases::reconcile_databases;
pub use difference::Difference;
pub use events::{EventScope, reconcile_events};
pub use id::is_correction_at;
pub use ledgers::Ledger;
pub use legs::{effect_legs, leg_text, parse_leg};
pub use report::{DIFFERENCES, Report};
pub use sagas::reconcile_sagas;
pub use scan::{reconcile, reconcile_uncut};
