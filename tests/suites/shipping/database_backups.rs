//! Backs up and restores the ledgers in PostgreSQL and SQLite with the tools that the manual names.

use covenant_tests::postgres::Postgres;
use covenant_tests::prelude::*;

/// Ledger B has committed 1, and has 20 in doubt; it runs, and its coordinator does not.
async fn leave_in_doubt(cluster: &mut Cluster) -> Result<()> {
    cluster.commits(&Transfer::new("DONE", 1).completed()).await?;
    cluster.commits(&Transfer::new("T", 20)).await?;
    cluster.ledger_b.died_at("p.decision.received").await?;
    cluster.coordinator.kill()?;
    cluster.ledger_b.restart().await
}

async fn start(store: impl FnOnce(Launch) -> Launch) -> Result<Cluster> {
    let plan = Plan::new()?.with(Who::LedgerB, store);
    plan.crash_at(Who::LedgerB, "p.decision.received:T").start().await
}

async fn finishes_on_the_copy(cluster: &mut Cluster) -> Result<()> {
    cluster.ledger_b.restart().await?;
    cluster.ledger_b.ready().has("in_doubt=1")?;
    cluster.coordinator.restart().await?;
    cluster.wait_joined().await?;
    cluster.check(&[]).await?;
    ensure!(cluster.bob().await? == 21);
    Ok(())
}

#[tokio::test]
async fn a_backup_of_a_running_sqlite_keeps_its_promise_and_an_old_one_is_refused() -> Result<()> {
    let python = covenant_tests::python::ledger().await?;
    let mut cluster = start(|launch| launch.program(python)).await?;
    let data = cluster.ledger_b.data_dir();
    let back_up = r#"sqlite3 -readonly ledger.db ".backup copy.db""#;
    contains(
        &std::fs::read_to_string(repository().join("docs/guides/participants.md"))?,
        &[back_up],
    )?;
    leave_in_doubt(&mut cluster).await?;
    shell(back_up).dir(&data).exits(0).await?;
    let restore = || shell("rm ledger.db*; cp copy.db ledger.db").dir(&data).exits(0);
    cluster.ledger_b.kill()?;
    restore().await?;
    finishes_on_the_copy(&mut cluster).await?;

    cluster.commits(&Transfer::new("LATER", 1).completed()).await?;
    cluster.ledger_b.kill()?;
    restore().await?;
    cluster.ledger_b.respawn()?;
    cluster.coordinator.says(&["STATE_ROLLED_BACK"]).await
}

#[tokio::test]
async fn a_base_backup_with_its_wal_keeps_a_later_promise_and_a_dump_keeps_the_books() -> Result<()> {
    let mut postgres = Postgres::new(&[
        "max_prepared_transactions=64",
        "archive_mode=on",
        "archive_command=cp %p ../wal/%f",
        "restore_command=cp ../wal/%f %p",
    ])?;
    let (url, data) = (
        postgres.database("ledger").await?,
        postgres.server.data().to_owned(),
    );
    let run = |script: &str| {
        shell(script)
            .env("URL", &url)
            .dir(data.with_file_name(""))
            .exits(0)
    };
    let mut cluster = start(|launch| launch.in_database(&url)).await?;
    run("mkdir wal; chown --reference=data wal; pg_basebackup -d $URL -D base --checkpoint=fast --no-sync")
        .await?;
    leave_in_doubt(&mut cluster).await?;
    cluster.ledger_b.kill()?;
    // A stop archives the last WAL file.
    postgres.server.stop();
    run("touch base/recovery.signal; chown -R --reference=data base; rm -r data; mv base data").await?;
    postgres.server.start()?;
    finishes_on_the_copy(&mut cluster).await?;

    cluster.ledger_b.stop_cleanly().await?;
    let copy = postgres.database("copy").await?;
    run(&format!(
        "pg_dump -f dump.sql $URL; psql -v ON_ERROR_STOP=1 -f dump.sql '{copy}'"
    ))
    .await?;
    cluster.ledger_b = cluster
        .ledger_b
        .launch()
        .plain()
        .in_database(&copy)
        .start()
        .await?;
    cluster.commits(&Transfer::new("LATER", 300)).await?;
    cluster.ends_with(321).await
}
