//! Work that is stuck, against real processes: a hundred branches without a coordinator, an abort at a frozen ledger, and
//! a stop while a COMMIT is unacknowledged.

use std::time::Instant;

use covenant_client::{Branch, Refusal};
use covenant_proto::v1::action_service_client::ActionServiceClient;
use covenant_proto::v1::{ExecuteOnePhaseRequest, VoteKind};
use covenant_tests::prelude::*;
use covenant_tests::rogue::{Rogue, hello, message, vote};

const NOT_CONFIRMED: &str = "abort decided, not confirmed";

async fn with_python() -> Result<Plan> {
    let words = covenant_tests::python::ledger().await?;
    Ok(Plan::new()?.with(Who::LedgerB, |launch| launch.program(words)))
}

async fn has_open(ledger: &Server, count: usize) -> Result<()> {
    eventually(async || {
        let listed = ledger.json(0, "in-doubt --page-size 1000").await?;
        ensure!(listed.list("branches")?.len() == count, "{listed}");
        Ok(())
    })
    .await
}

/// Ledger B has 100 branches in doubt, and the coordinator's log is gone. Ledger A committed C0 to C59, aborted A60 to A89,
/// and has P90 to P99 in doubt too. A third participant holds back each decision until B is down.
async fn hundred_in_doubt(plan: Plan) -> Result<Cluster> {
    let mut cluster = plan.start().await?;
    let mut gate = Rogue::join(&cluster.coordinator.url(), hello("gate", 1)).await?;
    let (mut callers, mut votes) = (Vec::new(), Vec::new());
    for number in 0..100 {
        let (prefix, kind) = match number {
            ..60 => ("C", Some(VoteKind::ReadOnly)),
            60..90 => ("A", Some(VoteKind::No)),
            _ => ("P", None),
        };
        let transfer = Transfer::new(format!("{prefix}{number}"), 10);
        let mut transaction = transfer.within(Duration::from_secs(60)).transaction();
        transaction.branches.push(Branch::new("gate", b"x".to_vec()));
        callers.push(cluster.send(transaction));
        let xid = gate.prepare().await?;
        votes.extend(kind.map(|kind| message(xid, vote(kind))));
    }
    cluster.shows(0, "status", "in_doubt=200").await?;
    callers.iter().for_each(|caller| caller.abort());
    cluster.ledger_b.kill()?;
    gate.say(votes).await?;
    has_open(&cluster.ledger_a, 10).await?;
    cluster.coordinator.kill()?;
    std::fs::remove_dir_all(cluster.coordinator.data_dir())?;
    cluster.ledger_b.restart().await?;
    Ok(cluster)
}

fn resolve(at: &Server, peer: &Server, how: &str) -> Cmd {
    at.covenant(&format!(
        "branch resolve {how} --peer {} --reason lost --yes",
        peer.url()
    ))
}

fn counts(shown: &Value, expected: &[(&str, usize)]) -> Result<()> {
    for (fields, count) in expected {
        let rows = shown
            .list("branches")?
            .iter()
            .filter(|row| row.has(fields).is_ok());
        ensure!(rows.count() == *count, "not {count} with {fields}: {shown}");
    }
    Ok(())
}

/// Also returns how long the first command took. A silence for each branch would exceed its timeout.
async fn a_hundred_branches_end_as_at_the_peer(plan: Plan) -> Result<(Cluster, Duration)> {
    let mut cluster = hundred_in_doubt(plan).await?;
    let (a, b) = (&cluster.ledger_a, &cluster.ledger_b);
    let began = Instant::now();
    let shown = resolve(b, a, "--all --as-peers").json(6).await?;
    let took = began.elapsed();
    counts(
        &shown,
        &[
            ("result=DONE decision=COMMIT peers.ledger-a=COMMITTED", 60),
            ("result=PEERS_IN_DOUBT peers.ledger-a=NO_TRACE", 30),
            ("result=PEERS_IN_DOUBT done=false", 40),
        ],
    )?;
    cluster.coordinator.restart().await?;
    cluster.wait_joined().await?;
    let (a, b) = (&cluster.ledger_a, &cluster.ledger_b);
    eventually(async || cluster.exits(1, "status").await?.prints(&["holds 100 branches"])).await?;
    resolve(b, a, "P90 P91 --commit").exits(0).await?;
    resolve(b, a, "--all --abort").exits(0).await?;
    resolve(a, b, "--all --as-peers").exits(0).await?;
    for ledger in [a, b] {
        ledger
            .exits(0, "branch forget --all --reason agreed --yes")
            .await?;
        has_open(ledger, 0).await?;
    }
    let world = cluster.quiet(WAIT_LIMIT).await?;
    let posted = (world.account("alice")?.posted, world.account("bob")?.posted);
    ensure!(posted == (OPENING - 620, 620), "{posted:?}");
    Ok((cluster, took))
}

#[tokio::test]
async fn a_hundred_branches_take_one_silence_and_each_is_audited() -> Result<()> {
    let (cluster, _) = a_hundred_branches_end_as_at_the_peer(Plan::new()?).await?;
    let audit = cluster.ledger_b.exits(0, "audit list -o jsonl").await?.stdout;
    let entries = ["\"Resolve\"", "\"ForgetBranch\""].map(|order| audit.matches(order).count());
    ensure!(entries == [100, 100], "{audit}");
    Ok(())
}

#[tokio::test]
async fn a_hundred_branches_take_one_silence_in_python() -> Result<()> {
    let plan = with_python().await?;
    a_hundred_branches_end_as_at_the_peer(plan).await.map(drop)
}

#[tokio::test]
async fn what_a_peer_committed_is_not_aborted_and_a_list_selects_only_what_it_names() -> Result<()> {
    let mut cluster = hundred_in_doubt(Plan::new()?).await?;
    cluster.coordinator.restart().await?;
    let (a, b) = (&cluster.ledger_a, &cluster.ledger_b);
    let blanket = b
        .exits(2, "branch resolve --all --abort --reason lost --yes")
        .await?;
    blanket.says(&["--peer"])?;
    resolve(b, b, "--all --abort").exits(2).await?;
    resolve(b, &cluster.coordinator, "--all --abort").exits(4).await?;
    for (how, code, fields, count) in [
        ("--id-prefix C --abort", 6, "result=PEERS_DISAGREE", 60),
        ("--id-prefix A --commit", 6, "result=PEERS_DISAGREE", 30),
        ("--all --abort --dry-run --parallel 7", 6, "result=DRY_RUN", 40),
        ("--older-than 60m --abort", 0, "", 0),
    ] {
        counts(&resolve(b, a, how).json(code).await?, &[(fields, count)])?;
    }
    let list = cluster.directory().join("list");
    let listed = async |text: &str, code| {
        std::fs::write(&list, text)?;
        let command = resolve(b, a, "--from-file - --as-peers");
        command.stdin(std::fs::File::open(&list)?).json(code).await
    };
    listed("", 0).await?.has("branches=[]")?;
    contains(listed("C\x001\0", 2).await?.text("error.message")?, &["UTF-16"])?;
    for result in ["result=DONE", "result=ALREADY_DONE"] {
        let shown = listed("\u{feff}C1\r\n\r\n C2 \r\nC1\r\ntypo", 6).await?;
        counts(&shown, &[(result, 2), ("result=BRANCH_UNKNOWN", 1), ("", 3)])?;
    }
    counts(&b.json(0, "in-doubt").await?, &[("state=PREPARED", 98)])
}

async fn a_frozen_ledger_has_not_confirmed(plan: Plan, restart: bool) -> Result<()> {
    let mut cluster = plan.start().await?;
    // A later commit shows that this abort arrived, so no start counts it.
    cluster
        .execute(&Transfer::new("EARLIER", OPENING + 1))
        .await?
        .is("ABORTED")?;
    cluster.shows(0, "status", "unconfirmed_aborts=0").await?;
    cluster.commits(&Transfer::new("DONE", 1).completed()).await?;
    cluster
        .shows(
            0,
            "tx show DONE",
            "branches.0.attempts=0 branches.0.deliveries=null branches.0.holds=null",
        )
        .await?;
    cluster.ledger_a.process().pause()?;
    let line = format!("{TRANSFER} --amount 700 --id T --timeout 60s");
    let mut transfer = cluster.covenant(&line).spawn()?;
    cluster.shows(0, "tx get T", "branches.1.state=PREPARED").await?;
    cluster.ledger_b.process().pause()?;
    cluster.exits(0, "tx abort T").await?;
    cluster.ledger_a.process().go_on()?;
    let told = transfer.finished(WAIT_LIMIT).await?.exits(1)?;
    told.says(&[NOT_CONFIRMED, "ledger-b/bob +700 THB"])?;
    let only_b = "outcome=ABORTED branches.0.abort_unconfirmed=false branches.1.abort_unconfirmed=true";
    cluster.shows(0, "tx get T", only_b).await?;
    ensure!(cluster.outcome("T").await?.unconfirmed_aborts() == [LEDGER_B]);
    for line in ["tx get T", "tx list", "tx show T", "in-doubt"] {
        cluster.exits(0, line).await?.prints(&[NOT_CONFIRMED])?;
    }
    cluster
        .json(0, "tx show T")
        .await?
        .text("branches.1.held_since")?;
    for line in ["tx get T", "tx show T", "in-doubt"] {
        contains(&cluster.exits(0, line).await?.to_string(), &["bob +700 THB"])?;
    }
    let needs = "unconfirmed_aborts=1 needs.0.code=ABORT_UNCONFIRMED";
    cluster.shows(1, "status --in-doubt-after 1ms", needs).await?;
    let away = "unconfirmed_aborts=1 joined=false";
    cluster.shows(0, "participant show ledger-b", away).await?;
    if restart {
        // Later records let a checkpoint move the abort into the archive.
        let deposit = "transfer --from ledger-a/@clearing --to ledger-a/alice --amount 1";
        cluster.script(&[(0, deposit); 2]).await?;
        cluster.coordinator.kill_and_restart().await?;
        cluster.shows(0, "tx get T", only_b).await?;
        cluster.shows(1, "status --in-doubt-after 1ms", needs).await?;
        cluster.exits(0, "in-doubt").await?.prints(&[NOT_CONFIRMED])?;
    }
    let mut watch = cluster.covenant("tx watch T -o jsonl").spawn()?;
    contains(&watch.first_line(WAIT_LIMIT).await?, &[NOT_CONFIRMED])?;
    cluster.ledger_b.process().go_on()?;
    cluster.shows(0, "tx get T", "unconfirmed_aborts=0").await?;
    cluster.shows(0, "in-doubt", "branches=[]").await?;
    eventually(async || contains(&watch.stdout().concat(), &["\"unconfirmed_aborts\":0"])).await?;
    has_open(&cluster.ledger_b, 0).await
}

#[tokio::test]
async fn an_abort_is_unconfirmed_until_the_frozen_ledger_runs_again() -> Result<()> {
    a_frozen_ledger_has_not_confirmed(Plan::new()?, false).await?;
    a_frozen_ledger_has_not_confirmed(Plan::new()?, true).await?;
    a_frozen_ledger_has_not_confirmed(Plan::new()?.set("log.checkpoint_records", 1), true).await?;
    a_frozen_ledger_has_not_confirmed(with_python().await?, false).await
}

/// COMMIT of `T` is decided, ledger B is down, and the coordinator got SIGTERM.
async fn stopping(drain_ms: u64) -> Result<Cluster> {
    let plan = Plan::new()?.set("sessions.drain_ms", drain_ms);
    let mut cluster = plan.crash_at(Who::LedgerB, "p.vote.sent:T").start().await?;
    cluster.commits(&Transfer::new("T", 5)).await?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    cluster.shows(0, "tx get T", "in_doubt=1").await?;
    cluster.coordinator.process().terminate()?;
    Ok(cluster)
}

#[tokio::test]
async fn a_stop_waits_for_a_participant_that_comes_back() -> Result<()> {
    let mut cluster = stopping(600_000).await?;
    cluster.coordinator.says(&["waiting up to 600s"]).await?;
    cluster.ledger_b.restart().await?;
    cluster
        .coordinator
        .process()
        .finished(WAIT_LIMIT)
        .await?
        .exits(0)?;
    ensure!(cluster.bob().await? == 5);
    Ok(())
}

#[tokio::test]
async fn a_stopping_coordinator_refuses_a_one_phase_commit() -> Result<()> {
    let cluster = stopping(600_000).await?;
    cluster.coordinator.says(&["waiting up to 600s"]).await?;
    let request = ExecuteOnePhaseRequest {
        transaction_id: "one".into(),
        participant: "shop".into(),
        ..Default::default()
    };
    let mut client = ActionServiceClient::new(cluster.coordinator.launch().channel().await?);
    let answer = tokio::time::timeout(WAIT_LIMIT, client.execute_one_phase(request)).await?;
    let refusal = answer.err().and_then(|status| Refusal::from_status(&status));
    ensure!(refusal.context("it was not refused")?.reason == "DRAINING");
    Ok(())
}

#[tokio::test]
async fn a_stop_past_its_bound_exits_with_8_and_lists_what_is_left() -> Result<()> {
    let mut cluster = stopping(200).await?;
    let ended = cluster
        .coordinator
        .process()
        .finished(WAIT_LIMIT)
        .await?
        .exits(8)?;
    ended.says(&[
        "STOPPED_UNFINISHED",
        "unfinished: T is committed, and waits for ledger-b",
    ])?;
    cluster.coordinator.restart().await?;
    cluster.ledger_b.restart().await?;
    cluster.ends_with(5).await
}

#[tokio::test]
async fn a_transfer_within_one_ledger_is_not_aborted_because_no_peer_knows_it() -> Result<()> {
    let cluster = is_left_by_as_peers("alice").await?;
    let committed = resolve(&cluster.ledger_a, &cluster.ledger_b, "--all --commit");
    committed.json(0).await?.has("branches.0.result=DONE")?;
    is_left_by_as_peers("@clearing").await.map(drop)
}

async fn is_left_by_as_peers(from: &str) -> Result<Cluster> {
    let line = format!("transfer --from ledger-a/{from} --to ledger-a/carol --amount 5 --id T");
    let plan = Plan::new()?.with(Who::LedgerA, |launch| {
        launch.open("carol=0:THB").crash_at("p.vote.sent:T")
    });
    let mut cluster = plan.start().await?;
    cluster.exits(0, &line).await?;
    cluster.ledger_a.died_at("p.vote.sent").await?;
    cluster.coordinator.kill()?;
    cluster.ledger_a.restart().await?;
    let (a, b) = (&cluster.ledger_a, &cluster.ledger_b);
    resolve(a, b, "--all --as-peers")
        .json(6)
        .await?
        .has("branches.0.result=PEERS_IN_DOUBT")?;
    Ok(cluster)
}

#[tokio::test]
async fn a_hangup_ends_no_server() -> Result<()> {
    let mut cluster = with_python().await?.start().await?;
    for who in Who::ALL {
        covenant_tests::process::signal(cluster.server(who).process().id(), rustix::process::Signal::HUP)?;
    }
    cluster.commits(&Transfer::new("T", 5)).await?;
    cluster.stop().await
}

#[cfg(feature = "long")]
mod long {
    use super::*;

    #[tokio::test]
    async fn a_hundred_branches_take_the_time_of_one_silence() -> Result<()> {
        for plan in [Plan::new()?, with_python().await?] {
            let (_, took) = a_hundred_branches_end_as_at_the_peer(plan).await?;
            ensure!(took < Duration::from_secs(10), "more than one silence: {took:?}");
        }
        Ok(())
    }
}
