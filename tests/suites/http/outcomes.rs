//! Statuses keep committed, aborted, refused and unknown apart, also when a server is slow, dead or a standby.

use covenant_tests::etcd::Etcd;
use covenant_tests::prelude::*;
use serde_json::json;

use crate::http::curl::{Curl, transfer};

#[tokio::test]
async fn what_is_not_known_is_202_and_a_repeat_learns_the_outcome() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let curl = Curl(cluster.coordinator.url(), repository());
    let mut slow = transfer(7);
    slow["timeout"] = "60s".into();
    cluster.ledger_b.process().pause()?;
    for id in ["late", "stopped"] {
        let put = format!("PUT /v1/transactions/{id}?max_wait=50ms");
        curl.with(&put, &slow, "http=202 outcome=UNKNOWN").await?;
        let get = format!("GET /v1/transactions/{id}");
        eventually(async || curl.gives(&get, "http=202 outcome=IN_PROGRESS").await).await?;
    }
    curl.gives("POST /v1/transactions/stopped/abort", "http=200 outcome=ABORTED")
        .await?;
    cluster.ledger_b.process().go_on()?;
    curl.with("PUT /v1/transactions/late", &slow, "http=200 outcome=COMMITTED")
        .await?;
    let too_late = "http=409 code=DECIDED_COMMIT transaction.outcome=COMMITTED";
    curl.gives("POST /v1/transactions/late/abort", too_late).await?;
    curl.gives(
        "GET /v1/transactions/stopped",
        "http=409 transaction.reason=ABORTED_BY_CALLER",
    )
    .await?;

    // An id from before this log may have run elsewhere.
    slow["created"] = "2001-01-01T00:00:00Z".into();
    let old = curl
        .with("PUT /v1/transactions/old", &slow, "http=202 outcome=UNKNOWN")
        .await?;
    contains(old.text("reason_detail")?, &["the current time as `created`"])?;

    let created = json!({"created": jiff::Timestamp::now().to_string()});
    curl.with(
        "POST /v1/transactions/a%2Fb/abort",
        &created,
        "http=200 transaction_id=a/b",
    )
    .await?;
    let fenced = "http=409 transaction.reason=FENCED_BEFORE_EXECUTE";
    curl.with("PUT /v1/transactions/a%2Fb", &transfer(1), fenced)
        .await?;

    // The command sends the same bytes, so this is a repeat.
    cluster
        .exits(0, &format!("{TRANSFER} --amount 7 --id late"))
        .await?;
    let mut presumed = transfer(1);
    presumed["presumption"] = "commit".into();
    curl.with("PUT /v1/transactions/P", &presumed, "http=200 presumption=COMMIT")
        .await?;
    curl.gives("GET /v1/transactions/late", "presumption=ABORT")
        .await?;
    cluster.ends_with(8).await
}

#[tokio::test]
async fn a_commit_that_a_dead_ledger_has_not_applied_is_200_after_the_wait() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(5).await?;
    let (curl, mut body) = (Curl(cluster.coordinator.url(), repository()), transfer(5));
    body["wait"] = "COMPLETED".into();
    let (put, committing) = (
        "PUT /v1/transactions/T?max_wait=100ms",
        "http=200 state=COMMITTING in_doubt=1",
    );
    eventually(async || curl.with(put, &body, committing).await).await?;
    cluster.ledger_b.restart().await?;
    curl.with("PUT /v1/transactions/T", &body, "http=200 state=COMMITTED")
        .await?;
    cluster.ends_with(5).await
}

#[tokio::test]
async fn a_standby_refuses_and_names_the_owner_and_answers_once_it_has_taken_over() -> Result<()> {
    let etcd = Etcd::start(1, "").await?;
    let mut cluster = Plan::new()?.on_etcd(&etcd, 2)?.start().await?;
    let at = cluster.complete().await?;
    let [owner, standby] = [at, 1 - at].map(|at| Curl(cluster.member(at).url(), repository()));
    let refused = format!("http=503 code=NOT_OWNER metadata.owner={}", owner.0);
    standby
        .with("PUT /v1/transactions/T", &transfer(3), &refused)
        .await?;
    standby.gives("GET /v1/transactions/T", &refused).await?;
    owner
        .with("PUT /v1/transactions/T", &transfer(3), "http=200")
        .await?;
    cluster.member(at).stop().await?;
    eventually(async || {
        standby
            .gives("GET /v1/transactions/T", "http=200 outcome=COMMITTED")
            .await
    })
    .await?;
    standby
        .with(
            "PUT /v1/transactions/T",
            &transfer(4),
            "http=422 code=OTHER_CONTENT",
        )
        .await?;
    Ok(())
}

#[tokio::test]
async fn the_benchmark_moves_money_over_both_protocols() -> Result<()> {
    let line = "bench --http --duration 50ms --warm-up 1ms --accounts 4 --concurrency 4 --aborts 20";
    let directory = scratch()?;
    let report = covenant(line).dir(&directory).json(0).await?;
    ensure!(report.number("http_per_second")? > 0.0 && report.number("unary_per_second")? > 0.0);
    Ok(())
}
