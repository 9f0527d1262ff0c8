//! The site backup of release c4536543 can be restored, and its marks and losses keep their meaning.
//! `tests/fixtures/write-c4536543` wrote the fixture and shows what is in it.

use std::path::Path;

use covenant_tests::databases::{Database, Setup};
use covenant_tests::prelude::*;

use super::released::{clock_after, unpack};
use super::released_losses::{lists_the_same, load_into, order, start};

pub(super) const FIXTURE: &str = "c4536543";

pub(super) async fn servers() -> Result<[Database; 2]> {
    Ok(Setup::default().servers().await?.into())
}

/// Checks that a restored site has the order, the key and the event from before the backup, and takes the next order.
pub(super) async fn goes_on(fixture: &Path, name: &str, databases: &[Database; 2]) -> Result<()> {
    let (coordinator, _clock) = start(fixture, name, 1, databases).await?;
    coordinator.json(0, "status").await?.has("needs=[]")?;
    order(&coordinator, databases, "before", 1)
        .await?
        .says(&["AlreadyDone"])?;
    order(&coordinator, databases, "after", 0)
        .await?
        .prints(&["placed order 2"])?;
    assert_eq!(databases[0].number("SELECT count(*) FROM orders").await?, 2);
    assert_eq!(databases[1].number("SELECT n FROM stock").await?, 8);
    let events = coordinator.exits(0, "event tail --from oldest").await?.stdout;
    assert_eq!(events.matches("OrderPlaced").count(), 2, "{events}");
    coordinator.exits(0, "audit verify").await.map(drop)
}

/// Restores the fixture's backup "site" as "today", and returns the report.
pub(super) async fn restore(fixture: &Path, databases: &[Database; 2]) -> Result<Value> {
    let restore = covenant("restore --from site --data-dir today --reason test")
        .env(
            "COVENANT_DATABASES",
            databases.each_ref().map(Database::named_url).join(" "),
        )
        .dir(fixture);
    let (clock, _) = clock_after(fixture, 0)?;
    clock.governs_command(restore).json(0).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_backup_of_format_1_is_restored_whole() -> Result<()> {
    let (fixture, databases) = (unpack(FIXTURE)?, servers().await?);
    restore(fixture.path(), &databases).await?;
    goes_on(fixture.path(), "today", &databases).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_that_the_release_restored_serves_at_once() -> Result<()> {
    let fixture = unpack(FIXTURE)?;
    let databases = load_into(servers().await?, fixture.path(), "restored").await?;
    goes_on(fixture.path(), "restored", &databases).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_losses_of_a_replaced_log_refuse_keys_until_they_are_settled() -> Result<()> {
    let fixture = unpack(FIXTURE)?;
    // Without agents, which would find the losses again if the log had dropped them.
    let (mut alone, _) = start(fixture.path(), "replaced", 1, &[]).await?;
    lists_the_same(&alone, 2).await?;
    alone.kill()?;
    let databases = load_into(servers().await?, fixture.path(), "replaced").await?;
    let (coordinator, _) = start(fixture.path(), "replaced", 2, &databases).await?;
    coordinator
        .json(1, "status")
        .await?
        .row("needs", "code=LOG_REPLACED")?;
    order(&coordinator, &databases, "after", 1)
        .await?
        .says(&["KEY_LOST"])?;
    coordinator
        .exits(0, "reconcile settle --all --reversed --reason test --yes")
        .await?;
    order(&coordinator, &databases, "after", 0).await?;
    eventually(async || coordinator.json(0, "status").await?.has("needs=[]")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_log_finds_the_same_losses_and_times_in_the_releases_marks() -> Result<()> {
    let fixture = unpack(FIXTURE)?;
    let databases = load_into(servers().await?, fixture.path(), "unnoticed").await?;
    std::fs::remove_dir_all(fixture.path().join("replaced"))?;
    let (coordinator, _) = start(fixture.path(), "replaced", 1, &databases).await?;
    let released = std::fs::read_to_string(fixture.path().join("replaced.csv"))?;
    // The time of the other entry depends on which agent joins first.
    let span = released
        .lines()
        .find(|line| line.starts_with("older-"))
        .context("no span")?;
    coordinator
        .exits(1, "reconcile --csv")
        .await?
        .prints(&[span, "\nlog-"])?;
    Ok(())
}
