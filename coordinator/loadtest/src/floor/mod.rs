//! The floor: the messages and the forced bytes of a transfer, with no protocol behind them.
//!
//! The floor's coordinator takes Execute, sends PREPARE, forces a
//! record of COMMIT's size when the votes are in, answers, sends COMMIT, and appends a record of END's size after the ACKs; the
//! floor's ledger forces a record of PREPARED's size before it votes and one of COMMITTED's before it acknowledges. Services,
//! messages, frames and connections are the shipped ones. No state survives, nothing is checked, and nothing ever aborts:
//! it is what transport and log cost by themselves.

mod coordinator;
mod ledger;
mod log;

use serde::{Deserialize, Serialize};

pub(crate) use log::{LogKind, Sizes};

/// What one process of the floor does.
#[derive(Serialize, Deserialize)]
pub(crate) struct Job {
    /// Whom to join as a ledger; `None` for the coordinator itself.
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
