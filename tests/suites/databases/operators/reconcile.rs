//! `covenant reconcile` with databases, alone and beside ledgers.

use covenant_tests::databases::{Database, Databases, Manual, ORDERS};
use covenant_tests::prelude::*;

use super::restored::restore;
use super::{LONG, alice_pays, crashing, prepared};

async fn finds(databases: &Databases, difference: &str) -> Result<()> {
    eventually(async || {
        databases
            .json(1, "reconcile")
            .await?
            .row("differences", difference)
            .map(drop)
    })
    .await
}

#[tokio::test]
async fn sql_is_no_difference_but_a_database_that_cannot_be_checked_is() -> Result<()> {
    let mut databases = crashing(true).await?;
    let second = Launch::ledger(
        LEDGER_B,
        &databases.directory().join(LEDGER_B),
        &databases.coordinator.url(),
    )?;
    let second = second.start().await?;
    let first = databases.ledger.as_ref().context("a ledger")?.url();
    let with_ledgers = format!(
        "reconcile --since 2026-01-01T00:00:00Z --ledger {LEDGER_A}={first} --ledger {LEDGER_B}={}",
        second.url()
    );
    prepared(&databases, None, 1, LONG)
        .await?
        .execute()
        .await?
        .is("COMMITTED")?;
    let well = "differences=[] databases.databases=2";
    databases.shows(0, "reconcile --events --grace 1ms", well).await?;
    databases
        .covenant("backup --to c1.backup")
        .dir(databases.directory())
        .exits(0)
        .await?;
    let mut mixed = prepared(&databases, None, 2, LONG).await?;
    mixed.operations.push(alice_pays(100));
    mixed.execute().await?.is("COMMITTED")?;
    databases.json(0, &with_ledgers).await?.has(well)?;

    databases.stock.kill().await?;
    finds(&databases, "kind=DATABASE_UNAVAILABLE participant=stock").await?;
    databases
        .exits(0, "in-doubt")
        .await?
        .says(&["the branches of stock may be incomplete"])?;
    databases.stock.start().await?;

    // An old copy has neither the proofs nor the marks of the later commits.
    databases.coordinator.kill()?;
    let older = "DELETE FROM covenant_agent.proof; UPDATE covenant_agent.mark SET low_counter = 0, low_seq = 0, promised_counter = 0, promised_seq = 0";
    databases.orders.admin(older).await?;
    databases.coordinator.restart().await?;
    finds(&databases, "kind=STATE_ROLLED_BACK participant=orders").await?;
    databases
        .exits(0, "participant retire orders --reason corrected --yes")
        .await?;
    let settle = "reconcile settle --all --completed --reason corrected --yes";
    // The agent has not joined yet, and its inventory must not undo the settlement.
    databases.exits(0, settle).await?.prints(&[&mixed.id])?;
    // A proof that outlasted the settlement would bring the loss back as a doubt after the restore below.
    crate::databases::agent::has_no_proofs(&databases.stock).await?;
    databases.wait_joined().await?;
    databases.shows(0, "reconcile", well).await?;

    // The decision of the mixed transaction is lost, and only one ledger has a side of it.
    databases.coordinator.kill()?;
    restore(&mut databases).await?;
    let apply = format!("{with_ledgers} --apply --reason test --yes");
    let report = databases.shows(0, &apply, well).await?;
    report.has("corrections=[]")?;
    assert_eq!(report.list("other_side_unknown")?[..], [mixed.id.as_str()]);
    Ok(())
}

#[tokio::test]
async fn a_database_whose_agent_has_not_come_back_since_a_restart_is_not_overlooked() -> Result<()> {
    let (orders, directory) = (Database::postgres(ORDERS, &[]).await?, scratch()?);
    let launch = Launch::coordinator(&directory.path().join("c1"))?;
    let mut coordinator = launch.clone().with_database(&orders).start().await?;
    let mut transaction = Manual::begin(&covenant_client::Client::with_link(launch.link()?), LONG)?;
    transaction.prepare(&orders, "SELECT 1").await?;
    transaction.execute().await?.is("COMMITTED")?;
    coordinator.kill()?;
    let report = launch.start().await?.json(1, "reconcile").await?;
    report.has("differences.0.kind=DATABASE_UNAVAILABLE differences.0.participant=orders")
}
