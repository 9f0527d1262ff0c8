//! `covenant bench` as a user runs it, for two seconds: the shape of its report, the money, and that it leaves nothing
//! behind, also when it is killed.
//!
//! Of speed it says one thing, with a wide margin: how much of its floor the product reaches. What the open loop counts is the
//! unit tests' matter.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use covenant_tests::binary::{binary, scratch};
use covenant_tests::process::started_with;
use covenant_tests::{Cluster, Launch, Ran, Server, Who, wait_until};
use serde_json::Value;

/// How long children may take to stop when their parent was killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// The least that the product must reach of its floor, the same messages and forced bytes without protocol. On a quiet
/// machine it reaches 0.6 in the profile of the tests: this is where something has gone wrong, not where it gets slower.
const LEAST_OF_FLOOR: f64 = 0.3;

/// How many comparisons may fall short of that, one after the other.
const COMPARISONS: usize = 3;

/// A bench with a mark in the environment, which its children have too, and a place for its directory.
fn bench(mark: &str, place: &Path, arguments: &[&str]) -> Result<Command> {
    let mut command = Command::new(binary()?);
    command
        .arg("bench")
        .args(arguments)
        .env("BENCH_UNDER_TEST", mark)
        .env("TMPDIR", place);
    Ok(command)
}

/// The processes with this mark that run.
fn marked(mark: &str) -> Result<BTreeSet<u32>> {
    started_with(&format!("BENCH_UNDER_TEST={mark}"))
}

/// A mark that no other run has.
fn mark(name: &str) -> String {
    format!("{name}-{}", std::process::id())
}

/// What makes a bench drive this cluster, with this ledger for its second, under this name.
fn driving(cluster: &Cluster, (name, second): (&str, &Server)) -> [String; 6] {
    let ledgers = [("ledger-a", &cluster.ledger_a), (name, second)];
    let [a, b] = ledgers.map(|(name, ledger)| format!("{name}={}", ledger.url()));
    let option = str::to_owned;
    [
        option("--endpoint"),
        cluster.coordinator.url(),
        option("--ledger"),
        a,
        option("--ledger"),
        b,
    ]
}

fn nothing_left(mark: &str, place: &Path) -> Result<()> {
    let left = marked(mark)?;
    ensure!(left.is_empty(), "{left:?} run on");
    let files = std::fs::read_dir(place)?.count();
    ensure!(files == 0, "{files} directories are left in {}", place.display());
    Ok(())
}

fn number(report: &Value, path: &str) -> Result<f64> {
    let value = report
        .pointer(path)
        .with_context(|| format!("no {path} in {report}"))?;
    value.as_f64().with_context(|| format!("{path} is {value}"))
}

#[tokio::test]
async fn a_short_bench_reports_its_figures_and_the_money_adds_up() -> Result<()> {
    let (mark, place) = (mark("closed"), scratch()?);
    let arguments = [
        "--duration",
        "2s",
        "--warm-up",
        "200ms",
        "--concurrency",
        "8",
        "--caller-processes",
        "2",
        "--branches",
        "3",
        "--aborts",
        "20",
        "--read-only",
        "30",
        "--skew",
        "0.8",
        "--accounts",
        "50",
        "-o",
        "json",
    ];
    let mut command = bench(&mark, place.path(), &arguments)?;
    let report = Ran::to_end("covenant bench", &mut command)
        .await?
        .exits(0)?
        .json()?;
    nothing_left(&mark, place.path())?;
    ensure!(report["money"]["adds_up"] == true, "{}", report["money"]);
    ensure!(
        report["money"]["customers_before"] == report["money"]["customers_after"],
        "{}",
        report["money"]
    );
    let [committed, aborted, unknown] = ["committed", "aborted", "unknown"]
        .map(|outcome| report["outcomes"][outcome].as_u64().unwrap_or_default());
    ensure!(
        committed > 0 && aborted > 0 && unknown == 0,
        "{}",
        report["outcomes"]
    );
    ensure!(
        report["reasons"]["INSUFFICIENT_FUNDS"] == aborted,
        "{}",
        report["reasons"]
    );
    ensure!(report["latency_us"]["count"] == committed + aborted, "{report}");
    let mut before = 0.0;
    for quantile in ["p50", "p90", "p99", "p99_9", "max"] {
        let value = number(&report, &format!("/latency_us/{quantile}"))?;
        ensure!(value >= before && value > 0.0, "{}", report["latency_us"]);
        before = value;
    }
    for figure in ["forced_writes", "records", "bytes_logged", "messages", "cpu_us"] {
        let value = number(&report, &format!("/per_transaction/{figure}"))?;
        ensure!(value > 0.0, "{figure} is {value}");
    }
    let processes = report["processes"].as_array().context("processes")?;
    let names: Vec<_> = processes
        .iter()
        .filter_map(|process| process["name"].as_str())
        .collect();
    ensure!(
        names == ["coordinator", "ledger-0", "ledger-1", "ledger-2", "callers"],
        "{names:?}"
    );
    for process in &processes[..4] {
        ensure!(
            number(process, "/forced_writes")? > 0.0 && number(process, "/resident_mb")? > 0.0,
            "{process}"
        );
    }
    for (field, value) in [
        ("pace", "closed".into()),
        ("branches", 3.into()),
        ("caller_processes", 2.into()),
    ] {
        let value: Value = value;
        ensure!(report["load"][field] == value, "{}", report["load"]);
    }
    Ok(())
}

#[tokio::test]
async fn a_bench_at_a_fixed_rate_drives_servers_that_run_and_leaves_them_running() -> Result<()> {
    let cluster = Cluster::start().await?;
    let (mark, place) = (mark("open"), scratch()?);
    let arguments = [
        "--rate",
        "100",
        "--duration",
        "2s",
        "--warm-up",
        "100ms",
        "--accounts",
        "20",
        "-o",
        "json",
    ];
    let mut command = bench(&mark, place.path(), &arguments)?;
    command.args(driving(&cluster, ("ledger-b", &cluster.ledger_b)));
    let report = Ran::to_end("covenant bench", &mut command)
        .await?
        .exits(0)?
        .json()?;
    nothing_left(&mark, place.path())?;
    ensure!(report["money"]["adds_up"] == true, "{}", report["money"]);
    // Each of the 200 that were meant to start is in the latencies, whether it was started or not.
    ensure!(report["latency_us"]["count"] == 200, "{}", report["latency_us"]);
    ensure!(
        report["processes"][0]["process_id"].is_null(),
        "{}",
        report["processes"]
    );
    ensure!(number(&report, "/per_transaction/messages")? > 0.0, "{report}");
    ensure!(report["load"]["pace"] == "open", "{}", report["load"]);
    cluster.wait_joined().await
}

#[tokio::test]
async fn a_bench_that_is_killed_takes_its_processes_with_it() -> Result<()> {
    let (mark, place) = (mark("killed"), scratch()?);
    let mut command = bench(&mark, place.path(), &["--duration", "60s", "--warm-up", "60s"])?;
    let mut bench = covenant_tests::Process::spawn("covenant bench", &mut command)?;
    wait_until("the bench and its four processes", STOP_TIMEOUT, async || {
        let running = marked(&mark)?;
        ensure!(running.len() == 5, "{running:?} run");
        Ok(())
    })
    .await?;
    bench.kill()?;
    wait_until("its processes to stop", STOP_TIMEOUT, async || {
        let left = marked(&mark)?;
        ensure!(left.is_empty(), "{left:?} run on");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn what_cannot_be_measured_is_a_usage_error() -> Result<()> {
    for arguments in [
        &["--branches", "1"][..],
        &["--branches", "65"],
        &["--aborts", "60", "--read-only", "50"],
        &["--rate", "0"],
        &["--endpoint", "http://127.0.0.1:1"],
        &[
            "--endpoint",
            "http://127.0.0.1:1",
            "--ledger",
            "a=http://127.0.0.1:2",
        ],
        &[
            "--endpoint",
            "127.0.0.1:1",
            "--ledger",
            "a=http://127.0.0.1:2",
            "--ledger",
            "b=http://127.0.0.1:3",
        ],
        &[
            "--endpoint",
            "http://127.0.0.1:1",
            "--ledger",
            "a=http://127.0.0.1:2",
            "--ledger",
            "a=http://127.0.0.1:3",
        ],
        &["--concurrency", "1", "--caller-processes", "2"],
        &["--accounts", "1", "--read-only", "1"],
    ] {
        let place = scratch()?;
        let mut command = bench(&mark("usage"), place.path(), arguments)?;
        Ran::to_end("covenant bench", &mut command).await?.exits(2)?;
    }
    Ok(())
}

#[tokio::test]
async fn a_bench_that_decides_nothing_is_no_success() -> Result<()> {
    let cluster = Cluster::start().await?;
    let place = scratch()?;
    let alone = Launch::ledger("alone", &place.path().join("alone"), "http://127.0.0.1:1")?;
    let alone = alone.start().await?;
    let arguments = ["--duration", "300ms", "--accounts", "2", "-o", "json"];
    let mut command = bench(&mark("nothing"), place.path(), &arguments)?;
    command.args(driving(&cluster, ("alone", &alone)));
    let ran = Ran::to_end("covenant bench", &mut command).await?.exits(1)?;
    let report = ran.json()?;
    ensure!(
        number(&report, "/reasons/PARTICIPANT_UNKNOWN")? > 0.0,
        "{}",
        report["reasons"]
    );
    Ok(())
}

#[tokio::test]
async fn a_ledger_under_anothers_name_is_refused_before_any_money_moves() -> Result<()> {
    let cluster = Cluster::start().await?;
    let place = scratch()?;
    let mut command = bench(&mark("swapped"), place.path(), &["--accounts", "2"])?;
    command.args(driving(&cluster, ("ledger-c", &cluster.ledger_b)));
    let ran = Ran::to_end("covenant bench", &mut command).await?.exits(2)?;
    ensure!(ran.stderr.contains("is ledger-b, not ledger-c"), "{}", ran.stderr);
    let ledger = cluster.ledger(Who::LedgerA).await?;
    ensure!(!format!("{ledger:?}").contains("bench-0"), "{ledger:?}");
    Ok(())
}

#[tokio::test]
async fn a_bench_whose_ledger_dies_under_the_load_says_that_nobody_knows_what_came_of_it() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let (mark, place) = (mark("gone"), scratch()?);
    let arguments = ["--duration", "2s", "--warm-up", "1ms", "--accounts", "2"];
    let mut command = bench(&mark, place.path(), &arguments)?;
    command.args(driving(&cluster, ("ledger-b", &cluster.ledger_b)));
    let mut bench = covenant_tests::Process::spawn("covenant bench", &mut command)?;
    wait_until("the load that is measured", STOP_TIMEOUT, async || {
        ensure!(measuring(&mark)?, "no caller counts yet");
        Ok(())
    })
    .await?;
    cluster.server(Who::LedgerB).kill()?;
    let ended = bench.exited(STOP_TIMEOUT).await?;
    ensure!(ended.code() == Some(7), "{ended}: {}", bench.tail());
    ensure!(bench.tail().contains("SERVER_GONE"), "{}", bench.tail());
    nothing_left(&mark, place.path())
}

/// Whether a caller of this bench runs whose transfers count: they come after the warm-up, and after the money was counted.
fn measuring(mark: &str) -> Result<bool> {
    Ok(marked(mark)?.into_iter().any(|process| {
        // One that ended meanwhile has no command line.
        let line = std::fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
        line.windows(7).any(|word| word == b"--run\0m")
    }))
}

#[tokio::test]
async fn an_interrupted_comparison_leaves_nothing_and_the_old_plot() -> Result<()> {
    covenant_tests::postgres::installed()?;
    let (mark, place, plots) = (mark("interrupted"), scratch()?, scratch()?);
    let plot = plots.path().join("rates.svg");
    std::fs::write(&plot, "the old one")?;
    let mut command = bench(&mark, place.path(), &["--compare", "--duration", "1s", "--plot"])?;
    command.arg(&plot);
    let mut bench = covenant_tests::Process::spawn("covenant bench", &mut command)?;
    wait_until("some of its processes", STOP_TIMEOUT, async || {
        let running = marked(&mark)?;
        ensure!(running.len() >= 3, "{running:?} run");
        Ok(())
    })
    .await?;
    bench.interrupt()?;
    let ended = bench.exited(STOP_TIMEOUT).await?;
    ensure!(ended.code() == Some(1), "{ended}");
    nothing_left(&mark, place.path())?;
    ensure!(
        std::fs::read_to_string(&plot)? == "the old one",
        "the plot is gone"
    );
    Ok(())
}

#[tokio::test]
async fn a_comparison_is_one_object_with_its_ratios_and_leaves_nothing_behind() -> Result<()> {
    covenant_tests::postgres::installed()?;
    // What else the machine does meets one of the turns and not the other: the best of a few runs says what the code can.
    let mut best: f64 = 0.0;
    for _ in 0..COMPARISONS {
        best = best.max(number(&comparison().await?, "/ratio_to_floor")?);
        if best >= LEAST_OF_FLOOR {
            return Ok(());
        }
    }
    bail!("{COMPARISONS} comparisons: at best {best:.2} of the floor; the bound is {LEAST_OF_FLOOR}")
}

/// One comparison, of which all but its speed is checked.
async fn comparison() -> Result<Value> {
    let (mark, place, plots) = (mark("compare"), scratch()?, scratch()?);
    let plot = plots.path().join("rates.svg");
    let mut open = std::fs::metadata(place.path())?.permissions();
    // The server runs as a user of its own.
    std::os::unix::fs::PermissionsExt::set_mode(&mut open, 0o755);
    std::fs::set_permissions(place.path(), open)?;
    let arguments = [
        "--compare",
        "--duration",
        "300ms",
        "--warm-up",
        "50ms",
        "--accounts",
        "50",
        "-o",
        "json",
        "--plot",
    ];
    let mut command = bench(&mark, place.path(), &arguments)?;
    command.arg(&plot);
    let compared = Ran::to_end("covenant bench --compare", &mut command)
        .await?
        .exits(0)?
        .json()?;
    nothing_left(&mark, place.path())?;
    let drawn = std::fs::read_to_string(plot)?;
    for (what, lines) in [("<svg ", 1), ("</svg>", 1), ("stroke-width=", 4)] {
        ensure!(drawn.matches(what).count() == lines, "{what} in {drawn}");
    }
    for ratio in [
        "ratio_to_postgres",
        "ratio_to_floor",
        "ratio_to_file",
        "p50_ratio_to_postgres",
        "p50_ratio_to_floor",
        "p50_ratio_to_file",
    ] {
        let value = number(&compared, &format!("/{ratio}"))?;
        ensure!(value.is_finite() && value > 0.0, "{ratio} is {value}");
    }
    for (what, runs) in [("product", 4), ("floor", 4), ("file", 4), ("postgres", 5)] {
        let measured = compared[what].as_array().with_context(|| format!("no {what}"))?;
        ensure!(measured.len() == runs, "{what}: {measured:?}");
        for run in measured {
            ensure!(number(run, "/transfers_per_second")? > 0.0, "{what}: {run}");
            ensure!(number(run, "/latency_us/p50")? > 0.0, "{what}: {run}");
        }
    }
    for (record, least) in [("commit", 20.0), ("prepared", 20.0)] {
        let bytes = number(&compared, &format!("/record_sizes/{record}"))?;
        ensure!(bytes >= least, "{record} has {bytes} bytes");
    }
    Ok(compared)
}
