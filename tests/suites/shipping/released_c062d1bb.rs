//! The log that release c062d1bb kept in PostgreSQL goes on, and its reports of site backups keep their meaning.
//! `tests/fixtures/write-c062d1bb` wrote the fixture and shows what is in it.

use std::fs::read_to_string;

use covenant_tests::databases::Database;
use covenant_tests::etcd;
use covenant_tests::prelude::*;

use super::released::{clock_after, unpack};
use super::released_losses::{load, order};

const FIXTURE: &str = "c062d1bb";

/// The hours from the last site backup until the next is due.
async fn hours_between_backups(coordinator: &Server) -> Result<f64> {
    let samples = coordinator.samples().await?;
    let last = samples.value("covenant_site_backup_timestamp_seconds")?;
    let due = samples.value("covenant_site_backup_due_timestamp_seconds")?;
    Ok(((due - last) / 3_600.0).round())
}

#[tokio::test]
async fn a_directory_knows_when_the_next_site_backup_is_due() -> Result<()> {
    let fixture = unpack(FIXTURE)?;
    let (clock, _) = clock_after(fixture.path(), 1)?;
    let launch = Launch::coordinator(&fixture.path().join("alone"))?.watched()?;
    let coordinator = clock.governs(launch).start().await?;
    assert_eq!(hours_between_backups(&coordinator).await?, 5.0);
    Ok(())
}

/// The coordinator has no directory, so all that it knows comes from the release's rows.
#[tokio::test(flavor = "multi_thread")]
async fn a_log_in_postgres_opens_whole_and_takes_the_next_order() -> Result<()> {
    let fixture = unpack(FIXTURE)?;
    let (log, databases) = tokio::try_join!(Database::postgres("log", &[]), load(fixture.path(), "site"))?;
    let dump = read_to_string(fixture.path().join("site-log.sql"))?;
    log.session().await?.run(&dump).await?;
    let (clock, _) = clock_after(fixture.path(), 1)?;
    let launch = Launch::coordinator(&fixture.path().join("today"))?.watched()?;
    let launch = launch.argument(format!("--log={}", log.url()));
    let coordinator = clock.governs(databases.iter().fold(launch, Launch::with_database));
    let coordinator = coordinator.start().await?;
    // A log from a dump may be a clone, so an operator must accept it.
    eventually(async || contains(&coordinator.launch().cluster().await?.problem, &["LOG_MOVED"])).await?;
    let said = coordinator.exits(4, "status").await?.stderr;
    let accept = said
        .split('`')
        .find_map(|part| part.strip_prefix("covenant log accept"));
    let flags = accept.with_context(|| said.clone())?;
    covenant(format!("log accept --yes {flags}")).exits(0).await?;
    etcd::owner(&[coordinator.launch()]).await?;

    assert_eq!(hours_between_backups(&coordinator).await?, 7.0);
    eventually(async || {
        let status = coordinator.json(1, "status").await?;
        status.row("needs", "code=NO_STANDBY")?;
        status.has("joined=2 total_needs=1")
    })
    .await?;
    for key in ["first", "second"] {
        let shown = coordinator.exits(0, &format!("tx show --key {key}")).await?;
        shown.prints(&["COMMITTED"])?;
    }
    order(&coordinator, &databases, "third", 0)
        .await?
        .prints(&["placed order 3"])?;
    let events = coordinator.exits(0, "event tail --from oldest").await?.stdout;
    assert_eq!(events.matches("OrderPlaced").count(), 3, "{events}");
    coordinator.exits(0, "audit verify").await.map(drop)
}
