//! The grants of a backup, the rows of marks and the keys on etcd that release a3990fa2 added keep their meaning.
//! `tests/fixtures/write-a3990fa2` wrote the fixture and shows what is in it.

use std::fs::{File, read_to_string};

use covenant_tests::databases::Database;
use covenant_tests::etcd::{self, Etcd};
use covenant_tests::prelude::*;

use super::released::{clock_after, unpack};
use super::released_losses::{load_into, start};
use super::released_sites::{goes_on, restore, servers};

const FIXTURE: &str = "a3990fa2";

#[tokio::test(flavor = "multi_thread")]
async fn a_site_backup_is_restored_whole_and_names_the_grants_that_it_lacks() -> Result<()> {
    let (fixture, databases) = (unpack(FIXTURE)?, servers().await?);
    let report = restore(fixture.path(), &databases).await?;
    let statements = report.column("settings", "statement")?;
    ensure!(
        statements.contains(&"GRANT SELECT (`n`) ON `stock` TO 'app'@'%';"),
        "{report}"
    );
    goes_on(fixture.path(), "today", &databases).await
}

/// Whether a new log finds in these dumps what the release found, without the rows of marks whose tags begin with `dropped`.
async fn finds_the_same(servers: &[Database; 2], dumps: &str, dropped: Option<char>) -> Result<bool> {
    let fixture = unpack(FIXTURE)?;
    let [orders, stock] = servers;
    orders
        .run("DROP SCHEMA IF EXISTS covenant_agent CASCADE; DROP TABLE IF EXISTS orders")
        .await?;
    stock.admin("DROP DATABASE stock; CREATE DATABASE stock").await?;
    load_into(servers.clone(), fixture.path(), dumps).await?;
    if let Some(letter) = dropped {
        for (database, marks) in [(orders, "covenant_agent.mark"), (stock, "covenant_mark")] {
            let delete = format!("DELETE FROM {marks} WHERE tag LIKE '{letter}%'");
            database.run(&delete).await?;
        }
    }
    let (coordinator, _clock) = start(fixture.path(), "new", 1, servers).await?;
    let today = coordinator.exits(1, "reconcile --csv").await?.stdout;
    let released = read_to_string(fixture.path().join(format!("{dumps}.csv")))?;
    // The later columns have a sentence, and a time that depends on which agent joins first.
    let entries = |csv: &str| {
        Vec::from_iter(
            csv.lines()
                .map(|line| Vec::from_iter(line.split(',').take(6)).join(",")),
        )
    };
    Ok(entries(&today) == entries(&released))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rows_of_partners_and_of_closed_logs_tell_which_database_is_behind() -> Result<()> {
    let servers = servers().await?;
    for dumps in ["intact", "behind", "closed"] {
        ensure!(finds_the_same(&servers, dumps, None).await?, "{dumps}");
    }
    for (dumps, letter) in [("behind", 'p'), ("closed", 'x')] {
        let is_same = finds_the_same(&servers, dumps, Some(letter)).await?;
        ensure!(!is_same, "{dumps} does not depend on the rows of {letter}");
    }
    Ok(())
}

/// The owner's lease lasts ten minutes, so only the doubt can end it.
#[tokio::test]
async fn a_standby_reads_the_members_databases_and_takes_over_after_a_doubt() -> Result<()> {
    let (etcd, fixture) = (Etcd::start(1, "").await?, unpack(FIXTURE)?);
    let path = |name: &str| fixture.path().join(name);
    let write = |name| etcd.ctl("txn").stdin(File::open(path(name))?).output();
    write("keys")?;
    let (clock, _) = clock_after(fixture.path(), 1)?;
    let launch = clock.governs(Launch::coordinator(&path("owner"))?);
    let standby = launch.argument("--log").argument(etcd.url()).start().await?;
    eventually(async || {
        let cluster = standby.covenant("cluster list -o json").await?.json()?;
        cluster.has("term=1")?;
        for name in ["orders", "stock"] {
            cluster.row("lacked_databases", &format!("database={name} owner_reaches=true"))?;
        }
        Ok(())
    })
    .await?;

    write("doubt")?;
    etcd::owner(&[standby.launch()]).await?;
    let events = standby.exits(0, "event tail --from oldest").await?.stdout;
    assert_eq!(events.matches("OrderPlaced").count(), 2, "{events}");
    Ok(())
}
