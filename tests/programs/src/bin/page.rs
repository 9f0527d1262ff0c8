//! Makes the manual's screenshots of the page, or measures the page. Nothing is asserted about speed.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Instant;

use clap::{Parser, Subcommand, value_parser};
use covenant_client::Branch;
use covenant_programs::{CONCURRENCY, load, percentile};
use covenant_proto::v1::VoteKind;
use covenant_soak::report::{self, Format, progress};
use covenant_tests::browser::{Browser, http};
use covenant_tests::prelude::*;
use covenant_tests::process::{Family, signal};
use covenant_tests::rogue::{Rogue, message, vote};
use serde_json::json;

const PATHS: &str = "/ /in-doubt /in-doubt?participant=cut-off /branches?participant=cut-off /transactions \
    /transactions?q=held-99 /transactions?q=absent /transaction?id=held-0 /order?do=retry&id=held-0 /participants \
    /sagas /events /consumers /heuristics /audit /runbook";

/// Make screenshots of the page, or measure it
#[derive(Parser)]
struct Arguments {
    /// Use this covenant binary instead of building one.
    #[arg(long, global = true)]
    binary: Option<PathBuf>,
    /// How to print the result.
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Table)]
    output: Format,
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run the demo, freeze one of its ledgers, and replace the manual's two pictures.
    Screenshots,
    /// Compare transfers with and without an unwatched page, then time each page under full load.
    Measure {
        /// How many branches are in doubt while the pages are timed.
        #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u64).range(1..=10_000))]
        in_doubt: u64,
        /// How long each of 10 turns of load takes; the pages are timed for 5 times as long.
        #[arg(long, default_value_t = 4, value_parser = value_parser!(u64).range(1..=60))]
        seconds: u64,
    },
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    arguments
        .binary
        .as_deref()
        .map_or_else(report::build, covenant_tests::binary::use_binary)?;
    arguments.output.print(&match arguments.task {
        Task::Screenshots => screenshots().await?,
        Task::Measure { in_doubt, seconds } => measure(in_doubt, seconds).await?,
    });
    Ok(())
}

async fn screenshots() -> Result<Value> {
    progress("running the demo");
    let (family, browser) = (Family::new()?, Browser::start().await?);
    let demo = family.adopt(covenant("demo --keep")).json(0).await?;
    let server = demo.row("kept.processes", "name=coordinator")?.text("url")?;
    let _page = browser.visit(covenant("page --server").arg(server)).await?;
    let ledger = demo
        .row("kept.processes", "name=ledger-a")?
        .number("process_id")?;
    signal(ledger as u32, rustix::process::Signal::STOP)?;
    let transfer = "transfer --from ledger-b/bob --to ledger-a/alice --timeout 60s";
    let send = |flags| covenant(format!("{transfer} {flags} --endpoint {server}")).spawn();
    let _callers = [
        send("--id rent-0412 --amount 45000")?,
        send("--id order-7731 --amount 12950")?,
    ];
    browser
        .sees(&["rent-0412", "order-7731", "PREPARED", "disconnected"])
        .await?;
    let files = ["overview", "transaction"].map(|name| format!("docs/operating/{name}.png"));
    for (file, way, scheme) in [(&files[0], "Overview", "light"), (&files[1], "rent-0412", "dark")] {
        browser.screen(1200, 1, scheme).await?;
        browser.go(way).await?;
        browser.screenshot(&repository().join(file), 900).await?;
    }
    std::fs::remove_dir_all(demo.text("kept.directory")?)?;
    Ok(json!({"written": files}))
}

async fn measure(in_doubt: u64, seconds: u64) -> Result<Value> {
    let mut plan = Plan::new()?;
    let third = Launch::ledger(
        "cut-off",
        &plan.directory().join("third"),
        &plan.coordinator.url(),
    )?;
    let known = format!("--page-participant=cut-off={}", third.url());
    plan.coordinator = plan.coordinator.argument("--page=127.0.0.1:0").argument(known);
    let (clusters, mut rates) = ([plan.start().await?, Cluster::start().await?], [vec![], vec![]]);
    progress("transfers with and without a page, in turns");
    for turn in [0, 1, 1, 0, 0, 1, 1, 0, 0, 1] {
        let report = load(&clusters[turn], CONCURRENCY, seconds).await?;
        rates[turn].push(report.number("transactions_per_second")?);
    }
    let ratio = percentile(&rates[0], 50) / percentile(&rates[1], 50);
    progress("leaving branches in doubt, and timing the pages");
    let (cluster, mut times) = (&clusters[0], BTreeMap::new());
    let _third = leave_in_doubt(cluster, third.open("bob=0:THB"), in_doubt).await?;
    // The times include the moments in which the bench opens its accounts and checks them.
    let report = tokio::select! {
        report = load(cluster, CONCURRENCY, 5 * seconds) => report?,
        Err(error) = time_pages(cluster, &mut times) => return Err(error),
    };
    let shown =
        |ms: &[f64]| json!({"count": ms.len(), "p90_ms": percentile(ms, 90), "max_ms": percentile(ms, 100)});
    Ok(json!({
        "per_second": {"unwatched_page": rates[0], "no_page": rates[1], "ratio": ratio},
        "in_doubt": in_doubt,
        "per_second_while_timed": report.at("transactions_per_second")?,
        "pages": Value::from_iter(times.iter().map(|(path, ms)| (*path, shown(ms)))),
    }))
}

/// Leaves `count` committed transactions in doubt at a ledger. A second participant delays its votes until the ledger
/// has prepared and is cut off.
async fn leave_in_doubt(cluster: &Cluster, launch: Launch, count: u64) -> Result<Server> {
    let (mut ledger, mut gate, mut votes) = (launch.start().await?, Rogue::at(cluster).await?, Vec::new());
    let send = |number| {
        let mut transaction = Transfer::new(format!("held-{number}"), 100)
            .within(3 * WAIT_LIMIT)
            .transaction();
        transaction.branches[0] = Branch::new("rogue", vec![1]);
        transaction.branches[1].participant = "cut-off".into();
        cluster.send(transaction)
    };
    // A connection carries a limited number of calls. Cancelling a call does not stop its transaction.
    for first in (0..count).step_by(100) {
        let callers = Vec::from_iter((first..count).take(100).map(send));
        for _ in &callers {
            votes.push(message(gate.prepare().await?, vote(VoteKind::ReadOnly)));
        }
        callers.iter().for_each(|caller| caller.abort());
    }
    cluster
        .shows(0, "participant show cut-off", &format!("in_doubt={count}"))
        .await?;
    ledger.kill()?;
    for frame in votes.chunks(100) {
        gate.say(frame.to_vec()).await?;
    }
    cluster.shows(0, "tx get held-0", "outcome=COMMITTED").await?;
    launch.joining(&cluster.ledger_a.url()).start().await
}

async fn time_pages(cluster: &Cluster, times: &mut BTreeMap<&str, Vec<f64>>) -> Result<()> {
    let (http, url) = (http()?, cluster.coordinator.ready().text("page")?);
    let signed_in = http
        .post(format!("{url}/sign-in"))
        .body("name=anne")
        .send()
        .await?;
    let cookie = signed_in.headers().get("set-cookie").context("not signed in")?;
    for path in PATHS.split(' ').cycle() {
        let began = Instant::now();
        let answer = http
            .get(format!("{url}{path}"))
            .header("cookie", cookie)
            .send()
            .await?;
        let (status, text) = (answer.status(), answer.text().await?);
        ensure!(status == 200, "{path}: {text}");
        times
            .entry(path)
            .or_default()
            .push(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok(())
}
