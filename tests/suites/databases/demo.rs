//! `covenant demo --databases` ends well with and without MariaDB, and the README's tour works on the servers that it keeps.
//!
//! The demo checks its own steps; here only its verdict counts. The README's `console` blocks are run in order. Its `sh`
//! blocks, which build and install, are not run.

use covenant_tests::console::{Step, steps};
use covenant_tests::databases::Setup;
use covenant_tests::prelude::*;
use covenant_tests::process::Family;
use covenant_tests::python::python;
use covenant_tests::server::{READY_TIMEOUT, STOP_TIMEOUT};

#[tokio::test]
async fn the_demo_ends_well_and_the_tour_of_the_readme_runs_on_the_servers_that_it_keeps() -> Result<()> {
    tokio::try_join!(kept(), without_mysql()).map(drop)
}

async fn kept() -> Result<()> {
    let steps = steps(&std::fs::read_to_string(repository().join("README.md"))?)?;
    let (demo, tour) = steps.split_first().context("the README has no tour")?;
    let family = Family::new()?;
    let demo = family.adopt(shell(format!("exec {} -o json", demo.line)));
    let ran = demo.exits(0).await?;
    let report = ran.json()?;
    report.has("passed=true failed=0")?;
    assert_eq!(
        report.column("kept.processes", "name")?,
        ["coordinator", "postgres", "mysql"]
    );

    let printed = |start: &str| {
        let lines = ran.stderr.lines().map(str::trim);
        Vec::from_iter(lines.filter(|line| line.starts_with(start))).join("\n")
    };
    let example = printed("python ");
    ensure!(
        tour.iter().any(|step| step.line == example),
        "the README lacks {example}"
    );
    let (orders, stock) = Setup::default().servers().await?;
    let own = format!("export ORDERS_URL={} STOCK_URL={}", orders.url(), stock.url());
    let check = tour.iter().position(|step| step.line.contains("database check"));
    let (on_kept, on_own) = tour.split_at(check.context("the README has no step for one's own databases")?);
    contains(
        &(follow(on_kept, &printed("export ")).await? + &follow(on_own, &own).await?),
        &[
            "placed order",
            "(8 rows)",
            "orders,8",
            "stock,92",
            "COMMITTED",
            "OrderPlaced",
            "AlreadyDone",
            "SERVING",
            "is ready for Covenant",
            r#""databases":{"orders":"joined","stock":"joined"}"#,
        ],
    )?;

    let stop = printed("kill ");
    let (kill, remove) = stop
        .split_once("&& sleep 1 &&")
        .context("no command to stop them")?;
    shell(kill).exits(0).await?;
    family.counts(0..=0).await?;
    shell(remove).exits(0).await?;
    family.left_nothing()
}

/// Runs each step after the `exports` that the reader has pasted, and returns all that they printed.
async fn follow(tour: &[Step], exports: &str) -> Result<String> {
    let (directory, python, mut printed) = (scratch()?, python().await?, String::new());
    std::os::unix::fs::symlink(repository().join("examples"), directory.path().join("examples"))?;
    for step in tour {
        let line =
            (step.line.replace("python ", "\"$PYTHON\" ")).replace("serve ", "serve --listen 127.0.0.1:0 ");
        let command = shell(format!("{exports}\nexec {line}"));
        let command = command.env("PYTHON", &python).dir(&directory);
        if step.stays {
            let mut process = command.spawn()?;
            printed += &process.first_line(READY_TIMEOUT).await?;
            process.terminate()?;
            process.finished(STOP_TIMEOUT).await?.exits(0)?;
        } else {
            let ran = command.exits(step.exit).await?;
            printed += &(ran.stdout + &ran.stderr);
        }
    }
    Ok(printed)
}

async fn without_mysql() -> Result<()> {
    let (family, empty) = (Family::new()?, scratch()?);
    let demo = || family.adopt(covenant("demo --databases"));
    let ran = demo().env("PG_BINDIR", empty.path()).exits(6).await?;
    ran.prints(&["apt-get install postgresql"])?;
    let ran = demo().env("MYSQL_BINDIR", empty.path()).exits(0).await?;
    ran.prints(&["a second PostgreSQL database", "Verdict: every check held"])?;
    ran.prints(&["the first child", "told DEADLOCK", "in a snapshot"])?;
    family.left_nothing()
}
