//! Tests the journal through its public interface.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on ends")]

mod backup;
mod chain;
mod common;
mod contract;
mod crash;
mod disk;
mod lost_tail;
mod quarantine;
mod segment_end;
mod values;
