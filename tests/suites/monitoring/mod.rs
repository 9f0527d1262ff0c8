//! Those who watch the processes: what they see, the alerts that wake them, and the runbook that they follow then.

mod alerts;
mod codes;
mod dashboard;
mod drills;
mod outage;
mod pages;
pub(crate) mod runbook;
mod traces;

use covenant_tests::prelude::*;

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
