//! The Python participant: its own tests, and its ledger in a cluster with one of Rust. Transfers go both ways, it dies at
//! each moment that its crash points name and while it is in doubt, and nothing leaves it before the force that it needs.
//!
//! All of them share one virtual environment below `target/`, which the first one makes. What a power cut does to SQLite is
//! not shown here, only that it was asked to force.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use covenant_client::{Branch, Client, Outcome, Transaction, Wait, unix_now};
use covenant_proto::v1::{JoinRequest, VoteKind, participant_message::Content};
use covenant_tests::binary::{binary, repository, scratch};
use covenant_tests::checks::{Caller, Told};
use covenant_tests::cluster::{OPENING, PATIENCE, Plan};
use covenant_tests::os_package::require;
use covenant_tests::process::{bound_to_its_starter, covenant_at};
use covenant_tests::python::{self, PYTHON_TIMEOUT, python};
use covenant_tests::strace::{FORCES, Trace, has_ended, strace};
use covenant_tests::{Cluster, Launch, Process, Ran, Transfer, Who, wait_until};
use prost::Message;

/// How long strace may take to write the rest of its trace after the process ended.
const TRACE_TIMEOUT: Duration = Duration::from_secs(10);

/// What a transfer moves, in minor units.
const AMOUNT: i64 = 100_000;

/// A cluster whose ledger B, with bob, is the one in Python.
async fn plan() -> Result<Plan> {
    let words = python::ledger().await?;
    Ok(Plan::new()?.with(Who::LedgerB, |launch| launch.program(words)))
}

/// The way back: from bob to alice.
fn back(id: &str, amount: i64) -> Transfer {
    let there = Transfer::new(id, amount);
    Transfer {
        from: there.to.clone(),
        to: there.from.clone(),
        ..there
    }
}

/// Alice and bob have this, and everything has ended.
async fn ends_with(cluster: &Cluster, callers: &[Caller], alice: i64, bob: i64) -> Result<()> {
    let world = cluster.check(callers).await?;
    let posted = (world.account("alice")?.posted, world.account("bob")?.posted);
    ensure!(
        posted == (alice, bob),
        "alice and bob have {posted:?}, not {:?}",
        (alice, bob)
    );
    Ok(())
}

#[tokio::test]
async fn the_packages_own_tests_pass() -> Result<()> {
    let directory = scratch()?;
    let mut command = Command::new(python().await?);
    command
        .args(["-m", "pytest", "--quiet", "-p", "no:cacheprovider", "--basetemp"])
        .arg(directory.path().join("pytest"))
        .arg(repository().join("participant/python/tests"));
    let ran = Ran::within(PYTHON_TIMEOUT, "pytest", &mut command).await?;
    ensure!(ran.code == Some(0), "{}{}", ran.stdout, ran.stderr);
    Ok(())
}

#[tokio::test]
async fn the_demo_holds_with_a_ledger_in_python() -> Result<()> {
    python().await?;
    let mut command = Command::new(binary()?);
    command.args(["demo", "--ledgers", "sled,python"]);
    let ran = Ran::to_end("covenant demo", &mut command).await?.exits(0)?;
    ensure!(ran.stdout.contains("Verdict: every check held"), "{}", ran.stdout);
    Ok(())
}

#[tokio::test]
async fn the_python_ledger_keeps_every_rule_that_needs_no_operator() -> Result<()> {
    let (python, directory) = (python().await?, scratch()?);
    let command = format!(
        "exec {} -m covenant_ledger --name ledger --data-dir {} --listen 127.0.0.1:0 --coordinator {{coordinator}}",
        python.display(),
        directory.path().display()
    );
    let mut covenant = Command::new(binary()?);
    covenant.args(["conformance", "--hold", "1s", "--command", &command]);
    Ran::within(PYTHON_TIMEOUT, "covenant conformance", &mut covenant)
        .await?
        .exits(0)?;
    Ok(())
}

#[tokio::test]
async fn money_goes_both_ways_whenever_the_python_ledger_dies() -> Result<()> {
    for point in [
        "p.prepare.received",
        "p.prepared.forced",
        "p.decision.received",
        "p.committed.forced",
    ] {
        survives(point).await.with_context(|| point.to_owned())?;
    }
    Ok(())
}

async fn survives(point: &str) -> Result<()> {
    let dies = format!("{point}:T1");
    let mut cluster = plan()
        .await?
        .with(Who::LedgerB, |launch| launch.crash_at(dies))
        .start()
        .await?;
    let (client, there) = (cluster.client().clone(), Transfer::new("T1", AMOUNT));
    let sent = there.transaction();
    let waiting = tokio::spawn(async move { client.execute(&sent, PATIENCE).await });
    cluster.ledger_b.died_at(point).await?;
    cluster.ledger_b.restart().await?;
    let first = Caller {
        id: there.id.clone(),
        created: there.created,
        told: Told::from(&waiting.await??),
    };
    ensure!(first.told == Told::Committed, "T1 is {:?}", first.told);
    ends_with(&cluster, &[], OPENING - AMOUNT, AMOUNT).await?;
    let second = cluster.commits(&back("T2", AMOUNT / 4)).await?;
    let overdraft = cluster.execute(&back("T3", AMOUNT)).await?;
    ensure!(
        matches!(overdraft, Outcome::Aborted(_)),
        "T3 is {}",
        overdraft.word()
    );
    ends_with(
        &cluster,
        &[first, second],
        OPENING - AMOUNT * 3 / 4,
        AMOUNT * 3 / 4,
    )
    .await?;
    cluster.ledger_b.stop_cleanly().await
}

#[tokio::test]
async fn a_killed_python_ledger_is_back_with_its_hold_before_any_coordinator_is() -> Result<()> {
    let mut cluster = plan()
        .await?
        .with(Who::Coordinator, |launch| launch.crash_at("c.votes.all:T1"))
        .start()
        .await?;
    let (client, transfer) = (cluster.client().clone(), Transfer::new("T1", AMOUNT));
    let sent = transfer.transaction();
    let waiting = tokio::spawn(async move { client.execute(&sent, PATIENCE).await });
    cluster.coordinator.died_at("c.votes.all").await?;
    let held = cluster.ledger(Who::LedgerB).await?.holds;
    ensure!(
        held.iter().any(|hold| hold.transaction_id == "T1"),
        "it holds {held:?}"
    );
    cluster.ledger_b.kill()?;
    cluster.ledger_b.restart().await?;
    let ready = cluster.ledger_b.ready();
    ensure!(ready["in_doubt"] == 1 && ready["joined"] == false, "{ready}");
    let back = cluster.ledger(Who::LedgerB).await?.holds;
    ensure!(held == back, "it held {held:?} and holds {back:?}");
    cluster.coordinator.restart().await?;
    // No record: the first attempt aborts by presumption, and the caller's next one commits.
    let told = Told::from(&waiting.await??);
    ensure!(told == Told::Committed, "T1 is {told:?}");
    ends_with(&cluster, &[], OPENING - AMOUNT, AMOUNT).await
}

/// Where the first YES and the first ACK left.
fn said(trace: &Trace) -> Result<(usize, usize)> {
    let (mut yes, mut ack) = (None, None);
    for sent in trace.sent() {
        let messages = JoinRequest::decode(&sent.bytes[..]).unwrap_or_default().messages;
        for message in messages {
            match message.content {
                Some(Content::Vote(vote)) if vote.kind() == VoteKind::Yes => yes = yes.or(Some(sent.began)),
                Some(Content::Ack(_)) => ack = ack.or(Some(sent.began)),
                _ => {}
            }
        }
    }
    Ok((yes.context("no YES left")?, ack.context("no ACK left")?))
}

/// S5 at SQLite's own log: PREPARED is forced before YES, the effect before ACK.
fn check_forces(trace: &Trace) -> Result<()> {
    let (yes, ack) = said(trace)?;
    let log = "/ledger.db-wal";
    let prepared = trace.forced_between(log, b"T1", 0, yes).context("YES")?;
    let committed = trace.forced_between(log, b"T1", yes, ack).context("ACK")?;
    ensure!(prepared < committed, "PREPARED and COMMITTED are one write");
    Ok(())
}

#[tokio::test]
async fn s5_nothing_leaves_the_python_ledger_before_its_record_is_forced() -> Result<()> {
    require("strace")?;
    let plan = plan().await?;
    let file = plan.directory().join("python.trace");
    let words = strace(&file);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let mut cluster = plan
        .with(Who::LedgerB, |launch: Launch| launch.under(&words))
        .start()
        .await?;
    let transfer = Transfer {
        wait: Wait::Completed,
        ..Transfer::new("T1", AMOUNT)
    };
    cluster.commits(&transfer).await?;
    let id = cluster.ledger_b.process().id();
    cluster.ledger_b.stop_cleanly().await?;
    let text = wait_until("the end of the trace", TRACE_TIMEOUT, async || {
        let text = std::fs::read_to_string(&file)?;
        ensure!(has_ended(&text, id), "it goes on");
        Ok(text)
    });
    let trace = Trace::parse(&text.await?)?;
    check_forces(&trace)?;
    ensure!(
        check_forces(&trace.without(FORCES)).is_err(),
        "no force was missed"
    );
    Ok(())
}

#[tokio::test]
async fn a_branch_in_doubt_in_python_is_decided_by_hand_only_when_nobody_answers() -> Result<()> {
    let mut cluster = plan().await?.start().await?;
    cluster.ledger_a.process().pause()?;
    let transfer = Transfer {
        timeout: Duration::from_secs(60),
        ..Transfer::new("T1", AMOUNT)
    };
    let client = cluster.client().clone();
    let caller = tokio::spawn(async move { client.execute(&transfer.transaction(), transfer.timeout).await });
    let url = cluster.ledger_b.url();
    let at_b = async |line: &str| covenant_at(&url, line).await;
    let is = async |state: &str| {
        let waits = at_b("in-doubt -o json").await?.exits(0)?.json()?;
        ensure!(waits["branches"][0]["state"] == state, "{waits}");
        Ok(())
    };
    wait_until("ledger B to be prepared", PATIENCE, async || is("PREPARED").await).await?;
    let resolve = "branch resolve T1 --abort --reason lost --yes -o json";
    let refused = at_b(resolve).await?.exits(6)?.json()?;
    ensure!(
        refused["error"]["code"] == "COORDINATOR_SAYS_PENDING",
        "{refused}"
    );
    caller.abort();
    cluster.coordinator.kill()?;
    at_b(resolve).await?.exits(0)?;
    is("HEURISTIC_ABORT").await?;
    let kept = at_b("audit list -o json").await?.exits(0)?.json()?;
    let one = &kept["entries"][0];
    ensure!(
        one["order"] == "Resolve" && one["reason"] == "lost" && one["after"] == "HEURISTIC_ABORT",
        "{kept}"
    );
    // The coordinator's log is lost: nobody else can say FORGET.
    std::fs::remove_dir_all(cluster.coordinator.launch().data_dir())?;
    cluster.coordinator.restart().await?;
    wait_until("its successor to be joined", PATIENCE, async || {
        let forget = at_b("branch forget T1 --reason settled --yes").await?;
        forget.exits(0).map(drop)
    })
    .await?;
    let kept = at_b("audit list -o json").await?.exits(0)?.json()?;
    ensure!(kept["entries"][1]["order"] == "ForgetBranch", "{kept}");
    at_b("audit verify").await?.exits(0).map(drop)
}

/// The one block of this language in a page.
fn block(page: &str, language: &str) -> Result<String> {
    let text = std::fs::read_to_string(repository().join(page))?;
    let (_, rest) = text
        .split_once(&format!("```{language}\n"))
        .with_context(|| format!("{page} has no {language}"))?;
    Ok(rest.split("```").next().unwrap_or_default().to_owned())
}

#[tokio::test]
async fn the_guides_participant_and_caller_in_python_sell_a_seat_once() -> Result<()> {
    let directory = scratch()?;
    let coordinator = Launch::coordinator(&directory.path().join("c1"))?.start().await?;
    let script = directory.path().join("flight.py");
    std::fs::write(&script, block("participant/README.md", "python")?)?;
    let python = python().await?;
    let mut command = bound_to_its_starter(&python);
    command
        .arg(&script)
        .arg(coordinator.url())
        .current_dir(directory.path());
    let mut flight = Process::spawn("flight.py", &mut command)?;
    let client = Client::new(&coordinator.url())?;
    wait_until("the flight to join", PATIENCE, async || {
        ensure!(
            !client
                .participants(0, "", PATIENCE)
                .await?
                .participants
                .is_empty(),
            "none has"
        );
        Ok(())
    })
    .await
    .with_context(|| flight.tail())?;
    let address = coordinator.launch().address().to_string();
    let caller = block("participant/python/README.md", "python")?.replace("127.0.0.1:7400", &address);
    let mut command = Command::new(&python);
    command.args(["-c", &caller]);
    let booked = Ran::to_end("the caller", &mut command).await?.exits(0)?;
    ensure!(
        booked.stdout.trim() == "booking-1 OUTCOME_COMMITTED",
        "it says {:?}",
        booked.stdout
    );
    let again = Transaction {
        id: "booking-2".to_owned(),
        created: unix_now(),
        branches: vec![Branch::new("flight-7", b"12A".to_vec())],
        timeout: None,
        wait: Wait::Completed,
        trace: None,
    };
    let outcome = client.execute(&again, PATIENCE).await?;
    let code = outcome
        .view()
        .and_then(|view| view.reason.as_ref())
        .map(|reason| reason.code.as_str());
    ensure!(
        code == Some("SEAT_TAKEN"),
        "the seat is sold twice: {outcome:?}; {}",
        flight.tail()
    );
    flight.kill()
}

#[tokio::test]
async fn the_guides_participant_passes_the_guides_check() -> Result<()> {
    let (python, binary, directory) = (python().await?, binary()?, scratch()?);
    std::fs::write(
        directory.path().join("flight.py"),
        block("participant/README.md", "python")?,
    )?;
    // The first block of the page that a shell runs.
    let line = format!("{} --hold 1s", block("participant/README.md", "sh")?.trim_end());
    let programs =
        [&*python, binary].map(|program| program.parent().map(Path::to_path_buf).unwrap_or_default());
    let known = std::env::var_os("PATH").unwrap_or_default();
    let path = std::env::join_paths(programs.into_iter().chain(std::env::split_paths(&known)))?;
    let mut check = Command::new("sh");
    check
        .args(["-e", "-c", &line])
        .env("PATH", path)
        .current_dir(directory.path());
    let ran = Ran::within(PYTHON_TIMEOUT, "the guide's check", &mut check)
        .await?
        .exits(0)?;
    ensure!(ran.stderr.contains("0 fail"), "{}", ran.stderr);
    Ok(())
}
