//! The pages for monitoring: metrics, liveness, and readiness with its reasons.

use covenant_tests::metrics::{Page, Samples, page, raw};
use covenant_tests::prelude::*;

use super::{watched_cluster, watched_plan};

async fn ready(address: &str) -> Result<Page> {
    page(address, "/readyz").await
}

#[tokio::test]
async fn business_attempts_and_deliveries_are_counted_apart() -> Result<()> {
    let cluster = watched_cluster().await?;
    let transfer = Transfer::new("T1", 1_000);
    cluster.commits(&transfer).await?;
    // The same again is no other transaction.
    cluster.commits(&transfer).await?;
    cluster.execute(&Transfer::new("T2", 99_999_999)).await?;
    let samples = eventually(async || {
        let samples = cluster.coordinator.samples().await?;
        samples.are(&[("covenant_hold_duration_seconds_count", 2.0)])?;
        Ok(samples)
    })
    .await?;
    samples.are(&[
        ("covenant_transactions_total{outcome=\"COMMITTED\"}", 1.0),
        ("covenant_transactions_total{outcome=\"ABORTED\"}", 1.0),
        ("covenant_aborts_total{reason=\"VOTE_NO\"}", 1.0),
        ("covenant_transaction_duration_seconds_count", 2.0),
        ("covenant_participant_up{participant=\"ledger-a\"}", 1.0),
        ("covenant_in_doubt{participant=\"ledger-b\"}", 0.0),
        ("covenant_alarms_total{code=\"HEURISTIC_DAMAGE\"}", 0.0),
        ("covenant_needs{code=\"SUSPECT\"}", 0.0),
    ])?;
    let retries = samples.value("covenant_retries_total")?;
    samples.are_at_least(&[
        ("covenant_execute_calls_total", 3.0),
        ("covenant_messages_sent_total{message=\"PREPARE\"}", 4.0),
        ("covenant_messages_sent_total{message=\"COMMIT\"}", 2.0 + retries),
    ])?;
    let forces = samples.value("covenant_log_force_duration_seconds_count")?;
    ensure!(
        forces >= 2.0 && samples.value("covenant_log_size_bytes")? > 0.0,
        "{samples:?}"
    );

    let ledger = cluster.ledger_a.samples().await?;
    ledger.are_at_least(&[
        ("covenant_votes_total{vote=\"YES\"}", 1.0),
        ("covenant_votes_total{vote=\"NO\"}", 1.0),
    ])?;
    ledger.are(&[
        ("covenant_branches_total{decision=\"COMMIT\"}", 1.0),
        ("covenant_hold_duration_seconds_count", 1.0),
        ("covenant_branches_in_doubt", 0.0),
        ("covenant_joined", 1.0),
    ])?;
    ensure!(
        ledger.value("covenant_log_batch_records_count")? >= 2.0,
        "{ledger:?}"
    );
    Ok(())
}

#[tokio::test]
async fn a_callers_clock_that_is_ahead_is_seen() -> Result<()> {
    let cluster = watched_cluster().await?;
    let mut transfer = Transfer::new("ahead", 1);
    transfer.created += 120_000;
    ensure!(cluster.execute(&transfer).await.is_err());
    let samples = cluster.coordinator.samples().await?;
    samples.are(&[("covenant_refused_calls_total{reason=\"CREATED_AHEAD\"}", 1.0)])
}

#[tokio::test]
async fn who_is_in_doubt_and_since_when_is_seen_from_both_sides() -> Result<()> {
    let plan = watched_plan()?.with(Who::LedgerB, |launch| launch.crash_at("p.vote.sent:T"));
    let mut cluster = plan.start().await?;
    let before = now();
    cluster.commits(&Transfer::new("T", 1_000)).await?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    let since = format!("covenant_in_doubt_oldest_start_timestamp_seconds{{participant=\"{LEDGER_B}\"}}");
    eventually(async || {
        let samples = cluster.coordinator.samples().await?;
        let of = |name: &str| samples.value(&format!("{name}{{participant=\"{LEDGER_B}\"}}"));
        ensure!(
            (of("covenant_in_doubt")?, of("covenant_participant_up")?) == (1.0, 0.0),
            "{samples:?}"
        );
        let since = samples.value(&since)?;
        ensure!(
            since >= before - 1.0 && since <= now(),
            "it is in doubt since {since}"
        );
        Ok(())
    })
    .await?;
    // The ledger alone, without its coordinator: what it holds is seen there, and why it does no work.
    cluster.coordinator.kill()?;
    cluster.ledger_b.restart().await?;
    let samples = cluster.ledger_b.samples().await?;
    samples.are(&[("covenant_branches_in_doubt", 1.0)])?;
    samples.value("covenant_branches_in_doubt_oldest_start_timestamp_seconds")?;
    let unready = ready(&cluster.ledger_b.launch().metrics()?).await?;
    ensure!(
        unready.status == 503 && unready.text.contains("[-] joined: disconnected"),
        "{unready:?}"
    );
    Ok(())
}

fn now() -> f64 {
    covenant_client::unix_now() as f64 / 1_000.0
}

#[tokio::test]
async fn readiness_says_why_not_and_liveness_stays() -> Result<()> {
    let cluster = watched_cluster().await?;
    let address = &cluster.coordinator.launch().metrics()?;
    ensure!(cluster.coordinator.ready()["metrics_listen"] == *address);
    assert_eq!(ready(address).await?.text, "ready\n");
    let verbose = page(address, "/readyz?verbose").await?;
    for check in ["replayed", "log_whole", "log_writable", "not_drained", "clock"] {
        ensure!(verbose.text.contains(&format!("[+] {check}\n")), "{verbose:?}");
    }
    let ledger = page(&cluster.ledger_a.launch().metrics()?, "/readyz?verbose").await?;
    for check in ["replayed", "joined", "log_writable"] {
        ensure!(ledger.text.contains(&format!("[+] {check}\n")), "{ledger:?}");
    }
    cluster.exits(0, "coordinator drain --reason test --yes").await?;
    let drained = ready(address).await?;
    ensure!(
        drained.status == 503 && drained.text.contains("coordinator undrain"),
        "{drained:?}"
    );
    let samples = cluster.coordinator.samples().await?;
    samples.are(&[("covenant_ready{check=\"not_drained\"}", 0.0)])?;
    ensure!(page(address, "/livez").await?.status == 200);
    cluster
        .exits(0, "coordinator undrain --reason test --yes")
        .await?;
    ensure!(ready(address).await?.status == 200);
    ensure!(page(address, "/").await?.status == 404);
    ensure!(
        raw(address, b"POST /metrics HTTP/1.1\r\nHost: x\r\n\r\n")
            .await?
            .contains(" 405 ")
    );
    let long = format!(
        "GET /metrics HTTP/1.1\r\nHost: x\r\nA: {}\r\n\r\n",
        "a".repeat(1 << 20)
    );
    // It is refused before it is read, so the answer may be lost with the connection.
    let refused = raw(address, long.as_bytes()).await.unwrap_or_default();
    ensure!(!refused.contains(" 200 "), "{refused}");
    Ok(())
}

#[tokio::test]
async fn the_names_of_all_metrics_are_as_prometheus_wants_them() -> Result<()> {
    let cluster = watched_cluster().await?;
    cluster.commits(&Transfer::new("T", 1_000)).await?;
    for server in [&cluster.coordinator, &cluster.ledger_a] {
        let text = page(&server.launch().metrics()?, "/metrics").await?.text;
        ensure!(Samples::read(&text)?.0.len() > 50, "{text}");
        shell("printf %s \"$PAGE\" | promtool check metrics")
            .env("PAGE", text)
            .output()?;
    }
    Ok(())
}
