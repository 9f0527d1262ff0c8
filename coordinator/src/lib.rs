//! The coordinator server: it runs the state machine of `covenant-rules` on a forced log, and serves it over gRPC.
//!
//! One loop owns all state. That state is divided by subject, and no subject knows the loop:
//!
//! | module | what it keeps |
//! |---|---|
//! | `transactions` | callers, participants' sessions, their queues, and the archive of outcomes |
//! | `databases` | the agents' reports, lock waits, claimed keys, and what a cold start still waits for |
//! | `sagas` | the saga machine, stored definitions, and the services that run actions and HTTP steps |
//! | `feed` | events, their consumers' positions and dead letters, and the list of lost commits |
//! | `operators` | counters, spans and etags |
//! | `storage` | the journal that all subjects share: its appends, its checkpoints, its replay, and its crash points |
//!
//! These modules are above the subjects. `driver` and `grpc` are divided by the same subjects.
//!
//! | module | what it does |
//! |---|---|
//! | `driver` | runs the loop, and does the work that steps a machine, and so can affect every subject |
//! | `monitoring` | reads the loop's state for the metrics and the status |
//! | `grpc` | validates each call, hands it to the loop, and builds the wire form of the answer |
//! | `lifecycle` | starts the process, stands by in a cluster, runs the loop, and stops |
//!
//! [`config`], `clock`, `error` and `refusal` are below all of them. `ARCHITECTURE.md` follows a transaction through the files.
//!
//! Section numbers and rule names in comments, such as "section 5", R3 or Q1, are those of `docs/reference/protocol.md`.
//!
//! *Architecture invariant:* nothing that must finish lives in a handler. A handler puts an input into the
//! loop and waits for the answer; a caller that disconnects changes nothing.

pub mod backup;
mod clock;
pub mod config;
mod databases;
mod driver;
mod error;
mod feed;
mod grpc;
mod lifecycle;
mod monitoring;
mod operators;
mod refusal;
mod sagas;
mod storage;
mod transactions;

pub use config::Config;
pub use driver::Unfinished;
pub use error::Error;
pub use lifecycle::incarnation::{Listeners, Ready};
pub use lifecycle::restore::renew_lineage;
pub use lifecycle::server::{Setup, serve_with};
pub use lifecycle::site::{Site, renew_site};
pub use sagas::http_steps::{HttpService, HttpServices};
