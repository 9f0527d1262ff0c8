//! The Python participant: its ledger in a cluster with one of Rust. Transfers go both ways, it dies at
//! each moment that its crash points name and while it is in doubt, and nothing leaves it before the force that it needs.
//!
//! All of them share one virtual environment below `target/`, which the first one makes. What a power cut does to SQLite is
//! not shown here, only that it was asked to force.

use covenant_client::Link;
use covenant_proto::ledger::v1::GetFiguresRequest;
use covenant_proto::ledger::v1::ledger_service_client::LedgerServiceClient;
use covenant_proto::v1::{JoinRequest, VoteKind, participant_message::Content};
use covenant_tests::prelude::*;
use covenant_tests::python::{self, PYTHON_TIMEOUT, python};
use covenant_tests::strace::{FORCES, Trace, has_ended, strace};
use prost::Message;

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

/// Everything has ended, the books balance, and bob has this.
async fn ends_with(cluster: &Cluster, bob: i64) -> Result<()> {
    cluster.check(&[]).await?;
    ensure!(cluster.bob().await? == bob);
    Ok(())
}

async fn run_python(line: &str) -> Result<Cmd> {
    Ok(Cmd::new(python().await?).words(line).timeout(PYTHON_TIMEOUT))
}

#[tokio::test]
async fn the_demo_holds_with_a_ledger_in_python() -> Result<()> {
    python().await?;
    let demo = covenant("demo --ledgers sled,python").exits(0).await?;
    demo.prints(&["Verdict: every check held"])
}

#[tokio::test]
async fn the_python_ledger_keeps_every_rule_that_needs_no_operator() -> Result<()> {
    let (python, directory) = (python().await?, scratch()?);
    let command = format!(
        "exec {} -m covenant_ledger --name ledger --data-dir {} --listen 127.0.0.1:0 --coordinator {{coordinator}}",
        python.display(),
        directory.path().display()
    );
    let check = covenant("conformance --hold 1s --command").arg(command);
    check.timeout(PYTHON_TIMEOUT).exits(0).await.map(drop)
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
    let plan = plan().await?.crash_at(Who::LedgerB, &format!("{point}:T1"));
    let mut cluster = plan.start().await?;
    let waiting = cluster.send(Transfer::new("T1", AMOUNT).within(WAIT_LIMIT).transaction());
    cluster.ledger_b.died_at(point).await?;
    cluster.ledger_b.restart().await?;
    ensure!(waiting.await??.word() == "COMMITTED");
    ends_with(&cluster, AMOUNT).await?;
    cluster.commits(&back("T2", AMOUNT / 4)).await?;
    ensure!(cluster.execute(&back("T3", AMOUNT)).await?.word() == "ABORTED");
    ends_with(&cluster, AMOUNT * 3 / 4).await?;
    cluster.ledger_b.stop_cleanly().await
}

#[tokio::test]
async fn a_killed_python_ledger_is_back_with_its_hold_before_any_coordinator_is() -> Result<()> {
    let plan = plan().await?.crash_at(Who::Coordinator, "c.votes.all:T1");
    let mut cluster = plan.start().await?;
    let waiting = cluster.send(Transfer::new("T1", AMOUNT).transaction());
    cluster.coordinator.died_at("c.votes.all").await?;
    let held = cluster.ledger(Who::LedgerB).await?.holds;
    ensure!(held.iter().any(|hold| hold.transaction_id == "T1"));
    cluster.ledger_b.kill_and_restart().await?;
    cluster.ledger_b.ready().has("in_doubt=1 joined=false")?;
    ensure!(cluster.ledger(Who::LedgerB).await?.holds == held);
    cluster.coordinator.restart().await?;
    // No record: the first attempt aborts by presumption, and the caller's next one commits.
    ensure!(waiting.await??.word() == "COMMITTED");
    ends_with(&cluster, AMOUNT).await
}

#[tokio::test]
async fn the_python_ledger_tells_a_new_coordinator_which_steps_it_remembers() -> Result<()> {
    let plan = plan().await?.crash_at(Who::Coordinator, "c.votes.all:order/2/do");
    let mut cluster = plan.start().await?;
    for id in ["order/1/do", "other/1/do"] {
        cluster
            .commits(&Transfer::new(id, 1).within(WAIT_LIMIT).completed())
            .await?;
    }
    let caller = cluster.send(Transfer::new("order/2/do", 1).within(WAIT_LIMIT).transaction());
    cluster.coordinator.died_at("c.votes.all").await?;
    caller.abort();
    std::fs::remove_dir_all(cluster.coordinator.data_dir())?;
    cluster.coordinator.restart().await?;
    let line = "participant history ledger-b --id-prefix order/";
    let history = eventually(async || cluster.json(0, line).await).await?;
    assert_eq!(history.column("records", "id")?, ["order/1/do", "order/2/do"]);
    assert_eq!(history.column("records", "state")?, ["DONE", "IN_DOUBT"]);
    history.text("records.0.time").map(drop)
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
    let plan = plan().await?;
    let file = plan.directory().join("python.trace");
    let words = strace(&file);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let mut cluster = plan
        .with(Who::LedgerB, |launch: Launch| launch.under(&words))
        .start()
        .await?;
    cluster.commits(&Transfer::new("T1", AMOUNT).completed()).await?;
    let id = cluster.ledger_b.process().id();
    cluster.ledger_b.stop_cleanly().await?;
    let text = eventually(async || {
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
    let transfer = Transfer::new("T1", AMOUNT).within(Duration::from_secs(60));
    let caller = cluster.send(transfer.transaction());
    let ledger = &cluster.ledger_b;
    let shows = async |code, line: &str, fields: &str| ledger.json(code, line).await?.has(fields);
    eventually(async || shows(0, "in-doubt", "branches.0.state=PREPARED").await).await?;
    let resolve = "branch resolve T1 --abort --reason lost --yes";
    shows(6, resolve, "error.code=COORDINATOR_SAYS_PENDING").await?;
    caller.abort();
    cluster.coordinator.kill()?;
    ledger.exits(0, resolve).await?;
    shows(0, "in-doubt", "branches.0.state=HEURISTIC_ABORT").await?;
    let entry = "entries.0.order=Resolve entries.0.reason=lost entries.0.after=HEURISTIC_ABORT";
    shows(0, "audit list", entry).await?;
    // The coordinator's log is lost: nobody else can say FORGET.
    std::fs::remove_dir_all(cluster.coordinator.launch().data_dir())?;
    cluster.coordinator.restart().await?;
    eventually(async || ledger.exits(0, "branch forget T1 --reason settled --yes").await).await?;
    shows(0, "audit list", "entries.1.order=ForgetBranch").await?;
    ledger.exits(0, "audit verify").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grpc_server_with_default_settings_cuts_each_sdk_once_and_an_idle_client_never() -> Result<()> {
    let (directory, tests) = (scratch()?, repository().join("participant/python/tests"));
    let mut server = run_python("default_server.py").await?.dir(tests).spawn()?;
    let url = server.first_line(WAIT_LIMIT).await?;
    let link = Link::new(&url)?;
    let ask = |channel, _| async {
        LedgerServiceClient::new(channel)
            .get_figures(GetFiguresRequest {})
            .await
    };
    link.ask(WAIT_LIMIT, ask).await?;
    let launch = |name: &str| Launch::ledger(name, &directory.path().join(name), &url);
    let python = launch("python")?.program(python::ledger().await?);
    let ledgers = [launch("rust")?.spawn()?, python.spawn()?];
    for ledger in &ledgers {
        ledger.says(&["refuses frequent pings"]).await?;
    }
    server.says(&["rust 2 lasted", "python 2 lasted"]).await?;
    link.ask(WAIT_LIMIT, ask).await?;
    server.says(&["2 calls on 1 connections"]).await
}
