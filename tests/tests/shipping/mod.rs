//! Tests what is shipped: each way to install, the files of deploy/, first starts, and compatibility with the release.

mod containers;
mod database_backups;
pub(crate) mod deploy;
mod first_start;
mod format_6;
mod formats_4_5;
mod go_back;
pub(crate) mod install;
mod released;
mod released_losses;
mod released_program;
mod released_questions;
mod released_resources;
mod released_services;
mod released_sites;
mod shop;

use covenant_tests::prelude::*;
use covenant_tests::server::READY_TIMEOUT;

/// Starts a server and waits for its ready line.
async fn start(server: Cmd) -> Result<(Process, Value)> {
    let mut process = server.spawn()?;
    let ready: Value = process.first_line(READY_TIMEOUT).await?.parse()?;
    ready.has("ready=true")?;
    Ok((process, ready))
}
