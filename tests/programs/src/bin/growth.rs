//! Measures what growth costs: many branches, outcomes, open transactions and callers, an absent participant, deletion,
//! and a restart with all of it. Takes about ten minutes.
//!
//! One cluster is filled and one stays small. After each step both run the same load in turns, so that a drift of the
//! machine affects both. Nothing is asserted about speed, and it cannot show what the age of a log costs.

use clap::Parser;
use covenant_client::Branch;
use covenant_programs::{CONCURRENCY, bench, fill, load, memory_mb, percentile, restart_ms};
use covenant_proto::v1::coordinator_message::Content;
use covenant_proto::v1::{Ack, participant_message};
use covenant_soak::report::{self, Format, PROFILE, progress};
use covenant_tests::offline::{Log, disk_bytes};
use covenant_tests::prelude::*;
use covenant_tests::rogue::{Rogue, hello, message};
use futures_util::{StreamExt, stream};
use serde_json::json;
use tokio::task::JoinSet;

/// The participants of the open transactions. They vote YES and do not acknowledge.
const SILENT: [&str; 2] = ["silent-0", "silent-1"];

#[derive(Parser)]
#[command(about = "Measure what much of something costs, beside little of it")]
struct Arguments {
    /// How many outcomes are retained.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=5_000_000))]
    outcomes: u64,
    /// How many transactions stay open, each with two branches in doubt.
    #[arg(long, default_value_t = 9_000, value_parser = clap::value_parser!(u64).range(1..=9_999))]
    open: u64,
    /// How long each turn of a load is measured, in seconds.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// How many turns each of the two clusters has.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=20))]
    rounds: u64,
    /// The numbers of branches to compare.
    #[arg(long, value_delimiter = ',', default_value = "2,4,8,16,32,64")]
    branches: Vec<usize>,
    /// The numbers of callers to compare.
    #[arg(long, value_delimiter = ',', default_value = "1,64,256,500,1000,5000,20000")]
    callers: Vec<u64>,
    /// How to print the figures.
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    report::build()?;
    let mut growth = json!({"profile": PROFILE, "branches": by_branches(&arguments).await?});
    let (small, mut large) = (Cluster::start().await?, Cluster::start().await?);
    let (outcomes, _) = fill(&large, arguments.outcomes, arguments.seconds).await?;
    open_transactions(&large, arguments.open).await?;
    progress("killing and starting");
    let (coordinator, ledger) = (&mut large.coordinator, &mut large.ledger_a);
    let first_peak = memory_mb(coordinator, "VmHWM")?;
    growth["sizes"] = json!({
        "outcomes": outcomes,
        "open": arguments.open,
        "coordinator_restart_ms": restart_ms(coordinator).await?,
        "coordinator_restarted_mb": memory_mb(coordinator, "VmRSS")?,
        "coordinator_peak_mb": memory_mb(coordinator, "VmHWM")?.max(first_peak),
        "ledger_peak_mb": memory_mb(ledger, "VmHWM")?,
        "ledger_restart_ms": restart_ms(ledger).await?,
    });
    growth["away"] = turns("participants away", &small, &large, &arguments).await?;
    let _silent = join(&large, 2, false).await?;
    growth["in_doubt"] = turns("open transactions", &small, &large, &arguments).await?;
    let _acknowledging = join(&large, 3, true).await?;
    in_doubt(&large, 0).await?;
    growth["retained"] = turns("many outcomes", &small, &large, &arguments).await?;

    large.coordinator.stop_cleanly().await?;
    growth["sizes"]["coordinator_disk"] = disk(&large.coordinator, "coordinator")?;
    // An outcome is kept for at least the longest deadline plus a minute, so that deadline must be short.
    let deleting = (large.coordinator.launch().clone())
        .variable("COVENANT_RETENTION__MAX_RETAINED_OUTCOMES", arguments.outcomes)
        .variable("COVENANT_TRANSACTIONS__MAX_DEADLINE_MS", 1_000)
        .variable("COVENANT_TRANSACTIONS__DEFAULT_DEADLINE_MS", 1_000);
    large.coordinator = deleting.start().await?;
    let before = large.json(3, "tx get nothing").await?;
    growth["deleting"] = turns("deleting", &small, &large, &arguments).await?;
    let after = large.json(3, "tx get nothing").await?;
    ensure!(
        after.text("retained_since")? > before.text("retained_since")?,
        "nothing was deleted"
    );
    growth["callers"] = by_callers(&small, &arguments).await?;
    large.stop().await?;
    growth["sizes"]["coordinator_disk_deleting"] = disk(&large.coordinator, "coordinator")?;
    growth["sizes"]["ledger_disk"] = disk(&large.ledger_a, "ledger")?;
    arguments.output.print(&growth);
    Ok(())
}

/// The rates of both clusters in turns, and the ratio of their medians.
async fn turns(what: &str, small: &Cluster, large: &Cluster, arguments: &Arguments) -> Result<Value> {
    progress(what);
    let (mut smalls, mut larges) = (Vec::new(), Vec::new());
    for _ in 0..arguments.rounds {
        for (cluster, rates) in [(small, &mut smalls), (large, &mut larges)] {
            let report = load(cluster, CONCURRENCY, arguments.seconds).await?;
            rates.push(report.number("transactions_per_second")?);
        }
    }
    let ratio = percentile(&larges, 50) / percentile(&smalls, 50);
    Ok(json!({"small": smalls, "large": larges, "ratio": ratio}))
}

/// The CPU time for one branch, with 64 transactions under way.
async fn by_branches(arguments: &Arguments) -> Result<Value> {
    let mut rows = Vec::new();
    for &branches in &arguments.branches {
        progress(&format!("{branches} branches"));
        let command = covenant(format!("bench --branches {branches}"));
        let report = bench(command, 64, arguments.seconds).await?;
        let mut row = json!({"branches": branches, "per_second": report.at("transactions_per_second")?});
        for process in report.list("processes")? {
            let key = match process.text("name")? {
                "coordinator" => "coordinator_us",
                "callers" => "callers_us",
                _ => "ledgers_us",
            };
            let us = process.number("cpu_us_per_transaction")? / branches as f64;
            row[key] = json!(row[key].as_f64().unwrap_or_default() + us);
        }
        rows.push(row);
    }
    Ok(rows.into())
}

async fn by_callers(cluster: &Cluster, arguments: &Arguments) -> Result<Value> {
    let mut rows = Vec::new();
    for &callers in &arguments.callers {
        progress(&format!("{callers} callers"));
        let report = load(cluster, callers, arguments.seconds).await?;
        rows.push(json!({
            "callers": callers,
            "per_second": report.at("transactions_per_second")?,
            "p50_ms": report.number("latency_us.p50")? / 1_000.0,
            "p99_ms": report.number("latency_us.p99")? / 1_000.0,
            "max_ms": report.number("latency_us.max")? / 1_000.0,
            "refused": report.at("outcomes.refused")?,
            "unknown": report.at("outcomes.unknown")?,
            "reasons": report.at("reasons")?,
        }));
    }
    Ok(rows.into())
}

/// Compares a stopped server's disk usage with the size of its records and archive items.
fn disk(server: &Server, role: &str) -> Result<Value> {
    let log = Log::read(&server.data_dir(), role)?;
    let mut live: usize = log.archive.iter().map(Vec::len).sum();
    for record in log.records {
        live += record.payload.len() + record.xid.len() + record.id.len();
    }
    let [files, live] =
        [disk_bytes(&server.data_dir())?, live as u64].map(|bytes| bytes as f64 / 1_048_576.0);
    Ok(json!({"files_mb": files, "live_mb": live, "ratio": files / live}))
}

/// Commits `count` transactions that stay in doubt at both silent participants, which then disconnect.
async fn open_transactions(cluster: &Cluster, count: u64) -> Result<()> {
    progress("opening transactions");
    let _silent = join(cluster, 1, false).await?;
    let branches = SILENT.map(|name| Branch::new(name, vec![1; 8]));
    let open = |n| cluster.send(Transfer::new(format!("open-{n}"), 0).with_branches(branches.to_vec()));
    let mut calls = stream::iter(0..count).map(open).buffer_unordered(128);
    while let Some(outcome) = calls.next().await {
        outcome??.is("COMMITTED")?;
    }
    in_doubt(cluster, count).await
}

/// Waits until each silent participant has `count` branches in doubt.
async fn in_doubt(cluster: &Cluster, count: u64) -> Result<()> {
    for name in SILENT {
        let show = format!("participant show {name}");
        cluster.shows(0, &show, &format!("in_doubt={count}")).await?;
    }
    Ok(())
}

/// Joins the silent participants until the result is dropped.
async fn join(cluster: &Cluster, connection: u64, acknowledges: bool) -> Result<JoinSet<Result<()>>> {
    let mut participants = JoinSet::new();
    for name in SILENT {
        let mut rogue = Rogue::join(&cluster.coordinator.url(), hello(name, connection)).await?;
        let ack = |xid| vec![message(xid, participant_message::Content::Ack(Ack {}))];
        participants.spawn(async move {
            loop {
                match rogue.next().await? {
                    (xid, Content::Prepare(_)) => rogue.yes(xid).await?,
                    (xid, Content::Commit(_)) if acknowledges => rogue.say(ack(xid)).await?,
                    _ => {}
                }
            }
        });
    }
    Ok(participants)
}
