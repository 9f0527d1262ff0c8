//! PostgreSQL as a participant, against a real server: the SDK's contract, and every way in which a database may fail it.
//!
//! It cannot show what a power cut does to the server's own files; PostgreSQL answers for those.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on ends")]
#![allow(
    clippy::print_stdout,
    reason = "what a test met is for whoever reads why it failed"
)]

mod by_hand;
mod check;
mod contract;
mod cuts;
mod hosts;
mod ledger;
mod processes;
mod relays;
mod server;
mod shop;
mod starts;
mod traps;
