//! What sagas keep through crash points, checkpoints, retention, restores and damage.

use covenant_client::v1::*;
use covenant_journal::{Force, HeadRef, Journal, Options, Records};
use covenant_tests::prelude::*;
use futures_util::stream::{StreamExt, TryStreamExt, iter};

use super::played::*;

#[tokio::test]
async fn g4_a_saga_ends_the_same_after_a_crash_at_each_of_its_writes_and_sends() -> Result<()> {
    let of_steps = [
        "c.prepare.sent_some",
        "c.votes.all",
        "c.commit.appended",
        "c.commit.forced",
        "c.commit.sent_some",
    ];
    let of_steps = of_steps
        .into_iter()
        .flat_map(|point| [(point, "S/2/do"), (point, "S/1/undo")]);
    let own = covenant_fault::SAGA_POINTS
        .into_iter()
        .flatten()
        .map(|point| (point, "S"));
    let points = own.chain(of_steps).chain([("c.abort.forced", "S/3/do")]);
    let crash = async |(point, id): (&str, &str)| {
        let mut cluster = Cluster::crashing(Who::Coordinator, &format!("{point}:{id}")).await?;
        let (kind, end, bob) = match point.starts_with("s.stuck") {
            true => (StepKind::MustSucceed, "Stuck: Done Done Stuck", 11),
            false => (StepKind::Pivot, "Compensated: Done Done Done Failed", 10),
        };
        let request = saga(
            "S",
            &[
                pay(1),
                of_kind(StepKind::NoUndo, pay(10)),
                of_kind(kind, pay(OPENING)),
            ],
        );
        let sagas = cluster.client().sagas();
        let (started, restarted) = tokio::join!(sagas.start(&request, WAIT_LIMIT), async {
            cluster.coordinator.died_at(point).await?;
            cluster.coordinator.restart().await
        });
        restarted.and(started.map_err(Into::into))?;
        reaches(&cluster, "S", end).await.context(point.to_owned())?;
        cluster.ends_with(bob).await.context(point.to_owned())
    };
    iter(points).map(Ok).try_for_each_concurrent(4, crash).await
}

async fn waiting(cluster: &Cluster, id: &str) -> Result<()> {
    let mut service = Played::join(cluster, "one").await?;
    start(cluster, &saga(id, &[pay(100), act(), pay(1_000)])).await?;
    service
        .answers(&format!("{id}/2/do"), ActionOutcome::Accepted)
        .await?;
    reaches(cluster, id, "Running: Done Accepted").await.map(drop)
}

#[tokio::test]
async fn g11_sagas_outlive_checkpoints_and_a_move_and_stop_after_a_restore() -> Result<()> {
    let mut cluster = Plan::new()?.set("log.checkpoint_records", 5).start().await?;
    waiting(&cluster, "open").await?;
    for n in 0..20 {
        start(
            &cluster,
            &StartSagaRequest {
                wait: true,
                ..saga(&format!("S{n}"), &[pay(1)])
            },
        )
        .await?;
    }
    for (way, state) in [
        ("true", "Running"),
        (
            "covenant move --data-dir c1 --to f --yes; rm -r c1; covenant move --data-dir c1 --from f",
            "Running",
        ),
        (
            "covenant backup --data-dir c1 --to g; rm -r c1; covenant restore --data-dir c1 --from g --reason test",
            "Stuck",
        ),
    ] {
        cluster.coordinator.kill()?;
        let script = format!("set -e; {way}; covenant log verify --data-dir c1");
        shell(script).dir(cluster.directory()).exits(0).await?;
        cluster.coordinator.restart().await?;
        reaches(&cluster, "open", &format!("{state}: Done Accepted")).await?;
        let (mut request, mut ids) = (
            ListSagasRequest {
                page_size: 7,
                ..Default::default()
            },
            Vec::new(),
        );
        for _ in 0..3 {
            let page = cluster.client().sagas().list(&request, WAIT_LIMIT).await?;
            ids.extend(page.sagas.into_iter().map(|saga| saga.saga_id));
            request.page_token = page.next_page_token;
        }
        ensure!(
            request.page_token.is_empty()
                && ids[1..]
                    .iter()
                    .cloned()
                    .eq((0..20).rev().map(|n| format!("S{n}"))),
            "{ids:?}"
        );
    }
    complete(&cluster, "open/2/do", b"").await?;
    assert_eq!(
        reaches(&cluster, "open", "Stuck: Done Done").await?.problem(),
        SagaProblem::HistoryLost
    );
    refuses(start(&cluster, &saga("new", &[pay(1)])).await, &["SUSPECT"])
}

#[tokio::test]
async fn g12_an_expired_saga_is_not_run_again_and_open_ones_are_bounded() -> Result<()> {
    let plan = Plan::new()?
        .set("sagas.retention_ms", 1_000)
        .set("sagas.max_open", 1);
    let mut cluster = plan.set("log.checkpoint_records", 1).start().await?;
    // It runs no transaction, so only the sagas' own mark remembers it.
    let old = StartSagaRequest {
        wait: true,
        ..saga("old", &[SagaStep { attempts: 1, ..act() }])
    };
    assert_eq!(start(&cluster, &old).await?.state(), SagaState::Compensated);
    for round in 0..2 {
        eventually(async || {
            refuses(
                cluster.client().sagas().get("old", WAIT_LIMIT).await,
                &["NOT_FOUND"],
            )
        })
        .await?;
        refuses(start(&cluster, &old).await, &["may have run before"])?;
        cluster
            .commits(&Transfer::new(format!("T{round}"), 1).completed())
            .await?;
        cluster.coordinator.kill_and_restart().await?;
    }
    waiting(&cluster, "open").await?;
    refuses(
        start(&cluster, &saga("more", &[pay(1)])).await,
        &["sagas.max_open is 1"],
    )
}

#[tokio::test]
async fn g11_a_damaged_saga_is_stuck_and_the_others_go_on() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    for id in ["first", "last", "back", "whole"] {
        waiting(&cluster, id).await?;
        cluster.coordinator.kill_and_restart().await?;
    }
    cluster.coordinator.stop_cleanly().await?;
    let (directory, old) = (cluster.coordinator.data_dir(), cluster.directory().join("old"));
    std::fs::rename(&directory, &old)?;
    let replay = Journal::open(&old, Options::new("coordinator"))?.replay;
    let all: Vec<_> = replay.map(|one| one.unwrap().record.ok().unwrap()).collect();
    let ids = || all.iter().map(|one| one.head.transaction_id.as_deref());
    let lost = [
        ids().position(|id| id == Some("first")),
        ids().rposition(|id| id == Some("last")),
        ids().rposition(|id| id == Some("back")),
    ];
    let mut records = Records::new();
    for (at, (record, transaction_id)) in all.iter().zip(ids()).enumerate() {
        let head = HeadRef {
            kind: record.head.kind,
            xid: record.head.xid.as_ref(),
            transaction_id,
        };
        records.push(
            head,
            Force::Now,
            if lost.contains(&Some(at)) {
                &[0xff]
            } else {
                &record.payload
            },
        );
    }
    Journal::open(&directory, Options::new("coordinator"))?
        .journal
        .append(&records);
    cluster.coordinator.restart().await?;
    assert_eq!(
        reaches(&cluster, "first", "Stuck:").await?.problem(),
        SagaProblem::DefinitionLost
    );
    assert_eq!(
        reaches(&cluster, "last", "Stuck: Done Waiting").await?.problem(),
        SagaProblem::HistoryLost
    );
    complete(&cluster, "whole/2/do", b"").await?;
    reaches(&cluster, "whole", "Completed: Done Done Done").await?;
    for (id, order, end) in [
        ("first", "done --evidence e", "Completed:"),
        ("last", "done --evidence e", "Completed: Done Done Done"),
        ("back", "skip", "Compensated: Done Done Skipped Skipped"),
    ] {
        cluster
            .exits(
                0,
                &format!("saga resolve {order} {id} --reason r --actor a --yes"),
            )
            .await?;
        ensure!(reaches(&cluster, id, end).await?.by_hand);
    }
    assert_eq!(cluster.bob().await?, 1_400);
    Ok(())
}

#[tokio::test]
async fn a_coordinator_is_retired_only_after_its_sagas_have_ended() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let retire = format!(
        "retire --yes --data-dir {}",
        cluster.coordinator.data_dir().display()
    );
    waiting(&cluster, "S").await?;
    cluster.coordinator.stop_cleanly().await?;
    covenant(&retire).exits(6).await?.says(&["unfinished work (1)"])?;
    cluster.coordinator.restart().await?;
    complete(&cluster, "S/2/do", b"").await?;
    reaches(&cluster, "S", "Completed: Done Done Done").await?;
    cluster.coordinator.stop_cleanly().await?;
    covenant(&retire).exits(0).await.map(drop)
}
