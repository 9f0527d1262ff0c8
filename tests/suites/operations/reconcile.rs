//! `covenant reconcile` finds no difference in a system at work, and the right one after a coordinator's log was lost.
//!
//! What it finds after a wrong decision by hand is in `by_hand.rs`.

use std::path::Path;

use covenant_client::unix_now;
use covenant_tests::load::Load;
use covenant_tests::prelude::*;

const ABORT_T: &str = "branch resolve T --abort --reason lost --yes";

/// How often the books are compared meanwhile.
const ROUNDS: usize = 6;

#[tokio::test(flavor = "multi_thread")]
async fn nothing_differs_under_load_nor_while_a_ledger_recovers() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    // Paced, because each comparison reads every transfer and must come to an end.
    let load = Load::start(&cluster, 24, WAIT_LIMIT, Duration::from_millis(100));
    load.reach(101).await?;
    let mut compared = 0;
    for round in 0..ROUNDS {
        if round == ROUNDS / 2 {
            cluster.ledger_b.kill_and_restart().await?;
        }
        let report = cluster.reconcile().await?.exits(0)?.json()?;
        compared = report["transactions"].as_u64().context("a count")?;
    }
    load.end().await;
    ensure!(compared > 100, "only {compared} transactions were compared");
    Ok(())
}

/// The log of before is put back, beside the mark of how far it was forced.
fn lose_the_end(data: &Path, older: &Path) -> Result<()> {
    std::fs::copy(data.join("end"), older.join("end"))?;
    std::fs::remove_dir_all(data)?;
    Ok(std::fs::rename(older, data)?)
}

#[tokio::test]
async fn half_a_transfer_is_found_although_the_coordinator_lost_its_record() -> Result<()> {
    let mut cluster = Cluster::crashing(Who::LedgerB, "p.vote.sent:T").await?;
    cluster.commits(&Transfer::new("KEPT", 1)).await?;
    cluster.quiet(QUIET_TIMEOUT).await?;
    cluster.coordinator.stop_cleanly().await?;
    let data = cluster.coordinator.data_dir();
    let older = cluster.directory().join("older");
    program("cp -a").arg(&data).arg(&older).output()?;
    cluster.coordinator.restart().await?;
    cluster.wait_joined().await?;
    cluster.commits(&Transfer::new("T", 1_000)).await?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    cluster.shows(0, "tx show T", "transaction.in_doubt=1").await?;
    ensure!(cluster.coordinator.stop().await?.code() == Some(8));
    lose_the_end(&data, &older)?;
    cluster.coordinator.restart().await?;
    cluster
        .exits(0, "coordinator clear-suspect --reason copied --yes")
        .await?;
    cluster.ledger_b.restart().await?;
    // No decision will come, and no correction may run while the branch can still commit.
    let found = cluster.reconcile().await?.exits(1)?.json()?;
    ensure!(found.column("differences", "kind")? == ["HALF_DONE"], "{found}");
    found.has("differences.0.participant=ledger-b differences.0.correction=null")?;
    cluster.ledger_b.exits(0, ABORT_T).await?;
    let found = cluster.reconcile().await?.exits(1)?.json()?;
    let one = &found["differences"][0];
    one.has("kind=EFFECT_MISSING transaction_id=T participant=ledger-b")?;
    // For a minute new ids could be of the lost end; one that says to be created later is not. With B's side alone it is the
    // proposed transfer.
    let id = one["correction"].as_str().context("it has an id")?;
    eventually(async || {
        let mut correction = Transfer::new(id, 1_000).transaction();
        correction.created = unix_now() + 59_900;
        correction.branches.retain(|one| one.participant == LEDGER_B);
        cluster.send(correction).await??.is("COMMITTED")
    })
    .await?;
    cluster.reconcile().await?.exits(0)?;
    assert_eq!(cluster.bob().await?, 1_001);
    Ok(())
}

#[tokio::test]
async fn a_transfer_that_took_effect_under_another_log_is_not_made_twice() -> Result<()> {
    let mut cluster = Cluster::crashing(Who::Coordinator, "c.commit.forced:T").await?;
    let caller = cluster.send(Transfer::new("T", 1_000).transaction());
    cluster.coordinator.died_at("c.commit.forced").await?;
    caller.abort();
    let data = cluster.coordinator.data_dir();
    let lost = cluster.directory().join("lost");
    std::fs::rename(&data, &lost)?;
    let ledgers = [&cluster.ledger_a, &cluster.ledger_b];
    tokio::try_join!(ledgers[0].exits(0, ABORT_T), ledgers[1].exits(0, ABORT_T))?;
    cluster.coordinator.restart().await?;
    cluster.wait_joined().await?;
    for ledger in ledgers {
        eventually(async || ledger.exits(0, "branch forget T --reason lost --yes").await).await?;
    }
    // Its caller sends it again, as told to, and the log of before turns up.
    cluster.commits(&Transfer::new("T", 1_000)).await?;
    cluster.commits(&Transfer::new("U", 1)).await?;
    cluster.quiet(QUIET_TIMEOUT).await?;
    cluster.reconcile().await?.exits(0)?;
    cluster.coordinator.stop_cleanly().await?;
    std::fs::rename(&data, cluster.directory().join("second"))?;
    std::fs::rename(&lost, &data)?;
    cluster.coordinator.restart().await?;
    eventually(async || {
        let known = cluster.json(0, "heuristic list").await?;
        ensure!(known.list("heuristics")?.len() == 2, "{known}");
        Ok(())
    })
    .await?;
    cluster.reconcile().await?.exits(0).map(drop)
}
