//! The harness for tests that run the shipped binary as real processes.
//!
//! A test imports the [`prelude`], starts a [`Cluster`] and runs commands against it; [`command`] has examples. Programs
//! that tests need are listed in `tests/install-packages`. tests/README.md says where a test goes.
//!
//! A killed process leaves the page cache behind, so only the power cuts in `tests/soak` show the loss of unsynced data.
//! Only the simulation shows a network that reorders.

pub mod binary;
pub mod browser;
pub mod call_stream;
pub mod checks;
pub mod cluster;
pub mod collector;
pub mod command;
pub mod console;
pub mod databases;
pub mod etcd;
pub mod expect;
pub mod faults;
pub mod grpc_frames;
pub mod load;
pub mod machine;
pub mod markdown;
pub mod metrics;
pub mod network;
pub mod offline;
pub mod old_log;
pub mod partial_calls;
pub mod postgres;
pub mod process;
pub mod production;
pub mod prometheus;
pub mod python;
pub mod relay;
pub mod rogue;
pub mod server;
pub mod snapshot;
pub mod store;
pub mod strace;
pub mod tier;
pub mod tls;
pub mod transfer;
pub mod wait;
pub mod wrong;

// Cargo.toml says why it is a dependency.
use tracing_subscriber as _;

pub use cluster::{Cluster, Who};
pub use command::{Cmd, Ran, covenant, program, shell};
pub use process::Process;
pub use server::{Launch, Server};
pub use transfer::Transfer;
pub use wait::{eventually, wait_until};

/// What nearly every test uses.
pub mod prelude {
    pub use std::time::Duration;

    pub use anyhow::{Context, Result, bail, ensure};
    pub use serde_json::Value;

    pub use crate::binary::{binary, repository, scratch};
    pub use crate::cluster::{LEDGER_A, LEDGER_B, OPENING, Plan, QUIET_TIMEOUT, TRANSFER, WAIT_LIMIT};
    pub use crate::expect::{Fields, IsOutcome, contains};
    pub use crate::{Cluster, Cmd, Launch, Process, Ran, Server, Transfer, Who};
    pub use crate::{covenant, eventually, markdown, program, shell, tier, wait_until};
}
