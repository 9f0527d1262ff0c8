//! How the coordinator runs steps: ids, failure classes, the pivot, late completions, metrics and spans.

use covenant_client::v1::ActionOutcome::{Accepted, Done, NotDone};
use covenant_client::v1::*;
use covenant_tests::collector::{Collector, caller};
use covenant_tests::prelude::*;

use super::played::*;

#[tokio::test]
async fn g1_an_aborted_step_gets_a_new_id_and_an_ended_saga_stays_as_it_is() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.ledger_b.kill()?;
    let id = &"x".repeat(109);
    let request = saga(
        id,
        &[SagaStep {
            timeout_ms: 500,
            ..pay(7)
        }],
    );
    start(&cluster, &request).await?;
    cluster
        .shows(0, &format!("tx get {id}/1/do/1"), "outcome=ABORTED")
        .await?;
    cluster.ledger_b.restart().await?;
    let ended = reaches(&cluster, id, "Completed: Done").await?;
    refuses(
        cluster.client().sagas().cancel(id, "", WAIT_LIMIT).await,
        &["PAST_PIVOT"],
    )?;
    assert_eq!(start(&cluster, &request).await?, ended);
    refuses(
        start(&cluster, &saga(id, &[pay(8)])).await,
        &["another definition"],
    )?;
    refuses(
        start(&cluster, &saga(&format!("{id}x"), &[pay(8)])).await,
        &["110", "109"],
    )?;
    refuses(
        start(&cluster, &saga("S", &[of_kind(StepKind::Pivot, act()), pay(8)])).await,
        &["step 2 (pay-8)"],
    )?;
    cluster.ends_with(7).await
}

#[tokio::test]
async fn g8_after_the_last_retry_the_steps_are_undone_last_first_in_one_trace() -> Result<()> {
    let (collector, mut plan) = (Collector::start().await?, Plan::new()?);
    plan.coordinator = plan
        .coordinator
        .watched()?
        .argument("--otlp-endpoint")
        .argument(collector.url());
    let cluster = plan.start().await?;
    let mut service = Played::join(&cluster, "one").await?;
    refuses(Played::join(&cluster, "two").await, &["another database"])?;
    let mut request = saga("S", &[pay(1), pay(2), SagaStep { attempts: 3, ..act() }]);
    request.trace = Some(caller(
        "4bf92f3577b34da6a3ce929d0e0e4736",
        "00f067aa0ba902b7",
        true,
    ));
    start(&cluster, &request).await?;
    for _ in 0..3 {
        service.answers("S/3/do", NotDone).await?;
    }
    reaches(&cluster, "S", "Compensated: Done Done Done Done Failed").await?;
    // On a slow machine a transaction can miss its deadline, and is then tried again under its next id.
    let samples = cluster.coordinator.samples().await?;
    samples.are_at_least(&[("covenant_saga_retries_total", 2.0)])?;
    samples.are(&[("covenant_sagas_ended_total{outcome=\"COMPENSATED\"}", 1.0)])?;
    let root = eventually(async || {
        collector
            .seen()
            .into_iter()
            .find(|span| span.name == "saga")
            .context("no span")
    })
    .await?;
    assert_eq!(root.parent, "00f067aa0ba902b7");
    let below = collector.seen().into_iter().filter(|span| span.parent == root.id);
    let ids: Vec<_> = below
        .map(|span| {
            [
                span.attribute("covenant.transaction_id"),
                span.attribute("covenant.key"),
            ]
            .concat()
        })
        .filter(|id| !id.ends_with(|last: char| last.is_ascii_digit()))
        .collect();
    assert_eq!(
        ids.join(" "),
        "S/1/do S/2/do S/3/do S/3/do S/3/do S/2/undo S/1/undo"
    );
    cluster.ends_with(0).await
}

#[tokio::test]
async fn g7_a_silent_pivot_goes_neither_way_until_its_outcome_is_known() -> Result<()> {
    let cluster = Cluster::start().await?;
    let mut service = Played::join(&cluster, "one").await?;
    let pivot = SagaStep {
        attempts: 1,
        timeout_ms: 300,
        deadline_ms: 2_000,
        owner: "finance".into(),
        ..of_kind(StepKind::Pivot, act())
    };
    // The last step's credit comes from the pivot's result.
    let mut last = of_kind(StepKind::MustSucceed, pay(10));
    let branch = &mut last.forward.as_mut().unwrap().branches[1];
    branch.append_result = "act".into();
    let credit = std::mem::take(&mut branch.operation);
    start(&cluster, &saga("S", &[pay(1), pivot, last])).await?;
    ensure!(!service.next().await?.cancel && service.next().await?.cancel);
    let stuck = reaches(&cluster, "S", "Stuck: Done Stuck").await?;
    assert_eq!(stuck.problem(), SagaProblem::OutcomeUnknown);
    contains(&stuck.detail, &["did not answer in time", "finance must act"])?;
    refuses(
        cluster.client().sagas().cancel("S", "", WAIT_LIMIT).await,
        &["PAST_PIVOT"],
    )?;
    cluster.json(1, "status").await?.has("needs.0.code=SAGA_STUCK")?;
    complete(&cluster, "S/2/do", &credit).await?;
    reaches(&cluster, "S", "Completed: Done Done Done").await?;
    cluster.ends_with(11).await
}

#[tokio::test]
async fn g7_a_step_with_one_attempt_is_asked_for_its_outcome_after_its_service_restarts() -> Result<()> {
    let cluster = Cluster::start().await?;
    for (id, kind, outcome, end) in [
        ("A", StepKind::Pivot, ActionOutcome::Done, "Completed: Done"),
        (
            "B",
            StepKind::Pivot,
            ActionOutcome::Cancelled,
            "Compensated: Failed",
        ),
        ("C", StepKind::MustSucceed, ActionOutcome::Done, "Completed: Done"),
        (
            "D",
            StepKind::MustSucceed,
            ActionOutcome::Cancelled,
            "Stuck: Stuck",
        ),
    ] {
        let mut service = Played::join(&cluster, "one").await?;
        let once = SagaStep {
            attempts: 1,
            ..of_kind(kind, act())
        };
        start(&cluster, &saga(id, &[once])).await?;
        ensure!(!service.next().await?.cancel);
        drop(service);
        eventually(async || {
            let (saga, _) = cluster.client().sagas().get(id, WAIT_LIMIT).await?;
            let tries = saga.steps[0].forward.as_ref().map_or(0, |run| run.tries);
            ensure!(tries > 1 && saga.state() != SagaState::Stuck, "{saga:?}");
            Ok(())
        })
        .await?;
        let mut service = Played::join(&cluster, "one").await?;
        ensure!(service.answers(&format!("{id}/1/do"), outcome).await?.cancel);
        let ended = reaches(&cluster, id, end).await?;
        ensure!(
            id != "D" || ended.problem() == SagaProblem::Exhausted,
            "{ended:?}"
        );
        drop(service);
        // The next saga's only try must not go to the session that is ending.
        eventually(async || {
            cluster
                .exits(7, "participant history played")
                .await?
                .says(&["not connected"])
        })
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn g9_a_success_that_comes_after_the_end_is_undone() -> Result<()> {
    let mut cluster = Plan::new()?.set("log.checkpoint_records", 1).start().await?;
    let mut service = Played::join(&cluster, "one").await?;
    start(
        &cluster,
        &saga(
            "S",
            &[
                pay(1),
                SagaStep {
                    deadline_ms: 1_000,
                    ..act()
                },
            ],
        ),
    )
    .await?;
    service.answers("S/2/do", Accepted).await?;
    ensure!(service.answers("S/2/do", Accepted).await?.cancel);
    let etag = reaches(&cluster, "S", "Stuck: Done Done Stuck").await?.etag;
    let skip = ResolveSagaRequest {
        saga_id: "S".into(),
        order: SagaOrder::Skip.into(),
        actor: "a".into(),
        reason: "r".into(),
        etag,
        ..Default::default()
    };
    cluster.client().sagas().resolve(&skip, WAIT_LIMIT).await?;
    ensure!(
        reaches(&cluster, "S", "Compensated: Done Done Skipped")
            .await?
            .by_hand
    );
    cluster.coordinator.kill_and_restart().await?;
    let mut service = Played::join(&cluster, "one").await?;
    for _ in 0..2 {
        complete(&cluster, "S/2/do", b"auth-1").await?;
    }
    assert_eq!(service.answers("S/2/undo", Done).await?.inputs["act"], "auth-1");
    let ended = reaches(&cluster, "S", "Compensated: Done Done Done Done").await?;
    assert_eq!(
        cluster
            .client()
            .sagas()
            .list(&Default::default(), WAIT_LIMIT)
            .await?
            .sagas,
        [ended]
    );
    assert_eq!(cluster.bob().await?, 0);
    cluster.check(&[]).await.map(drop)
}

#[tokio::test]
async fn g13_a_service_with_another_database_is_not_asked_what_the_former_one_did() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let mut service = Played::join(&cluster, "one").await?;
    start(&cluster, &saga("S", &[pay(1), act()])).await?;
    service.next().await?;
    cluster.coordinator.kill_and_restart().await?;
    let _other = Played::join(&cluster, "two").await?;
    cluster.client().sagas().cancel("S", "", WAIT_LIMIT).await?;
    assert_eq!(
        reaches(&cluster, "S", "Stuck: Done Stuck").await?.problem(),
        SagaProblem::BarrierLost
    );
    Ok(())
}

#[tokio::test]
async fn g6_a_drain_costs_no_attempt_and_leaves_the_deadline() -> Result<()> {
    let cluster = Cluster::start().await?;
    cluster
        .exits(0, "participant drain ledger-b --reason test --actor test --yes")
        .await?;
    start(
        &cluster,
        &saga(
            "patient",
            &[SagaStep {
                attempts: 1,
                ..pay(1)
            }],
        ),
    )
    .await?;
    start(
        &cluster,
        &saga(
            "urgent",
            &[SagaStep {
                deadline_ms: 1,
                ..of_kind(StepKind::MustSucceed, pay(2))
            }],
        ),
    )
    .await?;
    reaches(&cluster, "urgent", "Stuck: Stuck").await?;
    cluster
        .exits(0, "participant undrain ledger-b --reason test --actor test --yes")
        .await?;
    reaches(&cluster, "patient", "Completed: Done").await.map(drop)
}
