//! Corrections when a ledger is restored several times, also from different backups.

use std::fs;

use covenant_tests::prelude::*;

use super::played::reaches;
use super::restored::{apply, restore, run, transfer};
use crate::monitoring::runbook::follow;

#[tokio::test]
async fn a_correction_is_not_booked_again_on_a_backup_that_has_what_it_replaced() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let directory = cluster.directory().to_owned();
    let back_up = async |cluster: &Cluster, name: &str| {
        let line = format!("backup --to {name} --ledger {}", cluster.ledger_b.url());
        cluster.covenant(&line).dir(&directory).exits(0).await
    };
    back_up(&cluster, "before").await?;
    transfer(&cluster, "ledger-a/alice", "ledger-b/bob", 11).await?;
    // The correction of so long an id has a hash for its own.
    cluster
        .commits(&Transfer::new("L".repeat(128), 100).completed())
        .await?;
    back_up(&cluster, "with-transfer").await?;
    for (backup, corrections) in [
        ("before", 2),
        ("with-transfer", 0),
        ("before", 2),
        ("with-correction", 0),
    ] {
        fs::copy(directory.join(backup), directory.join("ledger-b.backup"))?;
        restore(&mut cluster).await?;
        let applied = apply(&cluster, "--yes").json(0).await?;
        ensure!(
            applied.list("corrections")?.len() == corrections,
            "{backup}: {applied}"
        );
        assert_eq!(cluster.bob().await?, 111, "{backup}");
        if !directory.join("with-correction").exists() {
            back_up(&cluster, "with-correction").await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn g14_a_corrected_step_does_not_run_again_after_the_log_is_lost_too() -> Result<()> {
    let plan = Plan::new()?.with(Who::LedgerB, |launch| launch.open("dan=50:THB"));
    let mut cluster = plan.start().await?;
    follow(&cluster, "Backup", 0).await?.exits(0)?;
    let step = "{name: pay, pivot: true, do: {transfer: {from: ledger-b/dan, to: ledger-b/bob, amount: 5}}}";
    run(&cluster, "S", step, "--wait").await?.exits(0)?;
    cluster.quiet(WAIT_LIMIT).await?;
    // Each restore nests the correction's id once more.
    for _ in 0..3 {
        restore(&mut cluster).await?;
        apply(&cluster, "--yes").exits(0).await?;
    }
    cluster.coordinator.kill()?;
    fs::remove_dir_all(cluster.coordinator.data_dir())?;
    cluster.ledger_b.kill()?;
    cluster.coordinator.restart().await?;
    let recover = |cluster: &Cluster| {
        let command = cluster.covenant("saga recover saga.yaml --id S --reason lost --yes");
        command.dir(cluster.directory())
    };
    // Silence is not "nobody remembers it".
    recover(&cluster)
        .exits(6)
        .await?
        .prints(&["PARTICIPANT_SILENT"])?;
    cluster.ledger_b.restart().await?;
    cluster.wait_joined().await?;
    let lost = cluster.json(0, "saga list --lost").await?;
    ensure!(lost.column("sagas", "saga_id")? == ["S"], "{lost}");
    recover(&cluster).exits(0).await?;
    cluster
        .exits(0, "saga resolve resume --all --reason lost --yes")
        .await?;
    reaches(&cluster, "S", "Completed: Done").await?;
    ensure!(cluster.bob().await? == 5);
    apply(&cluster, "--yes").json(0).await?.has("corrections=[]")
}

#[tokio::test]
async fn a_correction_is_refused_under_an_id_of_another_ledger() -> Result<()> {
    let cluster = Cluster::start().await?;
    for id in ["correction:ledger-a:T", "correction:", "correction:ledger-b:"] {
        let line = format!("correct --participant ledger-b --leg 'credit bob 1 THB' --id {id}");
        cluster.exits(2, &line).await?.says(&["correction:ledger-b:"])?;
    }
    cluster.ends_with(0).await
}
