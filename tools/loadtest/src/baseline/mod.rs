//! Runs the baseline, which sends and forces the same bytes as a transfer but has no protocol logic.
//!
//! The baseline's coordinator takes Execute, sends PREPARE, forces a record of COMMIT's size when the votes are in,
//! answers, sends COMMIT, and appends a record of END's size after the ACKs. The baseline's ledger makes a record of
//! PREPARED's size durable before it votes, and one of COMMITTED's size before it acknowledges. Services, messages,
//! frames and connections are the real ones. Nothing is kept, checked or aborted, so the baseline measures only transport
//! and log.

mod coordinator;
mod ledger;
mod log;

use serde::{Deserialize, Serialize};

pub(crate) use log::{LogKind, Sizes};

/// What one process of the baseline does.
#[derive(Serialize, Deserialize)]
pub(crate) struct Job {
    /// The coordinator that a ledger joins; `None` for the coordinator itself.
    pub(crate) coordinator: Option<String>,
    pub(crate) directory: String,
    pub(crate) log: LogKind,
    pub(crate) sizes: Sizes,
}

pub(crate) async fn serve(name: &str, job: Job) -> anyhow::Result<()> {
    let directory = job.directory.as_ref();
    match job.coordinator {
        None => coordinator::run(log::Log::open(job.log, directory, job.sizes)?).await,
        Some(url) => ledger::run(name, url, log::Log::open(job.log, directory, job.sizes)?).await,
    }
}
