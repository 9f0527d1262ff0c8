//! Measures a log in PostgreSQL beside one on etcd: rates, takeovers, appends beside an old prepared transaction, and a
//! cold start. It asserts that the money adds up, but nothing about speed.

use std::path::PathBuf;
use std::time::Instant;

use clap::Parser;
use covenant_programs::{fill, load, percentile};
use covenant_soak::report::{self, Format, progress};
use covenant_tests::databases::{Database, Standby, with_programs};
use covenant_tests::etcd::Etcd;
use covenant_tests::prelude::*;
use covenant_tests::store::{append_batches, append_call};
use serde_json::json;

/// Which store has each turn. The order cancels a steady drift of the machine.
const TURNS: [usize; 8] = [0, 1, 1, 0, 1, 0, 0, 1];

#[derive(Parser)]
#[command(about = "Measure a log in PostgreSQL beside one on etcd")]
struct Arguments {
    /// The command to measure, such as a release build.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// How long each turn of load takes, in seconds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// How many takeovers each store gets.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(4..))]
    takeovers: u16,
    /// How many appends are made beside an old prepared transaction.
    #[arg(long, default_value_t = 200_000)]
    appends: u64,
    /// How many outcomes the log has at the cold start.
    #[arg(long, default_value_t = 1_000_000)]
    outcomes: u64,
    /// How to print the figures.
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    (arguments.binary.as_deref()).map_or_else(report::build, covenant_tests::binary::use_binary)?;
    let figures = json!({
        "beside_etcd": beside_etcd(arguments.seconds, arguments.takeovers.into()).await?,
        "append": append(arguments.appends).await?,
        "cold_start": cold_start(arguments.outcomes).await?,
    });
    arguments.output.print(&figures);
    Ok(())
}

async fn pair(url: &str) -> Result<Cluster> {
    let cluster = Plan::new()?.sharing(url, 2)?.start().await?;
    cluster.complete().await.map(|_| cluster)
}

fn compared([etcd, postgres]: &[Vec<f64>; 2], summary: fn(&[f64]) -> f64) -> Value {
    let (etcd, postgres) = (summary(etcd), summary(postgres));
    json!({"etcd": etcd, "postgres": postgres, "ratio": postgres / etcd})
}

/// Each store survives the loss of one server: etcd has three members, and PostgreSQL a synchronous standby.
async fn beside_etcd(seconds: u64, takeovers: usize) -> Result<Value> {
    let (etcd, log, standby) = tokio::try_join!(
        Etcd::start(3, ""),
        Database::plain_postgres("log", &[]),
        Standby::new()
    )?;
    standby.follow(&log, true).await?;
    let mut pairs = [pair(&etcd.url()).await?, pair(&log.url()).await?];
    let mut figures = json!({});
    for callers in [1, 64, 1_024] {
        let mut rates = [Vec::new(), Vec::new()];
        for store in TURNS {
            progress(&format!("{callers} transfers at a time"));
            let report = load(&pairs[store], callers, seconds).await?;
            rates[store].push(report.number("transactions_per_second")?);
        }
        figures[format!("per_second_at_{callers}")] =
            compared(&rates, |all| all.iter().sum::<f64>() / all.len() as f64);
    }
    let mut stalls = [Vec::new(), Vec::new()];
    for (number, store) in TURNS.repeat(takeovers / 4).into_iter().enumerate() {
        report::counted("takeovers", number, 2 * takeovers);
        stalls[store].push(stall_ms(&mut pairs[store], number).await?);
    }
    figures["median_takeover_ms"] = compared(&stalls, |all| percentile(all, 50));
    Ok(figures)
}

/// The time from a kill of the owner to the next commit.
async fn stall_ms(cluster: &mut Cluster, number: usize) -> Result<f64> {
    let owner = cluster.complete().await?;
    cluster.member(owner).kill()?;
    let began = Instant::now();
    let transfer = Transfer::new(format!("after-{number}"), 1).within(WAIT_LIMIT);
    cluster.commits(&transfer).await?;
    let stall = began.elapsed();
    cluster.member(owner).restart().await?;
    Ok(1e3 * stall.as_secs_f64())
}

/// An append's buffers, and its time over that of a bare commit, before and after many others.
async fn append(count: u64) -> Result<Value> {
    progress("appends beside an old prepared transaction");
    let log = Database::plain_postgres("log", &["max_prepared_transactions=1"]).await?;
    pair(&log.url()).await?.stop().await?;
    let mut session = log.session().await?;
    session.run("CREATE TABLE bare (n int)").await?;
    session
        .run("BEGIN; INSERT INTO bare VALUES (0); PREPARE TRANSACTION 'old'")
        .await?;
    let mut figures = json!({"others": count});
    for (name, others) in [("before", 1_000), ("after", count)] {
        let buffers = append_batches(&log, others).await?;
        let next: u64 = session
            .value("SELECT max(position) + 1 FROM covenant_log.batch")
            .await?;
        let mut times = [Vec::new(), Vec::new()];
        for at in next..next + 1_000 {
            let statements = [
                format!("SELECT {}", append_call(at)),
                "INSERT INTO bare VALUES (1)".to_owned(),
            ];
            for (sql, times) in statements.iter().zip(&mut times) {
                let began = Instant::now();
                session.run(sql).await?;
                times.push(1e6 * began.elapsed().as_secs_f64());
            }
        }
        let [append, bare] = times.map(|all| percentile(&all, 50));
        figures[name] = json!({"buffers": buffers, "us": append, "to_bare_commit": append / bare});
    }
    Ok(figures)
}

/// The time until a coordinator without a directory owns the log, beside a `COPY` of the tables into a file.
async fn cold_start(outcomes: u64) -> Result<Value> {
    let log = Database::plain_postgres("log", &[]).await?;
    let mut cluster = Plan::new()?.sharing(&log.url(), 1)?.start().await?;
    let (outcomes, _) = fill(&cluster, outcomes, 5).await?;
    let copy = r#"psql -Xq "$URL" -o copy -c 'COPY covenant_log.value TO STDOUT' -c 'COPY covenant_log.batch TO STDOUT'"#;
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..3 {
        progress("cold starts");
        // After a kill, the lease would be a part of the time.
        cluster.coordinator.stop_cleanly().await?;
        std::fs::remove_dir_all(cluster.coordinator.data_dir())?;
        let began = Instant::now();
        with_programs(copy)
            .env("URL", log.url())
            .dir(cluster.directory())
            .exits(0)
            .await?;
        times[0].push(began.elapsed().as_secs_f64());
        let began = Instant::now();
        cluster.coordinator.restart().await?;
        cluster.owner().await?;
        times[1].push(began.elapsed().as_secs_f64());
    }
    let sizes = "SELECT (SELECT sum(length(key) + length(bytes)) FROM covenant_log.value) AS a, \
        (SELECT sum(length(bytes)) FROM covenant_log.batch)";
    let [copy, start] = times.map(|all| percentile(&all, 50));
    Ok(json!({
        "outcomes": outcomes,
        "bytes_of_values_and_batches": log.rows(sizes).await?.concat(),
        "copy_seconds": copy,
        "start_seconds": start,
        "ratio": start / copy,
    }))
}
