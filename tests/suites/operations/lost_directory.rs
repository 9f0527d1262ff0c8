//! A data directory is removed or replaced under its server: nothing new runs, and a backup still saves the log.

use covenant_tests::prelude::*;

use crate::monitoring::runbook::follow;

#[tokio::test]
async fn a_coordinator_without_its_directory_refuses_work_and_its_log_can_be_saved() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let directory = cluster.coordinator.data_dir();
    let run = |script: &str| shell(script).env("D", &directory).exits(0);
    run(r#"cp -a "$D" "$D.old""#).await?;
    cluster.commits(&Transfer::new("T1", 1).completed()).await?;
    for (harm, repair) in [
        (r#"mv "$D" "$D.away""#, r#"mv "$D.away" "$D""#),
        (
            r#"mv "$D" "$D.away" && cp -a "$D.away" "$D""#,
            r#"rm -r "$D" && mv "$D.away" "$D""#,
        ),
        (r#"mv "$D/format" "$D.format""#, r#"mv "$D.format" "$D/format""#),
        (r#"rm -r "$D""#, ""),
    ] {
        run(harm).await?;
        let status = cluster
            .shows(1, "status", "needs.0.code=DATA_DIRECTORY_LOST")
            .await?;
        contains(status.text("needs.0.next")?, &["covenant backup"])?;
        let refused = cluster
            .exits(6, &format!("{TRANSFER} --amount 1 --id T2 --timeout 1s"))
            .await?;
        refused.says(&["covenant backup"])?;
        if !repair.is_empty() {
            run(repair).await?;
            cluster.shows(0, "status", "state=SERVING").await?;
        }
    }
    cluster.coordinator.says(&["DATA_DIRECTORY_LOST"]).await?;
    follow(&cluster, "DATA_DIRECTORY_LOST", 0).await?.exits(0)?;
    cluster.coordinator.stop_cleanly().await?;
    let restore = covenant("restore --from saved.backup --reason removed --data-dir").arg(&directory);
    restore.dir(cluster.directory()).exits(0).await?;
    cluster.coordinator.restart().await?;
    cluster.outcome("T1").await?.is("COMMITTED")?;

    // `cp` writes into the open files, which keep their inodes.
    run(r#"cp "$D.old/end" "$D/end""#).await?;
    cluster
        .shows(1, "status", "needs.0.code=DATA_DIRECTORY_LOST")
        .await
        .map(drop)
}

#[tokio::test]
async fn a_ledger_without_its_directory_votes_no_and_its_log_can_be_saved() -> Result<()> {
    let mut plan = Plan::new()?;
    plan.ledger_b = plan.ledger_b.watched()?;
    let mut cluster = plan.start().await?;
    cluster.commits(&Transfer::new("T1", 5).completed()).await?;
    let directory = cluster.ledger_b.data_dir();
    std::fs::remove_dir_all(&directory)?;
    cluster
        .ledger_b
        .says(&["DATA_DIRECTORY_LOST", "covenant backup"])
        .await?;
    cluster
        .ledger_b
        .wait_readiness(503, "[-] directory_in_place")
        .await?;
    cluster.execute(&Transfer::new("T2", 1)).await?.is("ABORTED")?;
    let status = cluster.shows(1, "status", "needs.0.participant=ledger-b").await?;
    contains(status.text("needs.0.detail")?, &["covenant backup"])?;
    let backup = covenant(format!(
        "backup --to saved.backup --ledger {}",
        cluster.ledger_b.url()
    ));
    backup.dir(cluster.directory()).exits(0).await?;
    cluster.ledger_b.stop_cleanly().await?;
    let restore = covenant("restore --from saved.backup --reason removed --data-dir").arg(&directory);
    restore.dir(cluster.directory()).exits(0).await?;
    cluster.ledger_b.restart().await?;
    ensure!(cluster.bob().await? == 5);
    Ok(())
}
