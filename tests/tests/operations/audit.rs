//! What operators ordered is kept for ever, in a chain that shows every change: by commands alone, against real processes.

use anyhow::{Context, Result, ensure};
use covenant_tests::cluster::{LEDGER_B, PATIENCE, Plan};
use covenant_tests::process::{covenant, covenant_at};
use covenant_tests::{Cluster, Transfer, Who, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

async fn entries(cluster: &Cluster) -> Result<Vec<Value>> {
    let listed = cluster.covenant("audit list -o json").await?.exits(0)?.json()?;
    Ok(listed["entries"].as_array().context("a list")?.clone())
}

fn words<'a>(entries: &'a [Value], member: &str) -> Vec<&'a str> {
    entries.iter().filter_map(|one| one[member].as_str()).collect()
}

#[tokio::test]
async fn every_order_is_kept_over_crashes_and_checkpoints_and_a_changed_export_is_found() -> Result<()> {
    let plan = Plan::new()?.with(Who::Coordinator, |launch| {
        launch.variable("COVENANT_LOG__CHECKPOINT_RECORDS", 5)
    });
    let mut cluster = plan.start().await?;
    for order in [
        "coordinator drain --reason repair",
        "coordinator undrain --reason repaired",
        "participant drain ledger-b --reason look",
    ] {
        cluster
            .covenant(&format!("{order} --actor anne --yes"))
            .await?
            .exits(0)?;
    }
    // What is refused, and what is only asked, are no orders.
    cluster
        .covenant("participant drain ledger-b --reason again --yes")
        .await?
        .exits(6)?;
    cluster
        .covenant("coordinator drain --reason maybe --dry-run")
        .await?
        .exits(0)?;
    cluster.coordinator.kill()?;
    cluster.coordinator.restart().await?;
    // Its joining is another state of it.
    cluster.wait_joined().await?;
    cluster
        .covenant("participant undrain ledger-b --reason seen --actor bert --yes")
        .await?
        .exits(0)?;
    for number in 0..10 {
        cluster.commits(&Transfer::new(format!("T{number}"), 1)).await?;
    }
    cluster.coordinator.stop_cleanly().await?;
    cluster.coordinator.restart().await?;

    let kept = entries(&cluster).await?;
    ensure!(
        words(&kept, "order") == ["Drain", "Undrain", "Drain", "Undrain"],
        "{kept:?}"
    );
    ensure!(
        words(&kept, "actor") == ["anne", "anne", "anne", "bert"],
        "{kept:?}"
    );
    ensure!(
        words(&kept, "before") == ["Open", "Drained", "Open", "Drained"],
        "{kept:?}"
    );
    ensure!(
        kept[3]["participants"][0] == LEDGER_B && kept[3]["reason"] == "seen",
        "{kept:?}"
    );
    let verified = cluster.covenant("audit verify -o json").await?.exits(0)?.json()?;
    let head = verified["head"].as_str().context("it has a head")?;
    cluster
        .covenant(&format!("audit verify --head {head}"))
        .await?
        .exits(0)?;

    let export = cluster.covenant("audit list -o jsonl").await?.exits(0)?.stdout;
    let file = cluster.directory().join("audit.jsonl");
    let path = file.to_str().context("a path is text")?;
    let lines: Vec<&str> = export.lines().collect();
    for (text, code) in [
        (export.clone(), 0),
        (lines[2..].join("\n"), 0),
        (export.replace("bert", "anne"), 1),
        ([lines[0], lines[2], lines[3]].join("\n"), 1),
        ([lines[0], lines[2], lines[1], lines[3]].join("\n"), 1),
    ] {
        std::fs::write(&file, &text)?;
        let ran = covenant(&["audit", "verify", "--file", path]).await?;
        ran.exits(code).with_context(|| text)?;
    }
    std::fs::write(&file, lines[..3].join("\n"))?;
    covenant(&["audit", "verify", "--file", path]).await?.exits(0)?;
    covenant(&["audit", "verify", "--file", path, "--head", head])
        .await?
        .exits(1)?;
    Ok(())
}

#[tokio::test]
async fn a_decision_by_hand_is_kept_at_its_ledger() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(1_000).await?;
    cluster.coordinator.kill()?;
    cluster.ledger_b.restart().await?;
    let url = cluster.ledger_b.url();
    let at_b = async |line: &str| covenant_at(&url, line).await;
    at_b("branch resolve T --abort --reason lost --actor anne --yes")
        .await?
        .exits(0)?;
    let kept = at_b("audit list -o json").await?.exits(0)?.json()?;
    let one = &kept["entries"][0];
    ensure!(
        one["order"] == "Resolve" && one["transaction_id"] == "T" && one["after"] == "HEURISTIC_ABORT",
        "{kept}"
    );
    ensure!(one["actor"] == "anne" && one["reason"] == "lost", "{kept}");
    at_b("audit verify").await?.exits(0)?;
    Ok(())
}

#[tokio::test]
async fn a_hangup_reads_the_retention_again_and_is_an_order_like_any_other() -> Result<()> {
    let plan = Plan::new()?;
    let file = plan.directory().join("covenant.toml");
    let keep = |outcomes: u64| {
        std::fs::write(
            &file,
            format!(
                "[retention]
max_retained_outcomes = {outcomes}
"
            ),
        )
    };
    keep(100)?;
    let mut cluster = plan
        .with(Who::Coordinator, |launch| {
            launch.argument("--config").argument(&file)
        })
        .start()
        .await?;
    for number in 0..3 {
        cluster.commits(&Transfer::new(format!("T{number}"), 1)).await?;
    }
    let hang_up = |cluster: &mut Cluster| {
        let id = i32::try_from(cluster.coordinator.process().id())?;
        let process = Pid::from_raw(id).context("a process has an id")?;
        Ok::<_, anyhow::Error>(kill_process(process, Signal::HUP)?)
    };
    let transfer = "transfer --from ledger-a/alice --to ledger-b/bob --amount 1 --timeout 200ms";
    // What is younger than a deadline is never dropped, so a fourth one has no room.
    for (outcomes, code) in [(3, 6), (100, 0)] {
        keep(outcomes)?;
        hang_up(&mut cluster)?;
        wait_until("the other bound to hold", PATIENCE, async || {
            cluster.covenant(transfer).await?.exits(code)?;
            Ok(())
        })
        .await?;
    }
    // A file that does not decode changes nothing.
    std::fs::write(&file, "nonsense")?;
    hang_up(&mut cluster)?;
    cluster.covenant(transfer).await?.exits(0)?;
    let kept = entries(&cluster).await?;
    ensure!(words(&kept, "order") == ["Retain", "Retain"], "{kept:?}");
    ensure!(words(&kept, "actor") == ["SIGHUP", "SIGHUP"], "{kept:?}");
    ensure!(
        kept[0]["after"] == kept[1]["before"] && kept[0]["after"] != kept[0]["before"],
        "{kept:?}"
    );
    Ok(())
}
