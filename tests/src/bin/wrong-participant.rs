//! Runs a participant that follows the rules, or breaks one on purpose: see `covenant_tests::wrong`.

use clap::Parser;
use covenant_tests::wrong::{Args, run};

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    run(Args::parse()).await
}
