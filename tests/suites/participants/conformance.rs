//! `covenant conformance`: the participants of this repository keep the rules of protocol.md, and one that breaks a rule on
//! purpose fails at that rule and at no other.
//!
//! What a power cut does to a participant is shown elsewhere: here it is killed.

use std::collections::BTreeSet;

use clap::ValueEnum;
use covenant_tests::postgres::{Postgres, connect};
use covenant_tests::prelude::*;
use covenant_tests::wrong::{EXPIRY, Fault};

/// How long one branch is held without a decision; longer only for the participant that lets go in time.
const HOLD: Duration = Duration::from_millis(500);

/// Operations of the participant of the tests that vote YES and NO.
const FITTING: [&str; 2] = ["add", "refuse"];

/// The rules that ask for a force, of which a kill shows only a part.
const FORCED: [&str; 3] = ["P9", "P15", "P19"];

/// The rules that begin with an operator at the participant.
const BY_HAND: [&str; 4] = ["P14", "P18", "P19", "P20"];

async fn conformance(command: &str, hold: Duration, arguments: &[&str]) -> Result<Ran> {
    // What a participant that fails has printed is kept there, and goes with the test.
    let kept = scratch()?;
    let line = format!("conformance -o jsonl --hold {}ms --command", hold.as_millis());
    let suite = covenant(line).arg(command).args(arguments);
    suite.env("TMPDIR", kept.path()).await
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

/// `covenant ledger`, with its books in this place, passes every rule that needs no operator.
async fn passes(place: &str) -> Result<()> {
    let flags = "--name ledger --listen 127.0.0.1:0 --stop-with-stdin --coordinator {coordinator}";
    let command = format!("exec {} ledger {place} {flags}", binary()?.display());
    let ran = conformance(&command, HOLD, &[]).await?.exits(0)?;
    let untested = with_verdict(&ran, "NOT_TESTED")?;
    ensure!(untested == BY_HAND.map(str::to_owned).into(), "{untested:?}");
    let partly = with_verdict(&ran, "PARTLY")?;
    ensure!(partly == ["P9", "P15"].map(str::to_owned).into(), "{partly:?}");
    Ok(())
}

#[tokio::test]
async fn the_ledger_on_sled_keeps_every_rule() -> Result<()> {
    let scratch = scratch()?;
    passes(&format!("--data-dir {}", scratch.path().display())).await
}

#[tokio::test]
async fn the_ledger_in_postgresql_keeps_every_rule() -> Result<()> {
    let postgres = Postgres::shared()?;
    let database = postgres.database("conformance").await?;
    passes(&format!("--postgres '{database}'")).await?;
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
        Ok(format!("--{name}={}", path.display()))
    };
    let (yes, no) = (file("yes", yes)?, file("no", no)?);
    let (read_only, exclusive) = (file("read-only", "look")?, file("exclusive", "take")?);
    let participant = env!("CARGO_BIN_EXE_wrong-participant");
    let data = scratch.path();
    let start = format!("{participant} --data {data:?}");
    let probe = format!("cat {data:?}/seen");
    let mut command = format!("exec {start} --coordinator {{coordinator}}");
    if let Some(value) = fault.and_then(|fault| fault.to_possible_value()) {
        command.push_str(&format!(" --fault {}", value.get_name()));
    }
    let resolve = format!("--resolve={start} --resolve '{{xid}} {{decision}}'");
    let samples = [&resolve, &yes, &no, &read_only, &exclusive, "--probe", &probe];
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
    for rule in with_verdict(&report, "PASS")?.union(&partly) {
        let is_broken = Fault::value_variants().iter().any(|fault| fault.rule() == rule);
        ensure!(is_broken, "no fault breaks {rule}");
    }
    Ok(())
}

#[tokio::test]
async fn an_operation_that_can_be_had_once_does_not_fit() -> Result<()> {
    let ran = of_words(None, ["once", "refuse"], &[]).await?.exits(2)?;
    ran.says(&["got NO(SOLD: as asked) the second time"])
}

#[tokio::test]
async fn a_participant_that_joins_and_never_votes_is_not_said_to_be_away() -> Result<()> {
    let ran = of_words(None, ["add", "ponder"], &["--patience", "2s"])
        .await?
        .exits(1)?;
    ran.says(&["NO_VOTE"])
}

#[tokio::test]
async fn the_check_listens_off_loopback_only_with_insecure() -> Result<()> {
    // The address is reserved for documentation, so nothing is opened.
    let check = || covenant("conformance --command true --listen 192.0.2.77:0");
    check().exits(2).await?.says(&["TLS_REQUIRED", "--insecure"])?;
    check().arg("--insecure").exits(2).await?.says(&["cannot listen"])
}

#[cfg(feature = "long")]
mod long {
    use futures_util::{StreamExt, stream};

    use super::*;

    /// These let a branch go after some time, so a slow machine can make them break further rules.
    const TIMED: [Fault; 2] = [Fault::GivesUp, Fault::LetsGoInTime];

    /// How many wrong participants are looked at side by side.
    const AT_ONCE: usize = 4;

    async fn failed_rules(fault: Fault) -> Result<Vec<String>> {
        let ran = of_words(Some(fault), FITTING, &[]).await?.exits(1)?;
        Ok(Vec::from_iter(with_verdict(&ran, "FAIL")?))
    }

    #[tokio::test]
    async fn whoever_breaks_a_rule_fails_at_that_rule_alone() -> Result<()> {
        let runs = Fault::value_variants()
            .iter()
            .map(async |&fault| (fault, failed_rules(fault).await));
        let mut runs = stream::iter(runs).buffer_unordered(AT_ONCE);
        while let Some((fault, failed)) = runs.next().await {
            let mut failed = failed?;
            failed.retain(|rule| rule == fault.rule() || !TIMED.contains(&fault));
            assert_eq!(failed, [fault.rule()], "{fault:?}");
        }
        Ok(())
    }

    #[tokio::test]
    async fn whoever_lets_go_after_some_time_fails_at_that_rule_alone() -> Result<()> {
        for fault in TIMED {
            assert_eq!(failed_rules(fault).await?, [fault.rule()], "{fault:?}");
        }
        Ok(())
    }
}
