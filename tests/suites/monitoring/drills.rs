//! Losses and planned work, each handled by running the runbook's own commands. A lost host is a deleted directory.

use std::fs;

use covenant_tests::faults::clock::{self, Clock};
use covenant_tests::prelude::*;

use super::runbook::follow;

const AFTER: &str = "Ledgers after a lost log";

/// A cluster in which one ledger dates its entries eight days back, which is past retention.
async fn with_old_entries(plan: Plan, who: Who) -> Result<Cluster> {
    let clock = Clock::new(&clock::build(plan.directory())?, &plan.directory().join("clock"))?;
    clock.step(-8 * 24 * 3_600_000)?;
    plan.with(who, |launch| clock.governs(launch)).start().await
}

/// Backups are taken after a first transfer. Then LATE commits, and one server dies at this point.
async fn crashed_after_backups(who: Who, point: &str) -> Result<Cluster> {
    let plan = Plan::new()?.crash_at(who, &format!("{point}:LATE"));
    let mut cluster = with_old_entries(plan, Who::LedgerB).await?;
    cluster.commits(&Transfer::new("EARLY", 1).completed()).await?;
    follow(&cluster, "Backup", 0).await?.exits(0)?;
    let caller = cluster.send(Transfer::new("LATE", 20).transaction());
    cluster.server(who).died_at(point).await?;
    caller.abort();
    Ok(cluster)
}

/// Ledger A committed LATE, ledger B has it in doubt, and the coordinator's directory is gone.
async fn coordinator_lost() -> Result<Cluster> {
    let mut cluster = crashed_after_backups(Who::LedgerB, "p.vote.sent").await?;
    cluster
        .shows(0, "tx get LATE", "branches.0.state=COMMITTED")
        .await?;
    cluster.coordinator.kill()?;
    fs::remove_dir_all(cluster.coordinator.data_dir())?;
    Ok(cluster)
}

/// Follows these blocks of "Ledgers after a lost log"; then bob has both transfers, and nothing waits anywhere.
async fn settle(cluster: &Cluster, blocks: [usize; 3]) -> Result<()> {
    cluster.wait_joined().await?;
    for block in blocks {
        follow(cluster, AFTER, block).await?.exits(0)?;
    }
    for ledger in [&cluster.ledger_a, &cluster.ledger_b] {
        eventually(async || ledger.json(0, "in-doubt").await?.has("branches=[]")).await?;
    }
    cluster.shows(0, "heuristic list", "heuristics=[]").await?;
    ensure!(cluster.bob().await? == 21);
    Ok(())
}

#[tokio::test]
async fn a_lost_coordinator_comes_back_from_its_backup() -> Result<()> {
    let mut cluster = coordinator_lost().await?;
    follow(&cluster, "Restore a coordinator", 0).await?.exits(0)?;
    cluster.coordinator.restart().await?;
    cluster.ledger_b.restart().await?;
    follow(&cluster, "Restore a coordinator", 1).await?.exits(0)?;
    cluster.wait_joined().await?;
    follow(&cluster, AFTER, 0).await?.exits(0)?;
    cluster
        .shows(0, "heuristic list", "heuristics.0.damage=null")
        .await?;
    settle(&cluster, [0, 1, 2]).await?;
    follow(&cluster, "Proof for an auditor", 0).await?.exits(0)?;
    let proof = |file| fs::read_to_string(cluster.directory().join(file));
    contains(&proof("audit-c1.jsonl")?, &["Restore", "ClearSuspect", "Forget"])?;
    contains(&proof("audit-ledger-b.jsonl")?, &["LATE", "HEURISTIC_COMMIT"])
}

#[tokio::test]
async fn a_coordinator_lost_without_a_backup_is_replaced() -> Result<()> {
    let mut cluster = coordinator_lost().await?;
    cluster.coordinator.restart().await?;
    cluster.ledger_b.restart().await?;
    settle(&cluster, [0, 1, 3]).await?;
    cluster.commits(&Transfer::new("NEW", 1)).await.map(drop)
}

#[tokio::test]
async fn what_a_restored_peer_had_committed_is_not_aborted() -> Result<()> {
    let mut cluster = Cluster::crashing(Who::LedgerA, "p.vote.sent:T").await?;
    follow(&cluster, "Backup", 0).await?.exits(0)?;
    cluster.commits(&Transfer::new("T", 5)).await?;
    cluster.ledger_a.died_at("p.vote.sent").await?;
    cluster.shows(0, "tx get T", "branches.1.state=COMMITTED").await?;
    cluster.ledger_b.kill()?;
    fs::remove_dir_all(cluster.ledger_b.data_dir())?;
    follow(&cluster, "Restore a ledger", 0).await?.exits(0)?;
    cluster.coordinator.kill()?;
    cluster.ledger_a.restart().await?;
    cluster.ledger_b.restart().await?;
    follow(&cluster, AFTER, 0)
        .await?
        .exits(6)?
        .prints(&["NO_TRACE", "PEERS_IN_DOUBT"])
}

/// No ledger has heard of LATE's COMMIT: only the damaged log knows it.
#[tokio::test]
async fn a_decision_in_a_damaged_log_is_carried_out_while_nothing_serves() -> Result<()> {
    let mut cluster = crashed_after_backups(Who::Coordinator, "c.commit.forced").await?;
    let file = cluster.coordinator.data_dir().join("db");
    let mut bytes = fs::read(&file)?;
    // Behind the segment's header: the start then overwrites the rest of the segment.
    bytes[24..200].fill(0xa5);
    fs::write(&file, bytes)?;
    for _ in 0..2 {
        let start = cluster.coordinator.launch().command()?.env("RUST_BACKTRACE", "1");
        let ran = start.exits(70).await?;
        ran.says(&[
            "records are still readable",
            "docs/operating/runbook.md, Corrupt log",
        ])?;
        shell(ran.next()?).exits(1).await?.prints(&["LATE"])?;
    }
    follow(&cluster, "Corrupt log", 0).await?.exits(1)?;
    follow(&cluster, "Corrupt log", 1).await?.exits(0)?;
    cluster.coordinator.restart().await?;
    settle(&cluster, [0, 1, 3]).await
}

async fn restore_ledger(cluster: &mut Cluster) -> Result<()> {
    cluster.ledger_b.kill()?;
    fs::remove_dir_all(cluster.ledger_b.data_dir())?;
    follow(cluster, "Restore a ledger", 0).await?.exits(0)?;
    cluster.ledger_b.restart().await?;
    cluster.wait_joined().await
}

/// OLD is past what the coordinator knows, as it would be after a week; NEW is not.
#[tokio::test]
async fn a_ledger_from_last_weeks_backup_gets_each_missing_transfer_once() -> Result<()> {
    let mut cluster = with_old_entries(Plan::new()?, Who::LedgerA).await?;
    let section = "Restore a ledger";
    let forget_outcomes = async |cluster: &mut Cluster| {
        cluster.coordinator.kill()?;
        fs::remove_dir_all(cluster.coordinator.data_dir())?;
        cluster.coordinator.restart().await?;
        cluster.wait_joined().await
    };
    follow(&cluster, "Backup", 0).await?.exits(0)?;
    cluster.commits(&Transfer::new("OLD", 1).completed()).await?;
    forget_outcomes(&mut cluster).await?;
    cluster.commits(&Transfer::new("NEW", 20).completed()).await?;
    restore_ledger(&mut cluster).await?;
    let found = follow(&cluster, section, 1).await?.exits(1)?;
    for next in found
        .stderr
        .lines()
        .filter_map(|line| line.strip_prefix("next: "))
    {
        shell(next.replace("ACCOUNT", "bob") + " --wait completed")
            .exits(0)
            .await?;
    }
    ensure!(cluster.bob().await? == 21, "{found}");
    follow(&cluster, section, 1).await?.exits(0)?;
    // The same backup once more: now the ledger lacks the corrections.
    restore_ledger(&mut cluster).await?;
    for (lost, amount) in [("correction:all:OLD", 1), ("correction:ledger-b:NEW", 20)] {
        let again = format!("--id correction:ledger-b:{lost}");
        follow(&cluster, section, 1).await?.says(&[&again])?;
        let transfer = "transfer --from ledger-b/@clearing --to ledger-b/bob --wait completed";
        cluster
            .exits(0, &format!("{transfer} --amount {amount} {again}"))
            .await?;
    }
    // NEW is now found another way, and must not be corrected again under another id.
    forget_outcomes(&mut cluster).await?;
    follow(&cluster, section, 1).await?.exits(0).map(drop)
}

#[tokio::test]
async fn a_coordinator_is_moved_and_then_retired() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.commits(&Transfer::new("T", 1).completed()).await?;
    cluster.coordinator.stop_cleanly().await?;
    follow(&cluster, "Move to another host", 0).await?.exits(0)?;
    fs::remove_dir_all(cluster.coordinator.data_dir())?;
    fs::rename(cluster.directory().join("new/c1"), cluster.coordinator.data_dir())?;
    cluster.coordinator.restart().await?;
    cluster.json(0, "tx get T").await?.has("outcome=COMMITTED")?;
    cluster.coordinator.stop_cleanly().await?;
    follow(&cluster, "Retire", 0).await?.exits(0)?;
    cluster
        .coordinator
        .launch()
        .command()?
        .exits(6)
        .await?
        .says(&["retired"])
}

#[tokio::test]
async fn a_correction_of_the_wrong_amount_leaves_the_rest_open() -> Result<()> {
    let (mut cluster, section) = (Cluster::start().await?, "Restore a ledger");
    follow(&cluster, "Backup", 0).await?.exits(0)?;
    cluster.commits(&Transfer::new("T", 100).completed()).await?;
    restore_ledger(&mut cluster).await?;
    for (proposed, typed) in [
        ("--amount 100", "--amount 10"),
        ("--amount 90", "--amount 9"),
        ("--amount 81", "--amount 81"),
    ] {
        let found = follow(&cluster, section, 1).await?.exits(1)?;
        found.says(&[proposed])?;
        let line = found.next()?.replace(proposed, typed);
        shell(line + " --wait completed").exits(0).await?;
    }
    ensure!(cluster.bob().await? == 100);
    follow(&cluster, section, 1).await?.exits(0).map(drop)
}
