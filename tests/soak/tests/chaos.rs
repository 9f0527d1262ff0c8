//! Short runs of the `chaos` program, on ledgers and on databases, and how that program ends.

use std::path::Path;

use covenant_tests::prelude::*;
use covenant_tests::process::{Family, signal};
use rustix::process::Signal;

/// How long a run may take, with the repairs and the questions at its end.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);

fn chaos(arguments: &str) -> Cmd {
    let command = Cmd::new(env!("CARGO_BIN_EXE_chaos"));
    command.words(arguments).timeout(RUN_TIMEOUT)
}

/// A run in which every claim was tested and holds, and each of these kinds of fault hit something.
pub(crate) async fn holds(seed: u64, arguments: &str, kinds: &[&str]) -> Result<Value> {
    let seeded = chaos(arguments).words(format!("--seed {seed}"));
    let report = seeded.arg("--covenant").arg(binary()?).json(0).await?;
    report.has("holds=true not_met=[]")?;
    for kind in kinds {
        ensure!(report.number(&format!("injected.kinds.{kind}.met"))? > 0.0);
    }
    Ok(report)
}

#[tokio::test]
async fn transfers_survive_kills_pauses_cuts_and_clock_steps() -> Result<()> {
    let kinds = [
        "kill_coordinator",
        "kill_participant",
        "kill_service",
        "pause",
        "cut",
        "clock",
    ];
    let report = holds(
        tier::seed(7)?,
        "--duration 12s --kill --pause --cut --clock",
        &kinds,
    )
    .await?;
    for count in [
        "left_open_once",
        "events_read",
        "sagas.completed",
        "sagas.reserving",
    ] {
        ensure!(report.number(&format!("load.{count}"))? > 0.0, "{count}");
    }
    Ok(())
}

#[tokio::test]
async fn a_bank_in_two_services_stays_whole_under_faults() -> Result<()> {
    // Other tests share the processors, so the sweep gets more time than in the long run.
    let arguments = "--databases --duration 16s --rate 20 --prepared-margin-ms 20000";
    holds(tier::seed(7)?, arguments, &[]).await.map(drop)
}

/// One id at the beginning, and a pause long after it: nobody waits for a process that is stopped.
#[tokio::test]
async fn a_run_that_met_nothing_says_so_and_does_not_pass() -> Result<()> {
    let ran = chaos("--seed 6 --duration 1s --rate 1 --callers 1 --participants 2 --pause").await?;
    ran.exits(3)?.prints(&["Verdict: NOT MET: pause, "])
}

#[tokio::test]
async fn a_run_that_cannot_be_carried_through_is_no_verdict() -> Result<()> {
    let ran = chaos("--duration 24 --pause").await?.exits(2)?;
    ran.says(&["with its unit"])?;
    let ran = chaos("--duration 1440m --rate 100000 --pause").await?.exits(70)?;
    ran.prints(&["Verdict: not carried through", "give a lower --rate"])
}

/// A server that is stopped answers no signal but this one, and would keep its port and its directory for ever.
#[tokio::test]
async fn servers_go_with_a_run_that_is_killed_also_those_that_are_stopped() -> Result<()> {
    servers_go_with_a_run_that_is_killed("").await
}

/// The hosts would keep their namespaces, and the run its mounts.
#[tokio::test]
async fn hosts_go_with_a_run_that_is_killed_as_root() -> Result<()> {
    servers_go_with_a_run_that_is_killed("--namespaces").await
}

async fn servers_go_with_a_run_that_is_killed(flags: &str) -> Result<()> {
    binary()?;
    let family = Family::new()?;
    let command = chaos("--duration 60s --participants 2 --clock").words(flags);
    let mut run = family.adopt(command).spawn()?;
    wait_until("the load", RUN_TIMEOUT, async || run.says(&[" sent, "]).await).await?;
    let servers = Vec::from_iter(family.running().into_iter().filter(|id| *id != run.id()));
    assert_eq!(servers.len(), 4);
    let line = std::fs::read_to_string(format!("/proc/{}/cmdline", servers[0]))?;
    let data = line.split('\0').skip_while(|word| *word != "--data-dir").nth(1);
    let directory = data.map(Path::new).and_then(Path::parent).context("no data")?;
    signal(servers[0], Signal::STOP)?;
    run.kill()?;
    family.counts(0..=0).await?;
    let mounts = std::fs::read_to_string("/proc/self/mountinfo")?;
    ensure!(!mounts.contains(&*directory.to_string_lossy()), "{mounts}");
    Ok(std::fs::remove_dir_all(directory)?)
}
