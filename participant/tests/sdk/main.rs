//! Tests the SDK through its public API: the suite on an in-memory resource, and the driver against a scripted
//! coordinator. No real log or coordinator is involved.

#![allow(clippy::unwrap_used, reason = "all of it is tests")]

mod conformance;
mod crashing;
mod joining;
mod leaving;
mod logged;
mod script;
mod shelf;
mod voting;
