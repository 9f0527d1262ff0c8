//! Runs real processes under load and faults, and checks what they have told and stored.
//!
//! [`chaos`] kills, pauses and disconnects them. [`power`] replays their writes, and loses those that were not synced.

pub mod chaos;
pub mod power;
pub mod report;
