//! Short runs of `covenant bench`: its report, the money, and that it leaves nothing behind.
//!
//! One test compares speeds, so no other load may run beside it.

use std::fs::read_to_string;

use covenant_tests::etcd::Etcd;
use covenant_tests::postgres::{Postgres, connect};
use covenant_tests::prelude::*;
use covenant_tests::process::Family;
use covenant_tests::server::free_port;

/// The least that the product must reach of its baseline, the same messages and forced bytes without protocol. On a quiet
/// machine it reaches 0.6 in the profile of the tests: this is where something has gone wrong, not where it gets slower.
const LEAST_OF_BASELINE: f64 = 0.3;

/// How many comparisons may fall short of that, one after the other.
const COMPARISONS: usize = 3;

/// A bench on a running cluster.
fn driving(cluster: &Cluster, flags: &str) -> Cmd {
    cluster
        .covenant("bench")
        .words(cluster.ledger_flags())
        .words(flags)
}

#[tokio::test]
async fn a_short_bench_reports_its_figures_and_the_money_adds_up() -> Result<()> {
    let family = Family::new()?;
    let bench = covenant("bench --duration 2s --warm-up 200ms --concurrency 8 --caller-processes 2")
        .words("--branches 3 --aborts 20 --read-only 30 --skew 0.8 --accounts 50");
    let report = family.adopt(bench).json(0).await?;
    family.left_nothing()?;
    report.has("money.adds_up=true outcomes.unknown=0")?;
    report.has("load.pace=closed load.branches=3 load.caller_processes=2")?;
    let money = &report["money"];
    assert_eq!(money.at("customers_before")?, money.at("customers_after")?);
    let committed = report.number("outcomes.committed")?;
    let aborted = report.number("outcomes.aborted")?;
    ensure!(committed > 0.0 && aborted > 0.0, "{report}");
    assert_eq!(report.number("reasons.INSUFFICIENT_FUNDS")?, aborted);
    assert_eq!(report.number("latency_us.count")?, committed + aborted);
    let quantiles = ["p50", "p90", "p99", "p99_9", "max"].map(|name| report["latency_us"][name].as_f64());
    ensure!(quantiles[0] > Some(0.0) && quantiles.is_sorted(), "{report}");
    for figure in ["forced_writes", "records", "bytes_logged", "messages", "cpu_us"] {
        ensure!(report["per_transaction"].number(figure)? > 0.0, "{figure}");
    }
    let names = ["coordinator", "ledger-0", "ledger-1", "ledger-2", "callers"];
    assert_eq!(report.column("processes", "name")?, names);
    for process in &report.list("processes")?[..4] {
        ensure!(process.number("forced_writes")? > 0.0 && process.number("resident_mb")? > 0.0);
    }
    Ok(())
}

#[tokio::test]
async fn a_bench_at_a_fixed_rate_drives_servers_that_run_and_leaves_them_running() -> Result<()> {
    let (cluster, family) = (Cluster::start().await?, Family::new()?);
    let bench = driving(&cluster, "--rate 100 --duration 2s --warm-up 100ms --accounts 20");
    let report = family.adopt(bench).json(0).await?;
    family.left_nothing()?;
    // Each of the 200 that were due is in the latencies, whether it was started or not.
    report.has("money.adds_up=true latency_us.count=200 processes.0.process_id=null load.pace=open")?;
    ensure!(report.number("per_transaction.messages")? > 0.0);
    cluster.wait_joined().await
}

#[tokio::test]
async fn ledgers_on_one_database_server_count_its_log_once_and_keep_their_accounts() -> Result<()> {
    let server = Postgres::shared()?;
    let (a, b) = (
        server.database("bench_a").await?,
        server.database("bench_b").await?,
    );
    let plan = Plan::new()?.with(Who::LedgerA, |launch| launch.in_database(&a));
    let cluster = plan
        .with(Who::LedgerB, |launch| launch.in_database(&b))
        .start()
        .await?;
    let bench = |accounts: u32| {
        let flags = format!("--duration 300ms --warm-up 50ms --concurrency 1 --accounts {accounts}");
        driving(&cluster, &flags).json(0)
    };
    let report = bench(3).await?;
    report.has("processes.1.shares_log_with=null processes.2.shares_log_with=ledger-a")?;
    report.has("processes.2.forced_writes=null")?;
    let decided = report.number("outcomes.committed")? + report.number("outcomes.aborted")?;
    let once = report.number("processes.0.bytes_logged")? + report.number("processes.1.bytes_logged")?;
    let counted = report.number("per_transaction.bytes_logged")? * decided;
    ensure!((counted - once).abs() < 1.0, "{report}");

    // Every opening takes this lock, also that of an account that exists.
    let lock = connect(&a).await?;
    lock.batch_execute("SELECT pg_advisory_lock(hashtext('covenant_ledger.account'))")
        .await?;
    bench(3).await?.has("money.adds_up=true")?;
    drop(lock);
    bench(4).await?;
    contains(
        &format!("{:?}", cluster.ledger(Who::LedgerA).await?),
        &["bench-3"],
    )
}

#[tokio::test]
async fn a_bench_that_is_killed_takes_its_processes_with_it() -> Result<()> {
    let family = Family::new()?;
    let mut bench = family
        .adopt(covenant("bench --warm-up 60s --accounts 2"))
        .spawn()?;
    family.counts(5..=5).await?;
    bench.kill()?;
    family.counts(0..=0).await
}

#[tokio::test]
async fn what_cannot_be_measured_is_a_usage_error() -> Result<()> {
    for flags in [
        "--branches 1",
        "--branches 65",
        "--aborts 60 --read-only 50",
        "--rate 0",
        "--endpoint http://127.0.0.1:1",
        "--endpoint http://127.0.0.1:1 --ledger a=http://127.0.0.1:2",
        "--endpoint 127.0.0.1:1 --ledger a=http://127.0.0.1:2 --ledger b=http://127.0.0.1:3",
        "--endpoint http://127.0.0.1:1 --ledger a=http://127.0.0.1:2 --ledger a=http://127.0.0.1:3",
        "--concurrency 1 --caller-processes 2",
        "--accounts 1 --read-only 1",
    ] {
        covenant("bench").words(flags).exits(2).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_bench_that_decides_nothing_is_no_success() -> Result<()> {
    let (cluster, place, (nobody, _held)) = (Cluster::start().await?, scratch()?, free_port()?);
    let alone = Launch::ledger("alone", place.path(), &format!("http://{nobody}"))?;
    let alone = alone.start().await?;
    let (a, b) = (cluster.ledger_a.url(), alone.url());
    let line = format!("bench --duration 300ms --accounts 2 --ledger ledger-a={a} --ledger alone={b}");
    let report = cluster.json(1, &line).await?;
    ensure!(report.number("reasons.PARTICIPANT_UNKNOWN")? > 0.0);
    Ok(())
}

#[tokio::test]
async fn a_ledger_under_anothers_name_is_refused_before_any_money_moves() -> Result<()> {
    let cluster = Cluster::start().await?;
    let ledgers = cluster.ledger_flags().replace(LEDGER_B, "ledger-c");
    let ran = cluster.exits(2, &format!("bench --accounts 2 {ledgers}")).await?;
    ran.says(&["is ledger-b, not ledger-c"])?;
    let ledger = cluster.ledger(Who::LedgerA).await?;
    ensure!(!format!("{ledger:?}").contains("bench-0"), "{ledger:?}");
    Ok(())
}

#[tokio::test]
async fn a_bench_whose_ledger_dies_under_the_load_says_that_nobody_knows_what_came_of_it() -> Result<()> {
    let (mut cluster, family) = (Cluster::start().await?, Family::new()?);
    let bench = driving(&cluster, "--duration 2s --warm-up 1ms --accounts 2");
    let mut bench = family.adopt(bench).spawn()?;
    // The callers whose transfers count start after the warm-up, and after the money was counted.
    let measures = |id: &u32| {
        std::fs::read_to_string(format!("/proc/{id}/cmdline")).is_ok_and(|line| line.contains("--run\0m"))
    };
    eventually(async || family.running().into_iter().find(measures).context("none runs")).await?;
    cluster.ledger_b.kill()?;
    bench
        .finished(WAIT_LIMIT)
        .await?
        .exits(7)?
        .says(&["SERVER_GONE"])?;
    family.left_nothing()
}

#[tokio::test]
async fn an_interrupted_comparison_leaves_nothing_and_the_old_plot() -> Result<()> {
    let (family, plots) = (Family::new()?, scratch()?);
    let plot = plots.path().join("rates.svg");
    std::fs::write(&plot, "the old one")?;
    let bench = covenant("bench --compare --duration 1s --plot").arg(&plot);
    let mut bench = family.adopt(bench).spawn()?;
    family.counts(3..).await?;
    bench.interrupt()?;
    bench.finished(WAIT_LIMIT).await?.exits(1)?;
    assert_eq!(std::fs::read_to_string(&plot)?, "the old one");
    family.left_nothing()
}

#[tokio::test]
async fn a_comparison_is_one_object_with_its_ratios_and_leaves_nothing_behind() -> Result<()> {
    // What else the machine does meets one of the turns and not the other: the best of a few runs says what the code can.
    let mut best: f64 = 0.0;
    for _ in 0..COMPARISONS {
        best = best.max(comparison().await?.number("ratio_to_floor")?);
        if best >= LEAST_OF_BASELINE {
            return Ok(());
        }
    }
    bail!("{COMPARISONS} comparisons: at best {best:.2} of the baseline; the bound is {LEAST_OF_BASELINE}")
}

/// One comparison, of which all but its speed is checked.
async fn comparison() -> Result<Value> {
    let (family, plots) = (Family::new()?, scratch()?);
    let plot = plots.path().join("rates.svg");
    let bench = covenant("bench --compare --duration 300ms --warm-up 50ms --accounts 50 --plot");
    let compared = family.adopt(bench).arg(&plot).json(0).await?;
    family.left_nothing()?;
    let drawn = std::fs::read_to_string(plot)?;
    for (what, lines) in [("<svg ", 1), ("</svg>", 1), ("stroke-width=", 4)] {
        ensure!(drawn.matches(what).count() == lines, "{what} in {drawn}");
    }
    for other in ["postgres", "floor", "file"] {
        ensure!(compared.number(&format!("ratio_to_{other}"))? > 0.0);
        ensure!(compared.number(&format!("p50_ratio_to_{other}"))? > 0.0);
    }
    for (what, runs) in [("product", 4), ("floor", 4), ("file", 4), ("postgres", 5)] {
        assert_eq!(compared.list(what)?.len(), runs, "{what}");
        for run in compared.list(what)? {
            ensure!(run.number("transfers_per_second")? > 0.0, "{what}: {run}");
            ensure!(run.number("latency_us.p50")? > 0.0, "{what}: {run}");
        }
    }
    ensure!(compared.number("record_sizes.commit")? >= 20.0);
    ensure!(compared.number("record_sizes.prepared")? >= 20.0);
    Ok(compared)
}

#[tokio::test]
async fn a_bench_with_events_gets_one_for_each_commit() -> Result<()> {
    let bench = covenant("bench --events --duration 200ms --warm-up 100ms --aborts 20 --accounts 9");
    let report = bench.json(0).await?;
    for figure in ["events", "with_event_to_plain", "feed_to_plain"] {
        ensure!(report.number(figure)? > 0.0, "{report}");
    }
    Ok(())
}

#[tokio::test]
async fn a_bench_with_sagas_moves_money_for_each_step_and_leaves_sagas_waiting() -> Result<()> {
    let bench = covenant("bench --sagas --waiting 150 --duration 200ms --warm-up 100ms --accounts 9");
    let report = bench.json(0).await?;
    for figure in ["steps_to_plain", "waiting_resident_mb"] {
        ensure!(report.number(figure)? > 0.0, "{report}");
    }
    Ok(())
}

#[tokio::test]
async fn the_bench_measures_both_logs() -> Result<()> {
    let etcd = Etcd::start(1, "").await?;
    let report = covenant("bench --duration 200ms --warm-up 10ms --accounts 4 --concurrency 4 --etcd")
        .arg(etcd.url())
        .json(0)
        .await?;
    for figure in ["per_second", "p50_us", "us_per_batch", "records_per_batch"] {
        assert!(
            (0..2).all(|log| report["logs"][log][figure].as_u64() > Some(0)),
            "{figure}: {report}"
        );
    }
    etcd.ctl("get --prefix --keys-only /bench-")
        .exits(0)
        .await?
        .prints(&["batch:"])
}

#[tokio::test]
async fn a_bench_measures_tls_and_hands_credentials_to_its_callers() -> Result<()> {
    let short = "--duration 50ms --warm-up 1ms --accounts 4 --concurrency 4 -o json";
    let family = Family::new()?;
    let bench = covenant("bench --tls")
        .words(short)
        .env("COVENANT_TOKEN", "for-other-servers");
    let ran = family.adopt(bench).exits(0).await?;
    family.left_nothing()?;
    ran.says(&["at http://", "at https://"])?;
    ensure!(ran.json()?.number("tls_to_clear")? > 0.0, "{ran}");

    let plan = Plan::new()?.with_tls()?;
    let token = read_to_string(plan.pki().issue("operator ci --token")?.join("token"))?;
    let (pki, cluster) = (plan.pki(), plan.start().await?);
    let bench = || {
        cluster
            .covenant("bench")
            .words(cluster.ledger_flags())
            .words(short)
            .tls(&pki.0)
    };
    bench()
        .arg("--tls-dir")
        .arg(pki.of("operator admin"))
        .exits(0)
        .await?;
    bench().env("COVENANT_TOKEN", token).exits(0).await?;
    Ok(())
}
