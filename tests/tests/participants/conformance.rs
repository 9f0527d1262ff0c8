//! `covenant conformance`: the participants of this repository keep the rules of PROTOCOL.md, and one that breaks a rule on
//! purpose fails at that rule and at no other.
//!
//! What a power cut does to a participant is shown elsewhere: here it is killed.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use covenant_tests::Ran;
use covenant_tests::binary::{binary, scratch};
use covenant_tests::postgres::{Postgres, connect};
use covenant_tests::wrong::{EXPIRY, Fault};
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, LocalSet};

/// How long one run may take; it takes seconds.
const RUN_TIMEOUT: Duration = Duration::from_secs(120);

/// How long one branch is held without a decision; longer only for the participant that lets go in time.
const HOLD: Duration = Duration::from_millis(500);

/// Operations of the participant of the tests that vote YES and NO.
const FITTING: [&str; 2] = ["add", "refuse"];

/// How many wrong participants are looked at side by side.
const AT_ONCE: usize = 4;

/// The rules that ask for a force, of which a kill shows only a part.
const FORCED: [&str; 3] = ["P9", "P15", "P19"];

/// The rules that begin with an operator at the participant.
const BY_HAND: [&str; 4] = ["P14", "P18", "P19", "P20"];

async fn conformance(command: &str, hold: Duration, arguments: &[&str]) -> Result<Ran> {
    // What a participant that fails has printed is kept there, and goes with the test.
    let kept = scratch()?;
    let mut covenant = Command::new(binary()?);
    covenant
        .env("TMPDIR", kept.path())
        .args(["conformance", "-o", "jsonl", "--command", command])
        .args(["--hold", &format!("{}ms", hold.as_millis())])
        .args(arguments);
    Ran::within(
        RUN_TIMEOUT,
        &format!("covenant conformance of {command}"),
        &mut covenant,
    )
    .await
}

/// The rules with this verdict, of a report with one rule a line.
fn with_verdict(ran: &Ran, verdict: &str) -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for line in ran.stdout.lines() {
        let rule: Value = serde_json::from_str(line).with_context(|| format!("it printed {line}"))?;
        if rule["verdict"] == verdict {
            found.insert(rule["rule"].as_str().context("a rule has a name")?.to_owned());
        }
    }
    Ok(found)
}

/// A program with the flags of `covenant ledger`, and its books in this place, passes every rule that needs no operator.
async fn passes(ledger: &str, place: &str) -> Result<()> {
    let flags = "--name ledger --listen 127.0.0.1:0 --stop-with-stdin --coordinator {coordinator}";
    let ran = conformance(&format!("exec {ledger} {place} {flags}"), HOLD, &[])
        .await?
        .exits(0)?;
    let untested = with_verdict(&ran, "NOT_TESTED")?;
    ensure!(untested == BY_HAND.map(str::to_owned).into(), "{untested:?}");
    let partly = with_verdict(&ran, "PARTLY")?;
    ensure!(partly == ["P9", "P15"].map(str::to_owned).into(), "{partly:?}");
    Ok(())
}

/// The ledger of the command.
fn ledger() -> Result<String> {
    Ok(format!("{} ledger", binary()?.display()))
}

#[tokio::test]
async fn the_ledger_on_sled_keeps_every_rule() -> Result<()> {
    let scratch = scratch()?;
    passes(&ledger()?, &format!("--data-dir {}", scratch.path().display())).await
}

#[tokio::test]
async fn the_ledger_in_postgresql_keeps_every_rule() -> Result<()> {
    let postgres = Postgres::shared()?;
    let database = postgres.database("conformance").await?;
    passes(&ledger()?, &format!("--postgres '{database}'")).await?;
    let left = "SELECT count(*) FROM pg_prepared_xacts WHERE database = current_database()";
    let left: i64 = connect(&database).await?.query_one(left, &[]).await?.get(0);
    ensure!(left == 0, "{left} branches stay prepared for ever");
    Ok(())
}

/// Runs the participant of the tests, right or wrong, with an operation that is to vote YES and one that is to vote NO.
async fn of_words(fault: Option<Fault>, [yes, no]: [&str; 2], arguments: &[&str]) -> Result<Ran> {
    let scratch = scratch()?;
    let file = |name: &str, content: &str| -> Result<String> {
        let path = scratch.path().join(name);
        std::fs::write(&path, content)?;
        Ok(path.display().to_string())
    };
    let (yes, no) = (file("yes", yes)?, file("no", no)?);
    let (read_only, exclusive) = (file("read-only", "look")?, file("exclusive", "take")?);
    let participant = env!("CARGO_BIN_EXE_wrong-participant");
    let data = scratch.path().join("data");
    let probe = format!("{participant} --data {}", data.display());
    let mut command = format!("exec {probe} --coordinator {{coordinator}}");
    if let Some(value) = fault.and_then(|fault| fault.to_possible_value()) {
        command.push_str(&format!(" --fault {}", value.get_name()));
    }
    let resolve = format!("{probe} --resolve {{xid}} --decision {{decision}}");
    let samples = [
        "--resolve",
        &resolve,
        "--yes",
        &yes,
        "--no",
        &no,
        "--read-only",
        &read_only,
        "--exclusive",
        &exclusive,
        "--probe",
        &probe,
    ];
    let is_late = fault == Some(Fault::LetsGoInTime);
    let hold = if is_late { EXPIRY + HOLD } else { HOLD };
    let ran = conformance(&command, hold, &[&samples, arguments].concat()).await?;
    if fault.is_none() {
        let written = std::fs::read_to_string(data.join("written"))?;
        ensure!(
            !written.contains("Prepared"),
            "branches stay prepared for ever: {written}"
        );
    }
    Ok(ran)
}

#[tokio::test]
async fn a_participant_that_breaks_no_rule_passes() -> Result<()> {
    let report = of_words(None, FITTING, &[]).await?.exits(0)?;
    let untested = with_verdict(&report, "NOT_TESTED")?;
    ensure!(untested.is_empty(), "{untested:?}");
    // It never syncs.
    let partly = with_verdict(&report, "PARTLY")?;
    ensure!(partly == FORCED.map(str::to_owned).into(), "{partly:?}");
    Ok(())
}

#[tokio::test]
async fn an_operation_that_can_be_had_once_does_not_fit() -> Result<()> {
    let ran = of_words(None, ["once", "refuse"], &[]).await?.exits(2)?;
    ensure!(
        ran.stderr.contains("NO(SOLD: as asked) came the second time"),
        "{}",
        ran.stderr
    );
    Ok(())
}

#[tokio::test]
async fn a_participant_that_joins_and_never_votes_is_not_said_to_be_away() -> Result<()> {
    let ran = of_words(None, ["add", "ponder"], &["--patience", "2s"])
        .await?
        .exits(1)?;
    ensure!(ran.stderr.contains("NO_VOTE"), "{}", ran.stderr);
    Ok(())
}

#[tokio::test]
async fn whoever_breaks_a_rule_fails_at_that_rule_alone() -> Result<()> {
    let wrong = LocalSet::new().run_until(break_every_rule()).await?;
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

/// Runs a participant with each fault, and says what came out otherwise than it should.
async fn break_every_rule() -> Result<Vec<String>> {
    let places = Arc::new(Semaphore::new(AT_ONCE));
    let mut runs = JoinSet::new();
    for fault in Fault::value_variants() {
        let places = Arc::clone(&places);
        runs.spawn_local(async move {
            let _place = places.acquire().await?;
            let ran = of_words(Some(*fault), FITTING, &[]).await?;
            anyhow::Ok((*fault, ran))
        });
    }
    let (mut broken, mut wrong) = (BTreeSet::new(), Vec::new());
    while let Some(run) = runs.join_next().await {
        let (fault, ran) = run??;
        let failed = with_verdict(&ran, "FAIL")?;
        if ran.code != Some(1) || failed != [fault.rule().to_owned()].into() {
            wrong.push(format!(
                "{fault:?} breaks {} and fails at {failed:?}",
                fault.rule()
            ));
        }
        broken.insert(fault.rule().to_owned());
    }
    let right = of_words(None, FITTING, &[]).await?.exits(0)?;
    let mut passed = with_verdict(&right, "PASS")?;
    passed.append(&mut with_verdict(&right, "PARTLY")?);
    wrong.extend(
        passed
            .difference(&broken)
            .map(|rule| format!("nobody breaks {rule}")),
    );
    Ok(wrong)
}
