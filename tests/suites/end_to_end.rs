//! The shipped command, tested with real processes.
//!
//! Cargo runs test programs one after the other. These tests are one program, so their waits overlap, and the
//! generic code that they share is compiled once.

mod cluster;
mod databases;
mod events;
mod harness;
mod http;
mod load;
#[cfg(feature = "long")]
mod long;
mod monitoring;
mod operations;
mod page;
mod participants;
mod postgres;
mod protocol;
mod sagas;
mod security;
mod shipping;
