//! Short runs of `covenant bench --databases` and `--deadlocks`. They check the report, and never a speed.

use covenant_tests::prelude::*;
use covenant_tests::process::Family;

#[tokio::test]
async fn a_short_bench_measures_every_side_and_leaves_nothing() -> Result<()> {
    for flags in ["--concurrency 257", "--rate 10", "--compare", "--aborts 5"] {
        covenant("bench --databases").words(flags).exits(2).await?;
    }
    covenant("bench --mariadb").exits(2).await?;
    let family = Family::new()?;
    let bench = covenant("bench --databases --concurrency 4 --duration 600ms --warm-up 100ms --accounts 3");
    let ran = family.adopt(bench).words("-o json").exits(0).await?;
    family.left_nothing()?;
    ran.says(&["4 at a time, round 6 of 6"])?;
    let report = ran.json()?;
    assert_eq!(
        report.column("sides", "side")?,
        ["covenant", "bare", "one-message"]
    );
    for side in report.list("sides")? {
        assert_eq!(side.list("per_second_by_round")?.len(), 6);
        for figure in ["committed", "p50_us", "p99_us", "cpu_us"] {
            ensure!(side.number(figure)? > 0.0, "{figure} of {side}");
        }
    }
    for figure in ["application_cpu_us", "coordinator_cpu_us", "postgres_cpu_us"] {
        ensure!(report["sides"][0].number(figure)? > 0.0, "{figure} of {report}");
    }
    assert_eq!(report.column("ratios", "to")?, ["bare", "one-message"]);
    report.has("ratios.0.concurrency=4 ratios.0.target=null")?;
    for figure in ["ratios.0.rate", "ratios.0.database_cpu"] {
        ensure!(report.number(figure)? > 0.0, "{report}");
    }
    // BEGIN, the mark of the branch, its limits, the UPDATE, the proof and the prepare. The agent looks and commits.
    let expected = [[6, 3, 2, 2], [4, 3, 0, 0], [4, 2, 0, 0]];
    assert_eq!(counts(&report)?, expected.map(|side| [side; 2]).concat());
    Ok(())
}

/// For each side and database: the statements and round trips of the application, and those of the agent.
fn counts(report: &Value) -> Result<Vec<[u64; 4]>> {
    let names = [
        "statements",
        "round_trips",
        "agent_statements",
        "agent_round_trips",
    ];
    let row = |row: &Value| names.map(|name| row[name].as_u64().unwrap_or(u64::MAX));
    Ok(report.list("counts")?.iter().map(row).collect())
}

#[tokio::test]
async fn a_short_bench_with_mariadb_counts_its_statements_and_round_trips() -> Result<()> {
    let family = Family::new()?;
    let bench = covenant("bench --databases --mariadb --concurrency 2 --duration 600ms --warm-up 100ms");
    let report = family.adopt(bench).json(0).await?;
    family.left_nothing()?;
    ensure!(report.number("sides.0.mariadb_cpu_us")? > 0.0, "{report}");
    let second = Vec::from_iter(counts(&report)?.into_iter().skip(1).step_by(2));
    assert_eq!(second, [[12, 3, 5, 2], [5, 4, 0, 0], [5, 2, 0, 0]]);
    Ok(())
}

#[tokio::test]
async fn a_short_bench_of_deadlocks_gives_no_key_up_with_detection() -> Result<()> {
    let family = Family::new()?;
    let bench = family.adopt(covenant("bench --deadlocks --concurrency 4 --duration 1500ms"));
    let report = bench.json(0).await?;
    family.left_nothing()?;
    assert_eq!(report.column("sides", "side")?, ["detection", "lock-timeout"]);
    // `committed` leaves out what ends after the duration. A key that has run and was not given up has committed.
    ensure!(report.number("sides.0.most_runs")? > 0.0, "{report}");
    report.has("sides.0.given_up=0")
}

#[tokio::test]
async fn a_short_bench_of_snapshots_takes_one_in_each_turn() -> Result<()> {
    let family = Family::new()?;
    let bench =
        covenant("bench --databases --snapshots --concurrency 2 --duration 1s --warm-up 100ms --accounts 5");
    let report = family.adopt(bench).json(0).await?;
    family.left_nothing()?;
    ensure!(report.number("sides.1.to_none")? > 0.0, "{report}");
    report.has("sides.0.holds=0 sides.1.holds=10 sides.5.reader=frozen sides.5.holds=1 sides.5.accounts=50")
}

#[tokio::test]
async fn a_short_bench_of_many_databases_measures_three_sizes_and_an_outage() -> Result<()> {
    for flags in [
        "1",
        "20 --databases",
        "20 --idle-check-period 1s",
        "20 --etcd http://127.0.0.1:1",
    ] {
        covenant("bench --many-databases").words(flags).exits(2).await?;
    }
    let etcd = covenant_tests::etcd::Etcd::start(1, "").await?;
    let run = async |more: String, recovery: &str| {
        let family = Family::new()?;
        let bench = covenant("bench --many-databases 30 --duration 300ms --warm-up 100ms").words(&more);
        let report = family
            .adopt(bench)
            .timeout(Duration::from_secs(600))
            .json(0)
            .await?;
        family.left_nothing()?;
        report.has("sizes.0.databases=2 sizes.1.databases=3 sizes.2.databases=30 sizes.0.to_two=1.0")?;
        for figure in [
            "sizes.2.percent_each",
            "sizes.2.per_second",
            "outage.orders_after_ms",
        ] {
            ensure!(report.number(figure)? > 0.0, "{figure} of {report}");
        }
        // A test on a new connection may be under way.
        ensure!(
            (30.0..34.0).contains(&report.number("sizes.2.connections")?),
            "{report}"
        );
        contains(report.text("outage.recovery")?, &[recovery])
    };
    let with_standby = format!("--mariadb --etcd {}", etcd.url());
    tokio::try_join!(run(String::new(), "restarted"), run(with_standby, "standby")).map(drop)
}
