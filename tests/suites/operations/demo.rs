//! `covenant demo` ends well, says so last, and leaves nothing behind unless `--keep` asks for it.
//!
//! The demo checks its own steps; here only its verdict counts.

use covenant_tests::prelude::*;
use covenant_tests::process::{Family, signal};
use rustix::process::Signal;

#[tokio::test]
async fn the_demo_ends_well_says_so_last_and_leaves_no_process() -> Result<()> {
    let family = Family::new()?;
    let ran = family.adopt(covenant("demo")).exits(0).await?;
    let last = ran.stdout.lines().last().unwrap_or_default();
    ensure!(last.starts_with("Verdict: every check held"), "{last}");
    ran.prints(&["(a)", "(b)", "(c)", "(d)", "(e)", "(f)", "blocked by the crash"])?;
    ran.prints(&["(g)", "got it 2 times", "1 e-mail and 1 push"])?;
    family.left_nothing()
}

#[tokio::test]
async fn the_story_is_the_same_with_a_ledger_in_a_database() -> Result<()> {
    let family = Family::new()?;
    let demo = family.adopt(covenant("demo --ledgers sled,postgres"));
    demo.exits(0).await?;
    family.left_nothing()
}

#[tokio::test]
async fn a_demo_that_is_killed_takes_its_processes_with_it() -> Result<()> {
    let family = Family::new()?;
    let mut demo = family.adopt(covenant("demo")).spawn()?;
    family.counts(4..=4).await?;
    demo.kill()?;
    family.counts(0..=0).await
}

#[tokio::test]
async fn the_demo_that_is_kept_leaves_three_processes_that_answer() -> Result<()> {
    let family = Family::new()?;
    let report = family.adopt(covenant("demo --keep")).json(0).await?;
    report.has("passed=true failed=0")?;
    assert_eq!(family.running().len(), 3);
    let url = |name: &str| report.row("kept.processes", &format!("name={name}"))?.text("url");
    let get = covenant("tx get T100 --endpoint").arg(url("coordinator")?);
    get.json(0).await?.has("outcome=COMMITTED")?;
    let mut sum = 0.0;
    for name in [LEDGER_A, LEDGER_B] {
        let listed = covenant("accounts --ledger").arg(url(name)?).json(0).await?;
        sum += listed.number("accounts.0.posted")?;
    }
    assert_eq!(sum, 500_000.0);
    for id in family.running() {
        report.row("kept.processes", &format!("process_id={id}"))?;
        signal(id, Signal::TERM)?;
    }
    family.counts(0..=0).await?;
    Ok(std::fs::remove_dir_all(report.text("kept.directory")?)?)
}
