//! Operators decide by hand, with the command alone, against real processes: whatever dies on the way, damage is found when
//! the two sides hear of each other, stands beside the outcome, and stays until it is forgotten.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use covenant_client::{Error, Outcome};
use covenant_fault::CrashPoint;
use covenant_tests::binary::binary;
use covenant_tests::checks;
use covenant_tests::cluster::{LEDGER_B, OPENING, PATIENCE, Plan, QUIET_TIMEOUT};
use covenant_tests::process::{Process, covenant_at, proposed};
use covenant_tests::{Cluster, Ran, Transfer, Who, wait_until};
use serde_json::Value;

const AMOUNT: i64 = 1_000;

/// Runs the command against ledger B's own door.
async fn at_b(cluster: &Cluster, line: &str) -> Result<Ran> {
    covenant_at(&cluster.ledger_b.url(), line).await
}

/// `T`, of which ledger B voted YES and died, and then its coordinator died too, before it decided.
async fn undecided() -> Result<Cluster> {
    let plan = Plan::new()?.with(Who::LedgerB, |launch| launch.crash_at("p.vote.sent:T"));
    let mut cluster = plan.start().await?;
    cluster.ledger_a.process().pause()?;
    let caller = tokio::spawn(sent(&cluster));
    cluster.ledger_b.died_at("p.vote.sent").await?;
    caller.abort();
    cluster.coordinator.kill()?;
    cluster.ledger_a.process().go_on()?;
    Ok(cluster)
}

/// `T` as its caller sends it, with the longest deadline.
fn sent(cluster: &Cluster) -> impl Future<Output = Result<Outcome, Error>> + use<> {
    let slow = Transfer {
        timeout: Duration::from_secs(60),
        ..Transfer::new("T", AMOUNT)
    };
    let client = cluster.client().clone();
    async move { client.execute(&slow.transaction(), slow.timeout).await }
}

async fn heuristics(cluster: &Cluster) -> Result<Vec<Value>> {
    let listed = cluster
        .covenant("heuristic list -o json")
        .await?
        .exits(0)?
        .json()?;
    Ok(listed["heuristics"].as_array().context("a list")?.clone())
}

/// Waits until the coordinator knows what was done at B, and that it is damage.
async fn damage(cluster: &Cluster, what: &str) -> Result<Value> {
    let mut found = Value::Null;
    wait_until("the damage to be found", PATIENCE, async || {
        let known = heuristics(cluster).await?;
        let one = known.first().context("none is known")?;
        ensure!(
            one["participant"] == LEDGER_B && one["what"] == what && one["damage"] == true,
            "{one}"
        );
        found.clone_from(one);
        Ok(())
    })
    .await?;
    let status = cluster.covenant("status -o json").await?.exits(1)?.json()?;
    ensure!(status["needs"][0]["code"] == "HEURISTIC_DAMAGE", "{status}");
    Ok(found)
}

async fn forgotten(cluster: &Cluster) -> Result<()> {
    wait_until(
        "the heuristic to be forgotten on both sides",
        PATIENCE,
        async || {
            let known = heuristics(cluster).await?;
            ensure!(known.is_empty(), "{known:?}");
            let waits = at_b(cluster, "in-doubt -o json").await?.exits(0)?.json()?;
            ensure!(waits["branches"] == serde_json::json!([]), "{waits}");
            Ok(())
        },
    )
    .await
}

async fn bob(cluster: &Cluster) -> Result<i64> {
    let ledger = cluster.ledger(Who::LedgerB).await?;
    let bob = ledger.accounts.iter().find(|account| account.account == "bob");
    Ok(bob.context("bob has an account")?.posted)
}

/// COMMIT was decided and B aborted by hand; at `point` a process dies.
async fn aborted_by_hand(point: Option<CrashPoint>) -> Result<()> {
    let armed = |who: Who| point.filter(|point| point.name().starts_with("c.") == (who == Who::Coordinator));
    let mut cluster = Cluster::with_ledger_b_in_doubt(AMOUNT).await?;
    cluster.coordinator.kill()?;
    let mut launch = cluster.ledger_b.launch().plain();
    if let Some(point) = armed(Who::LedgerB) {
        launch = launch.crash_at(format!("{point}:T"));
    }
    cluster.ledger_b.respawn_as(&launch)?;
    cluster.ledger_b.wait_ready().await?;
    let waits = at_b(&cluster, "in-doubt -o json").await?.exits(0)?.json()?;
    ensure!(waits["branches"][0]["state"] == "PREPARED", "{waits}");
    let held = &waits["branches"][0]["holds"][0];
    ensure!(held["account"] == "bob" && held["amount"] == AMOUNT, "{waits}");
    // Nobody is there to ask, so it must be said.
    at_b(&cluster, "branch resolve T --abort --reason lost")
        .await?
        .exits(2)?;
    let resolve = "branch resolve T --abort --reason lost --yes -o json";
    if point == Some(CrashPoint::PHeuristicForced) {
        at_b(&cluster, resolve).await?.exits(7)?;
        cluster.ledger_b.died_at("p.heuristic.forced").await?;
        cluster.ledger_b.restart().await?;
    } else {
        let resolved = at_b(&cluster, resolve).await?.exits(0)?.json()?;
        ensure!(
            resolved["decision"] == "ABORT" && resolved["done"] == true,
            "{resolved}"
        );
    }
    let waits = at_b(&cluster, "in-doubt -o json").await?.exits(0)?.json()?;
    ensure!(waits["branches"][0]["state"] == "HEURISTIC_ABORT", "{waits}");
    ensure!(bob(&cluster).await? == 0, "it was aborted");

    let mut launch = cluster.coordinator.launch().plain();
    if let Some(point) = armed(Who::Coordinator) {
        launch = launch.crash_at(format!("{point}:T"));
    }
    cluster.coordinator.respawn_as(&launch)?;
    if point == Some(CrashPoint::CHeuristicForced) {
        cluster.coordinator.died_at("c.heuristic.forced").await?;
        cluster.coordinator.restart().await?;
    }
    damage(&cluster, "ABORT").await?;
    let outcome = cluster.covenant("tx get T -o json").await?.exits(0)?.json()?;
    ensure!(
        outcome["outcome"] == "COMMITTED" && outcome["heuristic"] == "ABORT",
        "{outcome}"
    );

    let forget = "heuristic forget T --participant ledger-b --reason corrected --yes";
    let ran = cluster.covenant(forget).await?;
    if point == Some(CrashPoint::CForgetForced) {
        ran.exits(7)?;
        cluster.coordinator.died_at("c.forget.forced").await?;
        cluster.coordinator.restart().await?;
    } else {
        ran.exits(0)?;
    }
    if point == Some(CrashPoint::PForgottenForced) {
        cluster.ledger_b.died_at("p.forgotten.forced").await?;
        cluster.ledger_b.restart().await?;
    }
    forgotten(&cluster).await?;
    cluster.quiet(QUIET_TIMEOUT).await?;
    cluster.covenant("status").await?.exits(0)?;
    let outcome = cluster.covenant("tx get T -o json").await?.exits(0)?.json()?;
    ensure!(
        outcome["outcome"] == "COMMITTED" && outcome["heuristic"] == "ABORT",
        "{outcome}"
    );
    Ok(())
}

#[tokio::test]
async fn an_abort_by_hand_against_commit_is_damage_until_it_is_forgotten() -> Result<()> {
    aborted_by_hand(None).await
}

#[tokio::test]
async fn every_crash_point_of_a_decision_by_hand_is_survived() -> Result<()> {
    let survived = async |point: CrashPoint| {
        let ended = aborted_by_hand(Some(point)).await;
        ended.with_context(|| point.to_string())
    };
    // They wait for silence most of the time, so they wait together.
    tokio::try_join!(
        survived(CrashPoint::PHeuristicForced),
        survived(CrashPoint::CHeuristicForced),
        survived(CrashPoint::CForgetForced),
        survived(CrashPoint::PForgottenForced),
    )?;
    Ok(())
}

#[tokio::test]
async fn a_commit_by_hand_against_abort_is_damage_although_no_record_of_the_abort_is_left() -> Result<()> {
    let mut cluster = undecided().await?;
    cluster.ledger_b.restart().await?;
    let resolve = "branch resolve T --commit --reason lost --yes";
    at_b(&cluster, resolve).await?.exits(0)?;
    ensure!(bob(&cluster).await? == AMOUNT, "it was committed");
    at_b(&cluster, resolve).await?.exits(6)?;
    cluster.coordinator.restart().await?;
    let found = damage(&cluster, "COMMIT").await?;
    // The coordinator knows the attempt only by its number.
    ensure!(found["transaction_id"].is_null(), "{found}");
    let xid = found["xid"].as_str().context("it has an xid")?;
    let by_name = "heuristic forget T --participant ledger-b --reason corrected --yes -o json";
    let refused = cluster.covenant(by_name).await?.exits(3)?.json()?;
    let next = refused["error"]["next"].as_str().context("a command")?;
    ensure!(proposed(next).await?.exits(0)?.stdout.contains(xid), "{next}");
    let forget = format!("heuristic forget {xid} --participant ledger-b --reason corrected --yes");
    cluster.covenant(&forget).await?.exits(0)?;
    forgotten(&cluster).await?;
    cluster.covenant("status").await?.exits(0)?;
    Ok(())
}

/// Names the one difference and runs what is proposed for it; then there is none.
async fn settle(cluster: &Cluster, kind: &str) -> Result<()> {
    let found = cluster.reconcile().await?.exits(1)?.json()?;
    let differences = found["differences"].as_array().context("a list")?;
    ensure!(differences.len() == 1, "{found}");
    let one = &differences[0];
    ensure!(
        one["kind"] == kind && one["transaction_id"] == "T" && one["participant"] == LEDGER_B,
        "{one}"
    );
    let next: Vec<&str> = one["next"]
        .as_array()
        .context("commands")?
        .iter()
        .filter_map(Value::as_str)
        .collect();
    let [correct, forget] = next[..] else {
        anyhow::bail!("{one}")
    };
    proposed(correct).await?.exits(0)?;
    // The same again is the same correction.
    proposed(correct).await?.exits(0)?;
    cluster.reconcile().await?.exits(0)?;
    proposed(&format!("{forget} --yes")).await?.exits(0)?;
    forgotten(cluster).await?;
    cluster.reconcile().await?.exits(0)?;
    Ok(())
}

#[tokio::test]
async fn reconcile_names_what_was_aborted_by_hand_and_the_commands_that_settle_it() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(AMOUNT).await?;
    cluster.coordinator.kill()?;
    let launch = cluster.ledger_b.launch().plain();
    cluster.ledger_b.respawn_as(&launch)?;
    cluster.ledger_b.wait_ready().await?;
    at_b(&cluster, "branch resolve T --abort --reason lost --yes")
        .await?
        .exits(0)?;
    cluster.coordinator.restart().await?;
    cluster.commits(&Transfer::new("U", 1)).await?;
    damage(&cluster, "ABORT").await?;
    settle(&cluster, "EFFECT_MISSING").await?;
    ensure!(bob(&cluster).await? == AMOUNT + 1, "bob has what was missing");
    cluster.check(&[]).await?;
    Ok(())
}

#[tokio::test]
async fn reconcile_names_what_was_committed_by_hand_and_nobody_decided() -> Result<()> {
    let mut cluster = undecided().await?;
    cluster.ledger_b.restart().await?;
    at_b(&cluster, "branch resolve T --commit --reason lost --yes")
        .await?
        .exits(0)?;
    cluster.coordinator.restart().await?;
    cluster.commits(&Transfer::new("U", 1)).await?;
    damage(&cluster, "COMMIT").await?;
    // While he has spent it, it cannot be taken back, and that try has used its id up.
    let move_it = format!("transfer --amount {AMOUNT} --currency THB");
    let spend = format!("{move_it} --from ledger-b/bob --to ledger-a/alice --id SPENT");
    cluster.covenant(&spend).await?.exits(0)?;
    let found = cluster.reconcile().await?.exits(1)?.json()?;
    let first = found["differences"][0]["next"][0].as_str().context("a command")?;
    proposed(first).await?.exits(1)?;
    let back = format!("{move_it} --from ledger-a/alice --to ledger-b/bob --id BACK");
    cluster.covenant(&back).await?.exits(0)?;
    settle(&cluster, "EFFECT_NOT_DECIDED").await?;
    ensure!(bob(&cluster).await? == 1, "bob has no more than he should");
    // The log knows nothing of that attempt; the money is there nevertheless.
    let world = cluster.quiet(QUIET_TIMEOUT).await?;
    checks::s14_conservation(&world, OPENING.into())?;
    Ok(())
}

/// What needs a person at ledger B.
async fn needs_at_b(cluster: &Cluster) -> Result<Vec<Value>> {
    let status = cluster.covenant("status -o json").await?.json()?;
    let needs = status["needs"].as_array().context("a list")?;
    let at_b = needs.iter().filter(|need| need["participant"] == LEDGER_B);
    Ok(at_b.map(|need| need["code"].clone()).collect())
}

#[tokio::test]
async fn what_a_lost_log_left_in_doubt_is_shown_by_its_successor_and_ends_by_commands() -> Result<()> {
    let mut cluster = undecided().await?;
    cluster.ledger_b.restart().await?;
    std::fs::remove_dir_all(cluster.coordinator.launch().data_dir())?;
    let forget = "branch forget T --reason lost --yes -o json";
    let refused = async |cluster: &Cluster, code: &str| {
        let told = at_b(cluster, forget).await?.exits(6)?.json()?;
        ensure!(told["error"]["code"] == code, "{told}");
        Ok(())
    };
    refused(&cluster, "NOT_BY_HAND").await?;
    cluster.coordinator.restart().await?;
    let is_shown = async || {
        let needs = needs_at_b(&cluster).await?;
        ensure!(needs == ["UNDECIDABLE"], "{needs:?}");
        Ok(())
    };
    wait_until("it to be shown", PATIENCE, is_shown).await?;
    at_b(&cluster, "branch resolve T --abort --reason lost --yes")
        .await?
        .exits(0)?;
    cluster.coordinator.kill()?;
    wait_until("ledger B to be away", PATIENCE, async || {
        refused(&cluster, "COORDINATOR_AWAY").await
    })
    .await?;
    cluster.coordinator.restart().await?;
    cluster.wait_joined().await?;
    let is_shown = async || {
        let needs = needs_at_b(&cluster).await?;
        ensure!(needs == ["UNDECIDABLE"], "{needs:?}");
        Ok(())
    };
    wait_until("its report to be shown", PATIENCE, is_shown).await?;
    at_b(&cluster, forget).await?.exits(0)?;
    let orders = at_b(&cluster, "audit list -o json").await?.exits(0)?;
    ensure!(orders.stdout.contains("ForgetBranch"), "{}", orders.stdout);
    let waits = at_b(&cluster, "in-doubt -o json").await?.exits(0)?.json()?;
    ensure!(waits["branches"] == serde_json::json!([]), "{waits}");
    wait_until("nobody to be needed", 2 * PATIENCE, async || {
        let needs = needs_at_b(&cluster).await?;
        ensure!(needs.is_empty(), "{needs:?}");
        Ok(())
    })
    .await?;
    cluster.ledger_b.kill()?;
    cluster.ledger_b.restart().await?;
    let waits = at_b(&cluster, "in-doubt -o json").await?.exits(0)?.json()?;
    ensure!(waits["branches"] == serde_json::json!([]), "{waits}");
    Ok(())
}

#[tokio::test]
async fn nothing_is_decided_by_hand_while_the_coordinator_answers() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.ledger_a.process().pause()?;
    let caller = tokio::spawn(sent(&cluster));
    wait_until("ledger B to be prepared", PATIENCE, async || {
        let waits = at_b(&cluster, "in-doubt -o json").await?.exits(0)?.json()?;
        ensure!(waits["branches"][0]["state"] == "PREPARED", "{waits}");
        Ok(())
    })
    .await?;
    let refused = at_b(&cluster, "branch resolve T --commit --reason hasty --yes -o json")
        .await?
        .exits(6)?;
    ensure!(
        refused.json()?["error"]["code"] == "COORDINATOR_SAYS_PENDING",
        "{}",
        refused.stdout
    );
    // What may be done instead, and first what it would bring.
    let would = cluster
        .covenant("tx abort T --reason hasty --dry-run -o json")
        .await?
        .exits(0)?
        .json()?;
    ensure!(
        would["consequences"].as_array().map(Vec::len) == Some(2),
        "{would}"
    );
    cluster
        .covenant("tx abort T --reason hasty --yes --etag 0000000000000000")
        .await?
        .exits(6)?;
    cluster
        .covenant("tx abort T --reason hasty --yes")
        .await?
        .exits(0)?;
    let told = caller.await??;
    ensure!(told.word() == "ABORTED", "{told:?}");
    cluster.ledger_a.process().go_on()?;
    let waits = at_b(&cluster, "in-doubt -o json").await?.exits(0)?.json()?;
    ensure!(waits["branches"] == serde_json::json!([]), "{waits}");
    cluster.check(&[]).await?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn who_interrupts_a_decision_by_hand_hears_that_it_may_have_been_done() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(AMOUNT).await?;
    // It is up and says nothing, so the participant waits for it.
    cluster.coordinator.process().pause()?;
    cluster.ledger_b.respawn()?;
    cluster.ledger_b.wait_ready().await?;
    let line = "branch resolve T --abort --reason lost --yes --participant-endpoint";
    let mut command = Command::new(binary()?);
    command.args(line.split(' ')).arg(cluster.ledger_b.url());
    let mut resolve = Process::spawn("a decision by hand", &mut command)?;
    wait_until("it to say what it waits for", PATIENCE, async || {
        let said = resolve.stderr().join("\n");
        ensure!(said.contains("asks the coordinator first"), "{said}");
        Ok(())
    })
    .await?;
    resolve.interrupt()?;
    let status = resolve.exited(PATIENCE).await?;
    let said = resolve.stderr().join("\n");
    ensure!(status.code() == Some(7), "{status}: {said}");
    let next = said.lines().find_map(|line| line.strip_prefix("next: "));
    proposed(next.with_context(|| said.clone())?).await?.exits(0)?;
    cluster.coordinator.process().go_on()
}
