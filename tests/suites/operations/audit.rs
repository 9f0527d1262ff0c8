//! The audit chain keeps every order of an operator, and shows any change to an export.

use covenant_tests::prelude::*;
use covenant_tests::process::signal;
use rustix::process::Signal;

#[tokio::test]
async fn every_order_is_kept_over_crashes_and_checkpoints_and_a_changed_export_is_found() -> Result<()> {
    let mut cluster = Plan::new()?.set("log.checkpoint_records", 5).start().await?;
    let orders = [
        (0, "coordinator drain --reason repair --actor anne --yes"),
        (0, "coordinator undrain --reason repaired --actor anne --yes"),
        (0, "participant drain ledger-b --reason look --actor anne --yes"),
        // A refusal and a dry run are not recorded.
        (6, "participant drain ledger-b --reason again --yes"),
        (0, "coordinator drain --reason maybe --dry-run"),
    ];
    cluster.script(&orders).await?;
    cluster.coordinator.kill_and_restart().await?;
    // Joining changes the participant's state, which would make the next order stale.
    cluster.wait_joined().await?;
    let undrain = "participant undrain ledger-b --reason seen --actor bert --yes";
    cluster.exits(0, undrain).await?;
    for number in 0..10 {
        cluster.commits(&Transfer::new(format!("T{number}"), 1)).await?;
    }
    cluster.coordinator.stop_cleanly().await?;
    cluster.coordinator.restart().await?;

    let kept = cluster.json(0, "audit list").await?;
    for (member, expected) in [
        ("order", ["Drain", "Undrain", "Drain", "Undrain"]),
        ("actor", ["anne", "anne", "anne", "bert"]),
        ("before", ["Open", "Drained", "Open", "Drained"]),
    ] {
        assert_eq!(kept.column("entries", member)?, expected);
    }
    kept.has("entries.3.participants.0=ledger-b entries.3.reason=seen")?;
    let verified = cluster.json(0, "audit verify").await?;
    let head = &format!("--head {}", verified.text("head")?);
    cluster.covenant("audit verify").words(head).exits(0).await?;

    let export = cluster.exits(0, "audit list -o jsonl").await?.stdout;
    let file = cluster.directory().join("audit.jsonl");
    let lines: Vec<&str> = export.lines().collect();
    for (text, flags, code) in [
        (export.clone(), "", 0),
        (lines[2..].join("\n"), "", 0),
        (export.replace("bert", "anne"), "", 1),
        ([lines[0], lines[2], lines[3]].join("\n"), "", 1),
        ([lines[0], lines[2], lines[1], lines[3]].join("\n"), "", 1),
        (lines[..3].join("\n"), "", 0),
        (lines[..3].join("\n"), head, 1),
    ] {
        std::fs::write(&file, &text)?;
        let verify = covenant("audit verify --file").arg(&file).words(flags);
        verify.exits(code).await.context(text)?;
    }
    Ok(())
}

#[tokio::test]
async fn a_hangup_reads_the_retention_again_and_is_an_order_like_any_other() -> Result<()> {
    let mut plan = Plan::new()?;
    let file = plan.directory().join("covenant.toml");
    let keeping = |outcomes: u64| format!("[retention]\nmax_retained_outcomes = {outcomes}\n");
    std::fs::write(&file, keeping(100))?;
    plan.coordinator = plan.coordinator.argument("--config").argument(&file);
    let mut cluster = plan.start().await?;
    for number in 0..3 {
        cluster.commits(&Transfer::new(format!("T{number}"), 1)).await?;
    }
    let transfer = format!("{TRANSFER} --amount 1 --timeout 1s");
    // Young outcomes are never dropped, so a fourth has no room. A file that does not parse changes nothing.
    for (text, code) in [(keeping(3), 6), (keeping(100), 0), ("nonsense".into(), 0)] {
        std::fs::write(&file, text)?;
        signal(cluster.coordinator.process().id(), Signal::HUP)?;
        eventually(async || cluster.exits(code, &transfer).await).await?;
    }
    let kept = cluster.json(0, "audit list").await?;
    assert_eq!(kept.column("entries", "order")?, ["Retain", "Retain"]);
    assert_eq!(kept.column("entries", "actor")?, ["SIGHUP", "SIGHUP"]);
    assert_eq!(kept.at("entries.0.after")?, kept.at("entries.1.before")?);
    assert_ne!(kept.at("entries.0.after")?, kept.at("entries.0.before")?);
    Ok(())
}
