//! A participant whose data is older than what it acknowledged cannot join, at any start. The newest data still can,
//! and an operator may knowingly accept the older.

use std::path::Path;

use covenant_tests::postgres::{Postgres, connect};
use covenant_tests::prelude::*;
use covenant_tests::python;

/// How often the older state is started; the coordinator restarts before the last time.
const STARTS: usize = 3;

/// Waits until this ledger was told that it is too old, and sees that it has not joined.
async fn is_refused(cluster: &Cluster, older: &mut Server) -> Result<()> {
    let why = ["lacks commits that it acknowledged"];
    older.says(&why).await?;
    let shown = cluster.json(0, "participant show ledger-b").await?;
    shown.has("joined=false")?;
    let status = cluster.json(1, "status").await?;
    status.has("needs.0.code=STATE_ROLLED_BACK")?;
    shell(status.text("needs.0.next")?).exits(0).await?.prints(&why)
}

/// Three transfers of 100, the second and third of them after `older` was made of ledger B's data. The older state is refused,
/// and the last one goes on.
async fn only_the_last_state_joins(
    mut cluster: Cluster,
    make_older: impl AsyncFnOnce(&Launch) -> Result<Launch>,
) -> Result<(Cluster, Launch)> {
    let mut told = vec![cluster.commits(&Transfer::new("T1", 100)).await?];
    cluster.quiet(QUIET_TIMEOUT).await?;
    cluster.ledger_b.stop_cleanly().await?;
    let older = make_older(cluster.ledger_b.launch()).await?;
    cluster.ledger_b.restart().await?;
    told.push(cluster.commits(&Transfer::new("T2", 100)).await?);
    cluster.quiet(QUIET_TIMEOUT).await?;
    cluster.ledger_b.stop_cleanly().await?;
    for start in 1..=STARTS {
        if start == STARTS {
            cluster.coordinator.kill_and_restart().await?;
        }
        let mut started = older.start().await?;
        is_refused(&cluster, &mut started).await?;
        started.stop_cleanly().await?;
    }
    cluster.ledger_b.restart().await?;
    cluster.wait_joined().await?;
    told.push(cluster.commits(&Transfer::new("T3", 100)).await?);
    let world = cluster.check(&told).await?;
    assert_eq!(world.account("bob")?.posted, 300);
    Ok((cluster, older))
}

/// A ledger on a copy of this one's directory.
async fn copied(ledger: &Launch, coordinator: &str, to: &Path) -> Result<Launch> {
    program("cp -a").arg(ledger.data_dir()).arg(to).output()?;
    Launch::ledger(LEDGER_B, to, coordinator)
}

#[tokio::test]
async fn a_copy_of_a_directory_is_refused_at_every_start_and_the_original_joins() -> Result<()> {
    let cluster = Cluster::start().await?;
    let (url, copy) = (cluster.coordinator.url(), cluster.directory().join("copy"));
    let (cluster, _) =
        only_the_last_state_joins(cluster, async |last| copied(last, &url, &copy).await).await?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn an_empty_ledger_in_the_place_of_another_needs_a_person_until_that_is_back() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.commits(&Transfer::new("T", 100)).await?;
    cluster.quiet(QUIET_TIMEOUT).await?;
    cluster.ledger_b.stop_cleanly().await?;
    let (url, empty) = (cluster.coordinator.url(), cluster.directory().join("empty"));
    let mut wrong = Launch::ledger(LEDGER_B, &empty, &url)?.start().await?;
    cluster.wait_joined().await?;
    let status = cluster.json(1, "status").await?;
    let need = &status["needs"][0];
    need.has("code=LINEAGE_CHANGED participant=ledger-b")?;
    wrong.stop_cleanly().await?;
    cluster.ledger_b.restart().await?;
    cluster.wait_joined().await?;
    cluster.exits(0, "status").await?;
    Ok(())
}

#[tokio::test]
async fn a_copy_of_a_python_ledger_is_refused_at_every_start_and_the_original_joins() -> Result<()> {
    let words = python::ledger().await?;
    let program = words.clone();
    let plan = Plan::new()?.with(Who::LedgerB, |launch| launch.program(program));
    let cluster = plan.start().await?;
    let (url, copy) = (cluster.coordinator.url(), cluster.directory().join("copy"));
    let make = async |last: &Launch| Ok(copied(last, &url, &copy).await?.program(words));
    only_the_last_state_joins(cluster, make).await?;
    Ok(())
}

#[tokio::test]
async fn a_restored_database_is_refused_until_an_operator_takes_it_and_its_books_are_then_put_right()
-> Result<()> {
    let server = Postgres::shared()?;
    let database = server.database("last").await?;
    let plan = Plan::new()?.with(Who::LedgerB, |launch| launch.in_database(&database));
    let cluster = plan.start().await?;
    let (url, nowhere) = (cluster.coordinator.url(), cluster.directory().join("none"));
    let make = async |_: &Launch| {
        let admin = connect(&server.server.url("postgres")).await?;
        admin
            .batch_execute("CREATE DATABASE restored TEMPLATE last")
            .await?;
        let restored = server.server.url("restored");
        Ok(Launch::ledger(LEDGER_B, &nowhere, &url)?.in_database(&restored))
    };
    let (mut cluster, older) = only_the_last_state_joins(cluster, make).await?;

    cluster.ledger_b.stop_cleanly().await?;
    let mut restored = older.start().await?;
    is_refused(&cluster, &mut restored).await?;
    let retire = format!("participant retire {LEDGER_B} --reason lost --yes");
    cluster.exits(0, &retire).await?;
    cluster.wait_joined().await?;
    let page = std::fs::read_to_string(repository().join("docs/reference/ledger.md"))?;
    let reconcile = markdown::section(&page, "### Compare the books")?
        .lines()
        .find(|line| line.starts_with("covenant reconcile"));
    let reconcile = reconcile
        .context("it says how the books are compared")?
        .replace("http://127.0.0.1:7410", &cluster.ledger_a.url())
        .replace("http://127.0.0.1:7411", &restored.url());
    let found = shell(format!("{reconcile} --endpoint {}", cluster.coordinator.url()))
        .await?
        .exits(1)?;
    for lost in ["T2", "T3"] {
        let transfer = format!("--amount 100 --currency THB --id correction:{LEDGER_B}:{lost}");
        found.says(&[&transfer])?;
    }
    restored.stop_cleanly().await?;
    // It was taken as it is, also after a restart.
    cluster.coordinator.kill_and_restart().await?;
    let restored = older.start().await?;
    cluster.wait_joined().await?;
    drop(restored);
    Ok(())
}
