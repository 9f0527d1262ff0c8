//! Those who watch the processes: what they see, the alerts that wake them, and the runbook that they follow then.

mod alerts;
mod dashboard;
mod outage;
mod pages;
mod runbook;
mod traces;

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use covenant_tests::Cluster;
use covenant_tests::cluster::Plan;
use covenant_tests::os_package::require_from;

/// The usual cluster, each process with metrics of its own.
fn watched_plan() -> Result<Plan> {
    let mut plan = Plan::new()?;
    for launch in [&mut plan.coordinator, &mut plan.ledger_a, &mut plan.ledger_b] {
        *launch = launch.clone().watched()?;
    }
    Ok(plan)
}

async fn watched_cluster() -> Result<Cluster> {
    watched_plan()?.start().await
}

/// Runs promtool with this text as its input; what it says.
fn promtool(arguments: &[&str], input: &str) -> Result<String> {
    require_from("promtool", "prometheus")?;
    let mut command = Command::new("promtool");
    command
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn()?;
    child
        .stdin
        .take()
        .context("it has a stdin")?
        .write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    let said = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "promtool {arguments:?}: {said}");
    Ok(said)
}
