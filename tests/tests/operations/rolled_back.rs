//! A participant whose data is older than what it acknowledged does not join, at whichever start; the one whose data was used
//! last still does, and an operator may take the older one knowingly.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use covenant_tests::binary::repository;
use covenant_tests::cluster::{LEDGER_B, PATIENCE, Plan, QUIET_TIMEOUT};
use covenant_tests::postgres::{Postgres, connect};
use covenant_tests::process::proposed;
use covenant_tests::{Cluster, Launch, Server, Transfer, Who, python, wait_until};

/// How often the older state is started; the coordinator restarts before the last time.
const STARTS: usize = 3;

/// Waits until this ledger was told that it is too old, and sees that it has not joined.
async fn is_refused(cluster: &Cluster, older: &mut Server) -> Result<()> {
    wait_until("the refusal", PATIENCE, async || {
        let log = older.process().tail();
        ensure!(log.contains("that it does not know any more"), "{log}");
        Ok(())
    })
    .await?;
    let shown = format!("participant show {LEDGER_B} -o json");
    let shown = cluster.covenant(&shown).await?.exits(0)?.json()?;
    ensure!(shown["joined"] == false, "{shown}");
    let status = cluster.covenant("status -o json").await?.exits(1)?.json()?;
    let need = &status["needs"][0];
    ensure!(need["code"] == "STATE_ROLLED_BACK", "{status}");
    // What it says to look at says why.
    let next = need["next"].as_str().context("a command")?;
    let shown = proposed(next).await?.exits(0)?;
    ensure!(
        shown.stdout.contains("that it does not know any more"),
        "{}",
        shown.stdout
    );
    Ok(())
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
            cluster.coordinator.kill()?;
            cluster.coordinator.restart().await?;
        }
        let mut started = older.start().await?;
        is_refused(&cluster, &mut started).await?;
        started.stop_cleanly().await?;
    }
    cluster.ledger_b.restart().await?;
    cluster.wait_joined().await?;
    told.push(cluster.commits(&Transfer::new("T3", 100)).await?);
    let world = cluster.check(&told).await?;
    ensure!(world.account("bob")?.posted == 300, "{:?}", world.account("bob")?);
    Ok((cluster, older))
}

/// A ledger on a copy of this one's directory.
async fn copied(ledger: &Launch, coordinator: &str, to: &Path) -> Result<Launch> {
    let copied = Command::new("cp")
        .arg("-a")
        .arg(ledger.data_dir())
        .arg(to)
        .status()?;
    ensure!(copied.success(), "cp: {copied}");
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
    let status = cluster.covenant("status -o json").await?.exits(1)?.json()?;
    let need = &status["needs"][0];
    ensure!(
        need["code"] == "LINEAGE_CHANGED" && need["participant"] == LEDGER_B,
        "{status}"
    );
    wrong.stop_cleanly().await?;
    cluster.ledger_b.restart().await?;
    cluster.wait_joined().await?;
    cluster.covenant("status").await?.exits(0)?;
    Ok(())
}

#[tokio::test]
async fn a_copy_of_a_python_ledger_is_refused_at_every_start_and_the_original_joins() -> Result<()> {
    let words = python::ledger().await?;
    let program = words.clone();
    let cluster = Plan::new()?
        .with(Who::LedgerB, |launch| launch.program(program))
        .start()
        .await?;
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
    let cluster = Plan::new()?
        .with(Who::LedgerB, |launch| launch.in_database(&database))
        .start()
        .await?;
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
    cluster.covenant(&retire).await?.exits(0)?;
    cluster.wait_joined().await?;
    let runbook = std::fs::read_to_string(repository().join("deploy/RUNBOOK.md"))?;
    let (_, section) = runbook
        .split_once("### STATE_ROLLED_BACK")
        .context("it has a heading")?;
    let reconcile = section
        .lines()
        .find(|line| line.starts_with("covenant reconcile"));
    let reconcile = reconcile
        .context("it says how the books are compared")?
        .replace("http://127.0.0.1:7410", &cluster.ledger_a.url())
        .replace("http://127.0.0.1:7411", &restored.url());
    let found = proposed(&format!("{reconcile} --endpoint {}", cluster.coordinator.url()))
        .await?
        .exits(1)?;
    for lost in ["T2", "T3"] {
        let transfer = format!("--amount 100 --currency THB --id correction:{LEDGER_B}:{lost}");
        ensure!(found.stderr.contains(&transfer), "{}", found.stderr);
    }
    restored.stop_cleanly().await?;
    // It was taken as it is, also after a restart.
    cluster.coordinator.kill()?;
    cluster.coordinator.restart().await?;
    let restored = older.start().await?;
    cluster.wait_joined().await?;
    drop(restored);
    Ok(())
}
