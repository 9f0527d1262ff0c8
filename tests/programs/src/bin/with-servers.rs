//! Runs a command beside the servers that the libraries' own tests need. `tests/scripts/one` uses it.

use std::process::Stdio;

use covenant_tests::databases::with_library_servers;
use covenant_tests::prelude::*;

#[tokio::main]
async fn main() -> Result<()> {
    let mut words = std::env::args_os().skip(1);
    let name = words
        .next()
        .context("usage: with-servers PROGRAM [ARGUMENT...]")?;
    with_library_servers(Cmd::new(&name).args(words), async |command| {
        let status = command.stdin(Stdio::inherit()).into_std().status()?;
        ensure!(status.success(), "{} ended with {status}", name.display());
        Ok(())
    })
    .await
}
