//! `covenant reconcile` beside a system that works: what is under way is no difference.
//!
//! What it finds after damage stands in `by_hand`; here is what it finds where a coordinator's log was lost.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use covenant_client::{Outcome, unix_now};
use covenant_tests::cluster::{LEDGER_B, PATIENCE, Plan, QUIET_TIMEOUT};
use covenant_tests::process::covenant_at;
use covenant_tests::{Cluster, Transfer, Who, wait_until};
use tokio::time::MissedTickBehavior;

/// How many callers transfer at a time.
const CALLERS: usize = 24;

/// How long each of them takes for a transfer at least: each comparison looks at all there are, and must come to an end.
const PERIOD: Duration = Duration::from_millis(50);

/// How often the books are compared meanwhile.
const ROUNDS: usize = 12;

#[tokio::test(flavor = "multi_thread")]
async fn nothing_differs_under_load_nor_while_a_ledger_recovers() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let done = Arc::new(AtomicBool::new(false));
    let callers: Vec<_> = (0..CALLERS)
        .map(|caller| {
            let (client, done) = (cluster.client().clone(), Arc::clone(&done));
            tokio::spawn(async move {
                let mut sent = 0;
                let mut pace = tokio::time::interval(PERIOD);
                pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
                while !done.load(Ordering::Relaxed) {
                    pace.tick().await;
                    let transfer = Transfer::new(format!("{caller}-{sent}"), 1);
                    // Whatever becomes of it, the books say the same as the coordinator.
                    let _ = client.execute(&transfer.transaction(), PATIENCE).await;
                    sent += 1;
                }
            })
        })
        .collect();
    let mut compared = 0;
    for round in 0..ROUNDS {
        if round == ROUNDS / 2 {
            cluster.ledger_b.kill()?;
            cluster.ledger_b.restart().await?;
        }
        let report = cluster.reconcile().await?.exits(0)?.json()?;
        compared = report["transactions"].as_u64().context("a count")?;
    }
    done.store(true, Ordering::Relaxed);
    for caller in callers {
        caller.await?;
    }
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
    let plan = Plan::new()?.with(Who::LedgerB, |launch| launch.crash_at("p.vote.sent:T"));
    let mut cluster = plan.start().await?;
    cluster.commits(&Transfer::new("KEPT", 1)).await?;
    cluster.quiet(QUIET_TIMEOUT).await?;
    cluster.coordinator.stop_cleanly().await?;
    let data = cluster.coordinator.launch().data_dir().to_path_buf();
    let older = cluster.directory().join("older");
    let copied = Command::new("cp").arg("-a").arg(&data).arg(&older).status()?;
    ensure!(copied.success(), "cp: {copied}");
    cluster.coordinator.restart().await?;
    cluster.wait_joined().await?;
    cluster.commits(&Transfer::new("T", 1_000)).await?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    wait_until("ledger A to have its effect", PATIENCE, async || {
        let shown = cluster.covenant("tx show T -o json").await?.json()?;
        ensure!(shown["transaction"]["in_doubt"] == 1, "{shown}");
        Ok(())
    })
    .await?;
    cluster.coordinator.stop_cleanly().await?;
    lose_the_end(&data, &older)?;
    cluster.coordinator.restart().await?;
    cluster
        .covenant("coordinator clear-suspect --reason copied --yes")
        .await?
        .exits(0)?;
    let launch = cluster.ledger_b.launch().plain();
    cluster.ledger_b.respawn_as(&launch)?;
    cluster.ledger_b.wait_ready().await?;
    // As long as it waits for its decision, it is no difference.
    cluster.reconcile().await?.exits(0)?;
    let url = cluster.ledger_b.url();
    covenant_at(&url, "branch resolve T --abort --reason lost --yes")
        .await?
        .exits(0)?;
    let found = cluster.reconcile().await?.exits(1)?.json()?;
    let one = &found["differences"][0];
    ensure!(
        one["kind"] == "EFFECT_MISSING" && one["transaction_id"] == "T" && one["participant"] == LEDGER_B,
        "{found}"
    );
    // For a minute new ids could be of the lost end; one that says to be created later is not. With B's side alone it is the
    // proposed transfer.
    let id = one["correction"].as_str().context("it has an id")?;
    wait_until("the correction", PATIENCE, async || {
        let mut correction = Transfer {
            created: unix_now() + 59_900,
            ..Transfer::new(id, 1_000)
        }
        .transaction();
        correction
            .branches
            .retain(|branch| branch.participant == LEDGER_B);
        let outcome = cluster.client().execute(&correction, PATIENCE).await?;
        ensure!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
        Ok(())
    })
    .await?;
    cluster.reconcile().await?.exits(0)?;
    let ledger = cluster.ledger(Who::LedgerB).await?;
    let bob = ledger.accounts.iter().find(|account| account.account == "bob");
    ensure!(bob.context("bob has an account")?.posted == 1_001, "{bob:?}");
    Ok(())
}

async fn told(url: &str, line: &str) -> Result<()> {
    covenant_at(url, line).await?.exits(0).map(drop)
}

#[tokio::test]
async fn a_transfer_that_took_effect_under_another_log_is_not_made_twice() -> Result<()> {
    let plan = Plan::new()?.with(Who::Coordinator, |launch| launch.crash_at("c.commit.forced:T"));
    let mut cluster = plan.start().await?;
    let sent = Transfer::new("T", 1_000);
    let _ = cluster.client().execute(&sent.transaction(), PATIENCE).await;
    cluster.coordinator.died_at("c.commit.forced").await?;
    let data = cluster.coordinator.launch().data_dir().to_path_buf();
    let lost = cluster.directory().join("lost");
    std::fs::rename(&data, &lost)?;
    let ledgers = [cluster.ledger_a.url(), cluster.ledger_b.url()];
    for url in &ledgers {
        told(url, "branch resolve T --abort --reason lost --yes").await?;
    }
    let launch = cluster.coordinator.launch().plain();
    cluster.coordinator.respawn_as(&launch)?;
    cluster.coordinator.wait_ready().await?;
    cluster.wait_joined().await?;
    for url in &ledgers {
        wait_until("the report to be forgotten", PATIENCE, async || {
            told(url, "branch forget T --reason lost --yes").await
        })
        .await?;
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
    wait_until(
        "both ledgers to say what was done by hand",
        PATIENCE,
        async || {
            let known = cluster.covenant("heuristic list -o json").await?.json()?;
            ensure!(
                known["heuristics"].as_array().is_some_and(|all| all.len() == 2),
                "{known}"
            );
            Ok(())
        },
    )
    .await?;
    let found = cluster.reconcile().await?;
    ensure!(found.code == Some(0), "{}", found.stdout);
    Ok(())
}
