//! The shipped command, tested with real processes.
//!
//! Cargo runs test programs one after the other. These tests mostly wait, so they are one program and their waits overlap.

mod cluster;
mod events;
mod monitoring;
mod operations;
mod page;
mod participants;
mod postgres;
mod protocol;
mod sagas;
mod security;
mod shipping;
