//! Tests an in-process server against scripted participants, over real gRPC.
//!
//! These tests cannot show the effect of a kill or a power cut, nor that records are forced. The workspace's tests/
//! does that, the latter under strace.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod agents;
mod callers;
mod connections;
mod corruption;
mod databases;
mod findings;
mod keeping;
mod local_agents;
mod played;
mod reflection;
mod resources;
mod streams;
mod transactions;
