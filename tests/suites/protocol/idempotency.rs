//! The callers' boundary (section 7), end to end: the same id again, callers that vanish or wait too short, a stop during
//! load, and fences.
//!
//! It cannot show what becomes of an id after its outcome expired: that takes a week, or the machine's own tests.

use covenant_tests::checks::Told;
use covenant_tests::load::Load;
use covenant_tests::offline;
use covenant_tests::prelude::*;

fn transfer_line(id: &str, amount: i64) -> String {
    format!("{TRANSFER} --amount {amount} --id {id}")
}

#[tokio::test]
async fn the_same_id_again_has_the_same_answer_and_no_second_effect() -> Result<()> {
    let cluster = Cluster::start().await?;
    let line = transfer_line("T100", 100_000);
    let first = cluster.json(0, &line).await?;
    first.has("transaction_id=T100 outcome=COMMITTED reason=null heuristic=NONE")?;
    assert_eq!(first.column("branches", "participant")?, [LEDGER_A, LEDGER_B]);
    for wait in ["decided", "completed"] {
        let again = cluster.json(0, &format!("{line} --wait {wait}")).await?;
        again.has(&format!("outcome=COMMITTED xid={}", first["xid"]))?;
    }
    let got = cluster.json(0, "tx get T100").await?;
    got.has("outcome=COMMITTED branches.1.state=COMMITTED")?;
    cluster.ends_with(100_000).await
}

#[tokio::test]
async fn the_same_id_with_other_content_is_refused_and_changes_nothing() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.exits(0, &transfer_line("T100", 100_000)).await?;
    for is_after_a_crash in [false, true] {
        if is_after_a_crash {
            cluster.coordinator.kill_and_restart().await?;
            cluster.wait_joined().await?;
        }
        let refused = cluster.exits(1, &transfer_line("T100 -o json", 5)).await?;
        let error = &refused.json()?["error"];
        error.has("code=OTHER_CONTENT exit_code=1")?;
        refused.says(&["use a new id"])?;
        let next = format!("covenant tx get --endpoint {} T100", cluster.coordinator.url());
        assert_eq!(error["next"], next);
        shell(next).exits(0).await?.prints(&["COMMITTED"])?;
    }
    cluster.ends_with(100_000).await
}

#[tokio::test]
async fn a_caller_that_vanishes_changes_nothing() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    // Ledger B is away, so the call is under way for certain when its caller goes.
    cluster.ledger_b.kill()?;
    let caller = cluster.send(Transfer::new("T", 100_000).transaction());
    eventually(async || cluster.outcome("T").await?.is("IN_PROGRESS")).await?;
    caller.abort();
    ensure!(caller.await.is_err_and(|error| error.is_cancelled()));
    cluster.ledger_b.restart().await?;
    cluster.quiet(WAIT_LIMIT).await?;
    cluster.outcome("T").await?.is("COMMITTED")?;
    cluster.ends_with(100_000).await
}

#[tokio::test]
async fn callers_whose_deadline_is_1_ms_learn_the_one_truth_later() -> Result<()> {
    let cluster = Cluster::start().await?;
    let mut callers = Vec::new();
    for n in 0..20 {
        let transfer = Transfer::new(format!("T{n}"), 10);
        let sent = transfer.transaction();
        let outcome = cluster.client().execute(&sent, Duration::from_millis(1)).await;
        callers.push(transfer.caller(outcome.as_ref().map_or(Told::Nothing, Told::from)));
    }
    // Calls share one stream, so the earlier ones have arrived when this one is answered.
    callers.push(cluster.commits(&Transfer::new("last", 10)).await?);
    cluster.check(&callers).await?;
    let mut committed = 0;
    for caller in &callers {
        committed += i64::from(cluster.outcome(&caller.id).await?.word() == "COMMITTED");
    }
    cluster.ends_with(10 * committed).await
}

#[tokio::test]
async fn a_stop_during_load_exits_0_within_the_drain_with_everything_decided_finished() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let load = Load::start(&cluster, 16, Duration::from_millis(500), Duration::ZERO);
    load.reach(50).await?;
    cluster.coordinator.stop_cleanly().await?;
    let callers = load.end().await;
    let log = offline::coordinator(cluster.coordinator.launch().data_dir())?;
    let unfinished = log.values().filter(|fate| fate.committed != fate.ended).count();
    assert_eq!(unfinished, 0, "decided and not finished");
    cluster.coordinator.restart().await?;
    cluster.wait_joined().await?;
    cluster.check(&callers).await?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn a_stop_of_a_ledger_during_load_exits_0_and_loses_nothing() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let load = Load::start(&cluster, 16, Duration::from_millis(500), Duration::ZERO);
    load.reach(50).await?;
    cluster.server(Who::LedgerA).stop_cleanly().await?;
    let callers = load.end().await;
    cluster.ledger_a.restart().await?;
    cluster.quiet(WAIT_LIMIT).await.context("after the restart")?;
    cluster.check(&callers).await?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn an_abort_with_created_fences_an_id_that_never_ran() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let without = cluster.json(3, "tx abort F").await?;
    without.has("outcome=NOT_FOUND")?;
    let ahead = cluster
        .exits(2, "tx abort F --created 2100-01-01T00:00:00.000Z")
        .await?;
    ahead.says(&["CREATED_AHEAD", "60000"])?;
    let created = format!("--created {:.3}", jiff::Timestamp::now());
    let fenced = cluster.json(0, &format!("tx abort F {created}")).await?;
    fenced.has("outcome=ABORTED reason=FENCED_BEFORE_EXECUTE")?;
    let late = format!("{} {created}", transfer_line("F", 100));
    for is_after_a_crash in [false, true] {
        if is_after_a_crash {
            cluster.coordinator.kill_and_restart().await?;
            cluster.wait_joined().await?;
        }
        let late = cluster.json(1, &late).await?;
        late.has("outcome=ABORTED reason=FENCED_BEFORE_EXECUTE")?;
    }
    cluster.ends_with(0).await
}

#[tokio::test]
async fn an_id_that_is_not_known_is_not_committed_and_never_aborted_by_presumption() -> Result<()> {
    let cluster = Cluster::start().await?;
    let unknown = cluster.json(3, "tx get nobody").await?;
    unknown.has("outcome=NOT_FOUND")?;
    unknown.text("retained_since")?;
    let created = "--created 1970-01-01T00:00:01Z";
    for line in [
        format!("tx get nobody {created}"),
        format!("{} {created}", transfer_line("nobody", 5)),
    ] {
        let ran = cluster.exits(7, &line).await?;
        ran.says(&["nobody is UNKNOWN: it was first sent at 1970-01-01T00:00:01.000Z"])?;
        ran.says(&["this call ran nothing", "covenant entries"])?;
        ensure!(!ran.stderr.contains("next:"), "`{line}`: {}", ran.stderr);
    }
    // R4: the id is older than the log. The view shows that the coordinator itself says so.
    let answer = cluster.client().get("nobody", Some(1_000), WAIT_LIMIT).await?;
    answer.view().context("no answer")?;
    answer.is("UNKNOWN")
}
