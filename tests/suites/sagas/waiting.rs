//! The status and the lists say what sagas wait for.

use covenant_client::v1::{ActionOutcome, SagaStep};
use covenant_tests::prelude::*;

use super::http_server::Listener;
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

#[tokio::test]
async fn a_failing_or_held_compensation_is_a_need_beside_good_sagas_and_after_a_restart() -> Result<()> {
    let (plan, api) = (Plan::new()?, Listener::new().await?);
    let file = plan.directory().join("services.toml");
    std::fs::write(&file, format!("[api]\nurl = 'http://{}'\n", api.address()?))?;
    let mut cluster = plan.set("http_services", file.display()).start().await?;
    let steps = "steps: [{name: charge, backoff: 1h, do: {http: api, request: POST /charges}, \
                 undo: {http: api, request: POST /refunds, repeatable: true}}, {name: ship, pivot: true, do: {http: api, request: POST /ship}}]";
    std::fs::write(cluster.directory().join("order.yaml"), steps)?;
    for (id, shipping, refund) in [
        ("failing", "400 No", Some("500 Broken")),
        ("held", "400 No", Some("429 Slow\r\nretry-after: 20000")),
        ("late", "429 Slow\r\nretry-after: 20000", None),
        ("accepted", "202 Accepted", None),
        ("good", "200 OK", None),
    ] {
        let start = cluster.covenant(&format!("saga start order.yaml --id {id}"));
        start.dir(cluster.directory()).exits(0).await?;
        api.expect("POST /charges").await?.answer("200 OK", "").await?;
        api.expect("POST /ship").await?.answer(shipping, "").await?;
        if let Some(status) = refund {
            api.expect("POST /refunds").await?.answer(status, "").await?;
        }
    }
    cluster.shows(0, "saga get good", "state=COMPLETED").await?;
    for _ in 0..2 {
        let delayed =
            "needs.0.code=SAGA_DELAYED needs.0.saga_id=failing needs.1.saga_id=held needs.2.saga_id=late";
        let status = cluster.shows(1, STATUS, delayed).await?;
        ensure!(status["needs"][3].is_null(), "{status}");
        contains(
            status.text("needs.0.detail")?,
            &["the undo of charge waits for its backoff until 20", "500"],
        )?;
        for (id, exit, why) in [
            (
                "held",
                1,
                "the undo of charge waits for the service's Retry-After until 20",
            ),
            ("late", 0, "ship waits for the service's Retry-After until 20"),
            ("accepted", 0, "ship waits for a completion, at most until 20"),
        ] {
            contains(
                cluster
                    .json(exit, &format!("saga get {id}"))
                    .await?
                    .text("detail")?,
                &[why],
            )?;
        }
        cluster.coordinator.kill_and_restart().await?;
    }
    Ok(())
}
