//! An operator resolves a branch by hand. Whatever crashes on the way, a wrong decision is found when both sides
//! meet again, is shown beside the outcome, and stays until it is forgotten.

use covenant_client::Transaction;
use covenant_fault::CrashPoint;
use covenant_tests::checks;
use covenant_tests::prelude::*;

const AMOUNT: i64 = 1_000;

const ABORT_T: &str = "branch resolve T --abort --reason lost --actor anne --yes";
const COMMIT_T: &str = "branch resolve T --commit --reason lost --yes";
const FORGET_T: &str = "heuristic forget T --participant ledger-b --reason corrected --yes";

/// Ledger B's list of branches in doubt has these values.
async fn at_b(cluster: &Cluster, expected: &str) -> Result<()> {
    cluster.ledger_b.json(0, "in-doubt").await?.has(expected)
}

/// `T`, of which ledger B voted YES and died, and then its coordinator died too, before it decided.
async fn undecided() -> Result<Cluster> {
    let mut cluster = Cluster::crashing(Who::LedgerB, "p.vote.sent:T").await?;
    cluster.ledger_a.process().pause()?;
    let caller = cluster.send(slow());
    cluster.ledger_b.died_at("p.vote.sent").await?;
    caller.abort();
    cluster.coordinator.kill()?;
    cluster.ledger_a.process().go_on()?;
    Ok(cluster)
}

/// `T` with the longest deadline.
fn slow() -> Transaction {
    let transfer = Transfer::new("T", AMOUNT);
    transfer.within(Duration::from_secs(60)).transaction()
}

/// Waits until the coordinator knows what was done at B, and that it is damage.
async fn damage(cluster: &Cluster, what: &str) -> Result<Value> {
    let known = cluster.shows(0, "heuristic list", "heuristics.0.damage=true");
    let found = known.await?["heuristics"][0].take();
    found.has(&format!("participant=ledger-b what={what}"))?;
    let status = cluster.json(1, "status").await?;
    status.has("needs.0.code=HEURISTIC_DAMAGE")?;
    Ok(found)
}

async fn forgotten(cluster: &Cluster) -> Result<()> {
    cluster.shows(0, "heuristic list", "heuristics=[]").await?;
    eventually(async || at_b(cluster, "branches=[]").await).await
}

/// COMMIT was decided and B aborted by hand; at `point` a process dies.
async fn aborted_by_hand(point: Option<CrashPoint>) -> Result<()> {
    let point = point.map_or("", |point| point.name());
    let respawn = |server: &mut Server, side: &str| {
        let mut launch = server.launch().plain();
        if point.starts_with(side) {
            launch = launch.crash_at(format!("{point}:T"));
        }
        server.respawn_as(&launch)
    };
    let revive = async |server: &mut Server, at: &str| {
        if point == at {
            server.died_at(at).await?;
            server.restart().await?;
        }
        anyhow::Ok(())
    };
    let mut cluster = Cluster::with_ledger_b_in_doubt(AMOUNT).await?;
    cluster.coordinator.kill()?;
    respawn(&mut cluster.ledger_b, "p.")?;
    cluster.ledger_b.wait_ready().await?;
    let held = "branches.0.state=PREPARED branches.0.holds.0.account=bob branches.0.holds.0.amount=1000";
    at_b(&cluster, held).await?;
    // Without a terminal it cannot ask for confirmation.
    cluster.ledger_b.exits(2, &ABORT_T.replace("--yes", "")).await?;
    if point == "p.heuristic.forced" {
        cluster.ledger_b.exits(7, ABORT_T).await?;
        revive(&mut cluster.ledger_b, point).await?;
    } else {
        let resolved = cluster.ledger_b.json(0, ABORT_T).await?;
        resolved.has("decision=ABORT done=true")?;
        let audit = cluster.ledger_b.json(0, "audit list").await?;
        audit["entries"][0]
            .has("order=Resolve transaction_id=T after=HEURISTIC_ABORT actor=anne reason=lost")?;
        cluster.ledger_b.exits(0, "audit verify").await?;
    }
    at_b(&cluster, "branches.0.state=HEURISTIC_ABORT").await?;
    assert_eq!(cluster.bob().await?, 0);

    respawn(&mut cluster.coordinator, "c.")?;
    revive(&mut cluster.coordinator, "c.heuristic.forced").await?;
    damage(&cluster, "ABORT").await?;
    let damaged = "outcome=COMMITTED heuristic=ABORT";
    cluster.json(0, "tx get T").await?.has(damaged)?;

    let code = if point == "c.forget.forced" { 7 } else { 0 };
    cluster.exits(code, FORGET_T).await?;
    revive(&mut cluster.coordinator, "c.forget.forced").await?;
    revive(&mut cluster.ledger_b, "p.forgotten.forced").await?;
    forgotten(&cluster).await?;
    cluster.quiet(QUIET_TIMEOUT).await?;
    cluster.exits(0, "status").await?;
    cluster.json(0, "tx get T").await?.has(damaged)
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
    cluster.ledger_b.exits(0, COMMIT_T).await?;
    ensure!(cluster.bob().await? == AMOUNT, "it was committed");
    cluster.ledger_b.exits(6, COMMIT_T).await?;
    cluster.coordinator.restart().await?;
    let found = damage(&cluster, "COMMIT").await?;
    // The coordinator knows the attempt only by its number.
    found.has("transaction_id=null")?;
    let xid = found["xid"].as_str().context("it has an xid")?;
    let refused = cluster.json(3, FORGET_T).await?;
    shell(refused.text("error.next")?)
        .exits(0)
        .await?
        .prints(&[xid])?;
    let forget = format!("heuristic forget {xid} --participant ledger-b --reason corrected --yes");
    cluster.exits(0, &forget).await?;
    forgotten(&cluster).await?;
    cluster.exits(0, "status").await?;
    Ok(())
}

/// Names the one difference and runs what is proposed for it; then there is none.
async fn settle(cluster: &Cluster, kind: &str) -> Result<()> {
    let found = cluster.reconcile().await?.exits(1)?.json()?;
    assert_eq!(found.column("differences", "kind")?, [kind]);
    let one = &found["differences"][0];
    one.has("transaction_id=T participant=ledger-b")?;
    let [correct, forget] = one.column("next", "")?[..] else {
        bail!("{one}")
    };
    shell(correct).await?.exits(0)?;
    // The same again is the same correction.
    shell(correct).await?.exits(0)?;
    cluster.reconcile().await?.exits(0)?;
    shell(format!("{forget} --yes")).await?.exits(0)?;
    forgotten(cluster).await?;
    cluster.reconcile().await?.exits(0)?;
    Ok(())
}

#[tokio::test]
async fn reconcile_names_what_was_aborted_by_hand_and_the_commands_that_settle_it() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(AMOUNT).await?;
    cluster.coordinator.kill()?;
    cluster.ledger_b.restart().await?;
    cluster.ledger_b.exits(0, ABORT_T).await?;
    cluster.coordinator.restart().await?;
    cluster.commits(&Transfer::new("U", 1)).await?;
    damage(&cluster, "ABORT").await?;
    settle(&cluster, "EFFECT_MISSING").await?;
    ensure!(cluster.bob().await? == AMOUNT + 1, "bob has what was missing");
    cluster.check(&[]).await?;
    Ok(())
}

#[tokio::test]
async fn reconcile_names_what_was_committed_by_hand_and_nobody_decided() -> Result<()> {
    let mut cluster = undecided().await?;
    cluster.ledger_b.restart().await?;
    cluster.ledger_b.exits(0, COMMIT_T).await?;
    cluster.coordinator.restart().await?;
    cluster.commits(&Transfer::new("U", 1)).await?;
    damage(&cluster, "COMMIT").await?;
    // While he has spent it, it cannot be taken back, and that try has used its id up.
    let move_it = format!("transfer --amount {AMOUNT} --currency THB");
    let spend = format!("{move_it} --from ledger-b/bob --to ledger-a/alice --id SPENT");
    cluster.exits(0, &spend).await?;
    let found = cluster.reconcile().await?.exits(1)?.json()?;
    let first = found["differences"][0]["next"][0].as_str().context("a command")?;
    shell(first).await?.exits(1)?;
    let back = format!("{move_it} --from ledger-a/alice --to ledger-b/bob --id BACK");
    cluster.exits(0, &back).await?;
    settle(&cluster, "EFFECT_NOT_DECIDED").await?;
    ensure!(cluster.bob().await? == 1, "bob has no more than he should");
    // The log knows nothing of that attempt; the money is there nevertheless.
    let world = cluster.quiet(QUIET_TIMEOUT).await?;
    checks::s14_conservation(&world, OPENING.into())?;
    Ok(())
}

/// Waits until `status` lists exactly these codes for ledger B.
async fn needs_at_b(cluster: &Cluster, codes: &[&str]) -> Result<()> {
    wait_until("the needs", 2 * WAIT_LIMIT, async || {
        let status = cluster.covenant("status -o json").await?.json()?;
        let needs = status.list("needs")?.iter();
        let at_b = needs.filter(|need| need["participant"] == LEDGER_B);
        ensure!(at_b.map(|need| &need["code"]).eq(codes), "{status}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn what_a_lost_log_left_in_doubt_is_shown_by_its_successor_and_ends_by_commands() -> Result<()> {
    let mut cluster = undecided().await?;
    cluster.ledger_b.restart().await?;
    std::fs::remove_dir_all(cluster.coordinator.launch().data_dir())?;
    let forget = "branch forget T --reason lost --yes -o json";
    let refused = async |cluster: &Cluster, code: &str| {
        let told = cluster.ledger_b.exits(6, forget).await?.json()?;
        ensure!(told["error"]["code"] == code, "{told}");
        Ok(())
    };
    refused(&cluster, "NOT_BY_HAND").await?;
    cluster.coordinator.restart().await?;
    needs_at_b(&cluster, &["UNDECIDABLE"]).await?;
    cluster.ledger_b.exits(0, ABORT_T).await?;
    cluster
        .shows(0, "in-doubt --participant ledger-b", "branches=[]")
        .await?;
    cluster.coordinator.kill()?;
    eventually(async || refused(&cluster, "COORDINATOR_AWAY").await).await?;
    cluster.coordinator.restart().await?;
    cluster.wait_joined().await?;
    needs_at_b(&cluster, &["UNDECIDABLE"]).await?;
    cluster.ledger_b.exits(0, forget).await?;
    let orders = cluster.ledger_b.exits(0, "audit list -o json").await?;
    orders.prints(&["ForgetBranch"])?;
    at_b(&cluster, "branches=[]").await?;
    needs_at_b(&cluster, &[]).await?;
    cluster.ledger_b.kill_and_restart().await?;
    at_b(&cluster, "branches=[]").await?;
    Ok(())
}

#[tokio::test]
async fn nothing_is_decided_by_hand_while_the_coordinator_answers() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.ledger_a.process().pause()?;
    let caller = cluster.send(slow());
    eventually(async || at_b(&cluster, "branches.0.state=PREPARED").await).await?;
    let refused = cluster.ledger_b.json(6, COMMIT_T).await?;
    refused.has("error.code=COORDINATOR_SAYS_PENDING")?;
    // The operator may abort it at the coordinator instead.
    let abort = |flags| cluster.covenant("tx abort T --reason hasty").words(flags);
    assert_eq!(abort("--dry-run").json(0).await?.list("consequences")?.len(), 2);
    abort("--yes --etag 0000000000000000").exits(6).await?;
    abort("--yes").exits(0).await?;
    caller.await??.is("ABORTED")?;
    cluster.ledger_a.process().go_on()?;
    eventually(async || at_b(&cluster, "branches=[]").await).await?;
    cluster.ends_with(0).await
}

#[tokio::test]
async fn who_interrupts_a_decision_by_hand_hears_that_it_may_have_been_done() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(AMOUNT).await?;
    // It is up and says nothing, so the participant waits for it.
    cluster.coordinator.process().pause()?;
    cluster.ledger_b.restart().await?;
    let mut resolve = cluster.ledger_b.covenant(ABORT_T).spawn()?;
    resolve.says(&["asks the coordinator first"]).await?;
    resolve.interrupt()?;
    let ran = resolve.finished(WAIT_LIMIT).await?.exits(7)?;
    shell(ran.next()?).exits(0).await?;
    cluster.coordinator.process().go_on()
}
