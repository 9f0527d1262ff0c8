//! What callers are told and what accounts show: every refusal of a ledger, a read-only branch, transfers side by side on
//! one account, a participant that is away, and a hold that outlives a restart.
//!
//! It looks at single transfers through the command. It cannot show fairness among many.

use std::collections::BTreeSet;

use covenant_client::{Outcome, Transaction};
use covenant_ledger::Refusal;
use covenant_proto::ledger::v1::CloseAccountRequest;
use covenant_proto::ledger::v1::ledger_service_client::LedgerServiceClient;
use covenant_tests::checks;
use covenant_tests::prelude::*;
use covenant_tests::server::free_port;
use covenant_tests::transfer::assert_branch;

/// What the account has that cannot take any more.
const RICH: i64 = i64::MAX - 5;

/// `covenant accounts` shows these amounts for alice or bob: posted, pending debit, pending credit, available.
async fn has(cluster: &Cluster, name: &str, amounts: [i64; 4]) -> Result<()> {
    let ledger = [&cluster.ledger_a, &cluster.ledger_b][usize::from(name == "bob")];
    let listed = covenant("accounts --ledger").arg(ledger.url()).json(0).await?;
    let account = listed.row("accounts", &format!("account={name}"))?;
    let shown = ["posted", "pending_debit", "pending_credit", "available"].map(|key| &account[key]);
    ensure!(shown == amounts, "expected {amounts:?}: {account}");
    Ok(())
}

fn abort_code(outcome: Outcome) -> Result<String> {
    match outcome {
        Outcome::Aborted(view) => Ok(view.reason.unwrap_or_default().code),
        other => bail!("{other:?}"),
    }
}

#[tokio::test]
async fn an_overdraft_is_aborted_with_its_reason_and_holds_nothing() -> Result<()> {
    let cluster = Cluster::start().await?;
    let line = format!("{TRANSFER} --amount 500001 --id T");
    let aborted = cluster.json(1, &line).await?;
    aborted.has("outcome=ABORTED reason=INSUFFICIENT_FUNDS reason_participant=ledger-a")?;
    let detail = aborted.text("reason_detail")?;
    contains(detail, &["500000", "500001"])?;
    cluster.check(&[]).await?;
    has(&cluster, "alice", [OPENING, 0, 0, OPENING]).await?;
    has(&cluster, "bob", [0, 0, 0, 0]).await?;
    for line in ["tx get T", "tx get T -o wide"] {
        let shown = cluster.exits(0, line).await?.stdout;
        ensure!(shown.contains(detail), "`{line}` does not show why: {shown}");
    }
    let got = cluster.json(0, "tx get T").await?;
    got.has("outcome=ABORTED reason=INSUFFICIENT_FUNDS")?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn every_refusal_of_a_ledger_reaches_the_caller_by_its_code() -> Result<()> {
    let plan = Plan::new()?.with(Who::LedgerA, |launch| {
        launch
            .open("shut=0:THB")
            .open("dollars=100:USD")
            .open(&format!("rich={RICH}:XAU"))
            .open("heir=6:XAU")
    });
    let cluster = plan.start().await?;
    let mut ledger = LedgerServiceClient::connect(cluster.ledger_a.url()).await?;
    let account = "shut".into();
    ledger.close_account(CloseAccountRequest { account }).await?;
    let mut seen = BTreeSet::new();
    for (from, to, amount, code) in [
        ("ledger-a/alice", "ledger-b/bob", "500001", "INSUFFICIENT_FUNDS"),
        ("ledger-a/alice", "ledger-b/nobody", "5", "ACCOUNT_NOT_FOUND"),
        ("ledger-a/dollars", "ledger-b/bob", "5", "CURRENCY_MISMATCH"),
        ("ledger-a/heir", "ledger-a/rich", "6", "OVERFLOW"),
        ("ledger-a/alice", "ledger-a/shut", "5", "ACCOUNT_CLOSED"),
    ] {
        let currency = if code == "OVERFLOW" { "XAU" } else { "THB" };
        let line = format!("transfer --from {from} --to {to} --amount {amount} --currency {currency}");
        let answer = cluster.json(1, &line).await?;
        answer.has(&format!("outcome=ABORTED reason={code}"))?;
        assert_ne!(answer.text("reason_detail")?, "");
        seen.insert(code);
    }
    // The command takes none of these.
    for (ledger, account, amount, code) in [
        (LEDGER_B, "bob", 0, "AMOUNT_NOT_POSITIVE"),
        (LEDGER_B, "bob", -5, "AMOUNT_NOT_POSITIVE"),
        (LEDGER_A, "alice", 5, "SAME_ACCOUNT"),
        (LEDGER_B, "@clearing:THB", 5, "MALFORMED_OPERATION"),
    ] {
        let mut transfer = Transfer::new(format!("{account} {amount}"), amount);
        (transfer.to.ledger, transfer.to.account) = (ledger.to_owned(), account.to_owned());
        assert_eq!(abort_code(cluster.execute(&transfer).await?)?, code);
        seen.insert(code);
    }
    let world = cluster.quiet(WAIT_LIMIT).await?;
    checks::s14_conservation(&world, i128::from(OPENING) + i128::from(RICH) + 106)?;
    checks::s1_agreement(&world)?;
    // Two have tests of their own below, the third is in operations/full_disk.rs.
    seen.extend(["ASSERTION_FAILED", "DUPLICATE_TRANSACTION", "RESOURCE_EXHAUSTED"]);
    assert_eq!(seen, BTreeSet::from(Refusal::CODES));
    cluster.stop_and_check_logs().await
}

fn looking(id: &str, at_least: i64) -> Transaction {
    Transfer::new(id, 0).completed().with_branches(vec![
        assert_branch(LEDGER_A, "alice", at_least),
        assert_branch(LEDGER_B, "bob", 0),
    ])
}

#[tokio::test]
async fn a_branch_that_only_looks_is_read_only_and_commits_or_refuses() -> Result<()> {
    let cluster = Cluster::start().await?;
    cluster.send(looking("enough", OPENING)).await??.is("COMMITTED")?;
    let got = cluster.json(0, "tx get enough").await?;
    assert_eq!(got.column("branches", "state")?, ["READ_ONLY", "READ_ONLY"]);
    let outcome = cluster.send(looking("too much", OPENING + 1)).await??;
    assert_eq!(abort_code(outcome)?, "ASSERTION_FAILED");
    cluster.ends_with(0).await
}

#[tokio::test]
async fn transfers_on_one_account_are_in_flight_together_as_long_as_they_fit() -> Result<()> {
    let plan = Plan::new()?.with(Who::LedgerA, |launch| launch.open("dora=0:THB"));
    let mut cluster = plan.start().await?;
    // Ledger B is away: what goes there stays prepared at ledger A.
    cluster.ledger_b.kill()?;
    let callers = ["T1", "T2"].map(|id| cluster.send(Transfer::new(id, 200_000).transaction()));
    eventually(async || has(&cluster, "alice", [OPENING, 400_000, 0, 100_000]).await).await?;
    let within = "transfer --from ledger-a/alice --to ledger-a/dora -o json --wait completed --amount";
    cluster.exits(1, &format!("{within} 100001")).await?;
    cluster.exits(0, &format!("{within} 60000")).await?;
    has(&cluster, "alice", [440_000, 400_000, 0, 40_000]).await?;
    cluster.ledger_b.restart().await?;
    for caller in callers {
        caller.await??.is("COMMITTED")?;
    }
    assert_eq!(cluster.check(&[]).await?.account("alice")?.posted, 40_000);
    cluster.ends_with(400_000).await
}

#[tokio::test]
async fn a_transaction_with_a_participant_that_is_away_aborts_at_its_deadline() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.ledger_b.kill()?;
    let began = std::time::Instant::now();
    let line = "transfer --from ledger-a/alice --to ledger-b/bob --amount 5 --timeout 1500ms --id T";
    let aborted = cluster.exits(1, line).await?;
    aborted.prints(&["DEADLINE_EXCEEDED  not all votes were in"])?;
    let aborted = cluster.json(0, "tx get T").await?;
    aborted.has("outcome=ABORTED reason=DEADLINE_EXCEEDED")?;
    ensure!(began.elapsed() >= Duration::from_millis(1_500));
    eventually(async || has(&cluster, "alice", [OPENING, 0, 0, OPENING]).await).await?;
    cluster.ledger_b.restart().await?;
    cluster.wait_joined().await?;
    cluster.commits(&Transfer::new("after", 5)).await?;
    cluster.check(&[]).await?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn a_participant_that_never_joined_is_named_and_nothing_is_run() -> Result<()> {
    let cluster = Cluster::start().await?;
    let line = "transfer --from ledger-a/alice --to ledger-x/bob --amount 5 --id T -o json";
    let error = cluster.exits(6, line).await?.json()?["error"].clone();
    error.has("code=PARTICIPANT_UNKNOWN metadata.participant=ledger-x")?;
    contains(error.text("message")?, &["correct the name"])?;
    cluster.exits(3, "tx get T").await?;
    cluster.check(&[]).await?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn a_hold_in_doubt_outlives_a_restart_of_its_ledger_and_is_seen_in_accounts() -> Result<()> {
    let mut cluster = Cluster::crashing(Who::Coordinator, "c.votes.all:T").await?;
    let transfer = format!("{TRANSFER} --amount 100000 --id T --timeout 2s");
    let shown = cluster.json(7, &transfer).await?;
    shown.has("outcome=UNKNOWN")?;
    contains(shown.text("next")?, &["covenant tx get"])?;
    cluster.coordinator.died_at("c.votes.all").await?;
    for who in [Who::LedgerA, Who::LedgerB] {
        cluster.server(who).kill()?;
        cluster.server(who).restart().await?;
        let ready = cluster.server(who).ready().clone();
        ready.has("joined=false in_doubt=1")?;
    }
    has(&cluster, "alice", [OPENING, 100_000, 0, 400_000]).await?;
    has(&cluster, "bob", [0, 0, 100_000, 0]).await?;
    cluster.coordinator.restart().await?;
    cluster.check(&[]).await?;
    has(&cluster, "alice", [OPENING, 0, 0, OPENING]).await?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn an_effect_that_a_coordinator_without_memory_asks_for_again_is_refused() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let line = "transfer --from ledger-a/alice --to ledger-b/bob --amount 5 --id T -o json --wait completed";
    cluster.exits(0, line).await?;
    cluster.coordinator.stop_cleanly().await?;
    // Its log is gone: an empty directory in its place is another lineage.
    std::fs::remove_dir_all(cluster.coordinator.data_dir())?;
    cluster.coordinator.restart().await?;
    cluster.wait_joined().await?;
    let answer = cluster.exits(7, line).await?.json()?;
    answer.has("outcome=UNKNOWN reason=DUPLICATE_TRANSACTION")?;
    has(&cluster, "bob", [5, 0, 0, 5]).await?;
    Ok(())
}

#[tokio::test]
async fn a_transfer_to_nobody_surely_never_left() -> Result<()> {
    let (nobody, _held) = free_port()?;
    let flags = format!("--timeout 1s --endpoint http://{nobody}");
    let ran = covenant(format!("{TRANSFER} --amount 5 {flags} -o json")).await?;
    let error = &ran.json()?["error"];
    error.has("code=NEVER_SENT")?;
    assert_eq!(error.text("next")?, ran.next()?);
    contains(ran.next()?, &["covenant transfer ", &flags])?;
    ran.exits(4)?.says(&["nothing was sent"])
}

#[tokio::test]
async fn a_question_to_another_kind_of_server_is_a_usage_error_that_says_who_answers_there() -> Result<()> {
    let cluster = Cluster::start().await?;
    let (coordinator, ledger) = (cluster.coordinator.url(), cluster.ledger_a.url());
    for line in ["tx get T", "tx list", "tx watch", "participant list"] {
        let ran = covenant(format!("{line} --endpoint {ledger}")).exits(2).await?;
        ran.says(&[&ledger, "a ledger answers there", "--endpoint http://HOST:PORT"])?;
    }
    for line in ["accounts", "entries --account alice"] {
        let ran = covenant(line).args(["--ledger", &coordinator]).exits(2).await?;
        ran.says(&[
            &coordinator,
            "a coordinator answers there",
            "--ledger http://HOST:PORT",
        ])?;
    }
    // These surely ran nothing, so they are not UNKNOWN.
    for line in [&format!("{TRANSFER} --amount 5 --id T"), "tx abort T"] {
        let ran = covenant(format!("{line} -o json --endpoint {ledger}")).await?;
        ran.json()?.has("error.code=WRONG_SERVER")?;
        ran.says(&["a ledger answers there; give the coordinator's address with --endpoint"])?;
        ensure!(ran.exits(2)?.next().is_err());
    }
    cluster.outcome("T").await?.is("NOT_FOUND")
}

#[tokio::test]
async fn who_interrupts_a_transfer_is_told_unknown_and_how_to_ask() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.ledger_b.process().pause()?;
    let line = format!("{TRANSFER} --amount 5 --id T --timeout 50s");
    let mut transfer = cluster.covenant(&line).spawn()?;
    eventually(async || cluster.outcome("T").await?.is("IN_PROGRESS")).await?;
    transfer.interrupt()?;
    let ran = transfer.finished(WAIT_LIMIT).await?.exits(7)?;
    ran.says(&["UNKNOWN", "next: covenant tx get", "next: covenant transfer"])?;
    cluster.ledger_b.process().go_on()?;
    eventually(async || cluster.outcome("T").await?.is("COMMITTED")).await?;
    cluster.stop_and_check_logs().await
}
