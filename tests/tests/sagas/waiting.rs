//! The status and the lists say what sagas wait for.

use covenant_client::v1::{ActionOutcome, SagaStep};
use covenant_tests::prelude::*;

use super::played::*;

const STATUS: &str = "status --in-doubt-after 1ms";

#[tokio::test]
async fn a_service_that_is_missing_or_fails_is_a_need_only_while_sagas_wait_for_it() -> Result<()> {
    let cluster = Cluster::start().await?;
    let step = SagaStep {
        attempts: 1_000,
        ..act()
    };
    start(&cluster, &saga("S", &[step])).await?;
    let waits = "open_sagas=1 stuck_sagas=0 services.0.name=played services.0.waiting_actions=1";
    cluster
        .shows(
            1,
            STATUS,
            &format!("needs.0.code=SERVICE_AWAY services.0.connected=false {waits}"),
        )
        .await?;
    cluster
        .exits(0, "participant list")
        .await?
        .prints(&["ledger-a", "played", "never connected"])?;

    let mut service = Played::join(&cluster, "db").await?;
    service.answers("S/1/do", ActionOutcome::NotDone).await?;
    cluster
        .shows(
            1,
            STATUS,
            &format!("needs.0.code=SERVICE_FAILING services.0.replicas=1 {waits}"),
        )
        .await?;
    service.answers("S/1/do", ActionOutcome::Done).await?;
    cluster.shows(0, STATUS, "open_sagas=0").await?;
    drop(service);
    cluster
        .shows(
            0,
            "participant list --services",
            "services.0.connected=false services.0.problem=null",
        )
        .await?;
    cluster.exits(0, STATUS).await.map(drop)
}

#[tokio::test]
async fn a_step_that_a_drain_holds_up_says_so_and_loses_no_attempt() -> Result<()> {
    let cluster = Cluster::start().await?;
    cluster
        .exits(0, "participant drain ledger-b --reason move --yes")
        .await?;
    let step = SagaStep {
        attempts: 1,
        ..pay(5)
    };
    start(&cluster, &saga("S", &[step])).await?;
    eventually(async || {
        cluster
            .exits(0, "saga list")
            .await?
            .prints(&["an operator is draining ledger-b"])
    })
    .await?;
    cluster.json(1, "status").await?.has("services=[]")?;
    cluster
        .exits(0, "participant undrain ledger-b --reason moved --yes")
        .await?;
    reaches(&cluster, "S", "Completed: Done").await.map(drop)
}
