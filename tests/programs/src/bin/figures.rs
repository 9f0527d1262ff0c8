//! Measures transfers and the cost of their building blocks in one run: a forced journal write, a loopback gRPC round
//! trip, single transfers, concurrent transfers, and with `--million` a million retained outcomes.
//!
//! `cargo run --release -p covenant-programs --bin figures -- [--million] [-o json]`. It asserts that the money adds up,
//! but nothing about speed: only the ratios carry over to other machines.

use std::time::Instant;

use clap::Parser;
use covenant_journal::{Force, HeadRef, Journal, Options, Records};
use covenant_programs::{fill, load, memory_mb, percentile, restart_ms};
use covenant_soak::report::{self, Format, PROFILE};
use covenant_tests::offline::disk_bytes;
use covenant_tests::prelude::*;
use serde_json::json;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

/// The number of turns that each single measurement gets.
const ROUNDS: u32 = 5;

const RECORD_BYTES: usize = 200;

#[derive(Parser)]
#[command(about = "Measure a cluster beside what it is made of")]
struct Arguments {
    /// How long each single measurement takes, in seconds; the load takes 3 times as long.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// The number of concurrent transfers in the load.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    callers: u64,
    /// Also run a million transfers, or this many, and measure what their outcomes cost. Takes minutes.
    #[arg(long, value_name = "TRANSFERS", num_args = 0..=1, require_equals = true, default_missing_value = "1000000")]
    million: Option<u64>,
    /// How to print the figures.
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    report::build()?;
    let mut cluster = Cluster::start().await?;
    let mut figures = one_at_a_time(&cluster, Duration::from_secs(arguments.seconds) / ROUNDS).await?;
    let many = load(&cluster, arguments.callers, 3 * arguments.seconds).await?;
    let times = &many["latency_us"];
    figures["load"] = json!({
        "callers": arguments.callers,
        "transfers": many.at("outcomes.committed")?,
        "per_second": many.at("transactions_per_second")?,
        "times": {"count": times["count"], "p50_us": times["p50"], "p99_us": times["p99"]},
    });
    if let Some(transfers) = arguments.million {
        let (transfers, per_second) = fill(&cluster, transfers, arguments.seconds).await?;
        let (coordinator, ledger) = (&mut cluster.coordinator, &mut cluster.ledger_a);
        figures["million"] = json!({
            "transfers": transfers,
            "per_second": per_second,
            "coordinator_resident_mb": memory_mb(coordinator, "VmRSS")?,
            "coordinator_log_mb": disk_bytes(&coordinator.data_dir())? >> 20,
            "coordinator_restart_ms": restart_ms(coordinator).await?,
            "coordinator_resident_after_restart_mb": memory_mb(coordinator, "VmRSS")?,
            "ledger_resident_mb": memory_mb(ledger, "VmRSS")?,
            "ledger_log_mb": disk_bytes(&ledger.data_dir())? >> 20,
            "ledger_restart_ms": restart_ms(ledger).await?,
        });
    }
    arguments.output.print(&figures);
    Ok(())
}

/// Times forced writes, round trips and single transfers in turns, so that a drift of the machine affects all three.
/// The ratio is the median transfer over two forced writes and three round trips.
async fn one_at_a_time(cluster: &Cluster, turn: Duration) -> Result<Value> {
    let journal = Journal::open(&cluster.directory().join("journal"), Options::new("figures"))?.journal;
    let mut records = Records::new();
    let head = HeadRef {
        kind: 1,
        xid: Some(&[7; 40]),
        transaction_id: Some("transfer-0000001"),
    };
    records.push(head, Force::Now, &[5; RECORD_BYTES]);
    let endpoint = tonic::transport::Endpoint::from_shared(cluster.coordinator.url())?;
    let mut health = HealthClient::new(endpoint.connect().await?);
    let (mut writes, mut trips, mut transfers) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let write = async |_| {
            journal.wait_durable(journal.append(&records)).await;
            Ok(())
        };
        time(turn, &mut writes, write).await?;
        let trip = async |_| Ok(health.check(HealthCheckRequest::default()).await?);
        time(turn, &mut trips, trip).await?;
        let transfer = async |number: usize| {
            let mut transfer = Transfer::new(format!("one-{number}"), 1);
            // Reverse the direction regularly, so that alice never runs out of money.
            if number % 2_000 > 1_000 {
                std::mem::swap(&mut transfer.from, &mut transfer.to);
            }
            cluster.commits(&transfer).await
        };
        time(turn, &mut transfers, transfer).await?;
    }
    let p50 = |times: &[f64]| percentile(times, 50);
    let shown = |us: &[f64]| json!({"count": us.len(), "p50_us": p50(us), "p99_us": percentile(us, 99)});
    Ok(json!({
        "profile": PROFILE,
        "forced_write": shown(&writes),
        "round_trip": shown(&trips),
        "one_transfer": shown(&transfers),
        "ratio": p50(&transfers) / (2.0 * p50(&writes) + 3.0 * p50(&trips)),
        "million": null,
    }))
}

/// Repeats the work for one turn and adds the microseconds of each repetition.
async fn time<T>(
    turn: Duration,
    us: &mut Vec<f64>,
    mut work: impl AsyncFnMut(usize) -> Result<T>,
) -> Result<()> {
    let began = Instant::now();
    while began.elapsed() < turn {
        let started = Instant::now();
        work(us.len()).await?;
        us.push(started.elapsed().as_micros() as f64);
    }
    Ok(())
}
