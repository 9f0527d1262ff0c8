//! Requests to the log's PostgreSQL that are cancelled, cut short or late, and a primary that was replaced.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use covenant_tests::databases::{Snapshot, Standby};
use covenant_tests::etcd::owner;
use covenant_tests::faults::proxy::{Chunk, Proxy};
use covenant_tests::load::Load;
use covenant_tests::store::append_batches;
use tokio::sync::Barrier;

use super::*;
use crate::cluster::take_over::{LONG_LEASE_MS, ask};

const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

#[tokio::test]
async fn h4_a_batch_whose_wait_was_cancelled_is_not_confirmed_and_a_replaced_primary_gives_no_answer()
-> Result<()> {
    let (log, standby) = tokio::try_join!(Database::postgres("log", &[]), Standby::new())?;
    standby.follow(&log, true).await?;
    let (line, gate) = (Proxy::start(log.address).await?, Arc::new(Barrier::new(2)));
    let (held, is_first) = (Arc::clone(&gate), AtomicBool::new(true));
    line.tap(Box::new(move |Chunk { bytes, is_up, .. }| {
        let is_append = is_up && String::from_utf8_lossy(&bytes).contains(&hex("marked"));
        let gate = (is_append && is_first.swap(false, SeqCst)).then(|| Arc::clone(&held));
        Box::pin(async move {
            // The standby is killed between these two waits.
            for gate in [&gate, &gate].into_iter().flatten() {
                gate.wait().await;
            }
            Some(bytes)
        })
    }));
    let plan = Plan::new()?.sharing(&(log.url_at(line.address()) + "?sslmode=disable"), 1)?;
    let cluster = plan.set("cluster.lease_ms", LONG_LEASE_MS).start().await?;
    let channel = cluster.coordinator.launch().channel().await?;
    let call = cluster.send(Transfer::new("marked", 1).within(WAIT_LIMIT).transaction());
    tokio::time::timeout(WAIT_LIMIT, gate.wait()).await?;
    standby.0.kill().await?;
    gate.wait().await;
    let asked = tokio::spawn(ask(channel));
    let cancel = format!("SELECT count(pg_cancel_backend(pid)) {WAITING}");
    let is_visible = "SELECT count(*) FROM covenant_log.batch WHERE position('marked' IN bytes) > 0";
    eventually(async || {
        log.number(&cancel).await?;
        (log.number(is_visible).await? == 1)
            .then_some(())
            .context("it is not visible")
    })
    .await?;
    // The repeat finds its batch, and waits for the standby again. So does each repeat after that one.
    for _ in 0..3 {
        let repeat = format!("{cancel} AND query LIKE '%batch_at%'");
        eventually(async || {
            log.number(&format!("{cancel} AND query NOT LIKE '%batch_at%'"))
                .await?;
            (log.number(&repeat).await? > 0)
                .then_some(())
                .context("no repeat waits")
        })
        .await?;
    }
    ensure!(!call.is_finished() && !asked.is_finished());
    standby.0.start().await?;
    call.await??.is("COMMITTED")?;
    asked.await?
}

#[tokio::test]
async fn h3_an_owner_that_vanishes_in_the_middle_of_a_request_holds_no_lock() -> Result<()> {
    let log = Database::postgres("log", &[]).await?;
    let (line, is_gone) = (Proxy::start(log.address).await?, Arc::new(AtomicBool::new(false)));
    let gone = Arc::clone(&is_gone);
    line.tap(Box::new(move |Chunk { bytes, is_up, .. }| {
        if gone.load(SeqCst) {
            return Box::pin(std::future::pending());
        }
        // The server gets this request whole. Nobody reads its answer, and no connection is closed.
        let is_append = is_up && String::from_utf8_lossy(&bytes).contains(&hex("marked"));
        gone.store(is_append, SeqCst);
        Box::pin(async { Some(bytes) })
    }));
    let url = |port: u16| log.url().replace('@', &format!("@127.0.0.1:{port},")) + "?sslmode=disable";
    let plan = Plan::new()?
        .sharing(&log.url(), 2)?
        .set("cluster.lease_ms", LEASE_MS);
    let through = |c1: Launch| c1.argument(format!("--log={}", url(line.address().port())));
    let mut cluster = plan.with(Who::Coordinator, through).start().await?;
    let call = cluster.send(Transfer::new("marked", 1).within(WAIT_LIMIT).transaction());
    eventually(async || is_gone.load(SeqCst).then_some(()).context("no append")).await?;
    cluster.coordinator.process().pause()?;
    call.abort();
    owner(&[cluster.others[0].launch()]).await?;
    cluster.others[0]
        .json(0, "tx get marked")
        .await?
        .has("outcome=COMMITTED")
}

#[tokio::test]
async fn h11_a_fold_that_reaches_a_restored_server_late_deletes_nothing() -> Result<()> {
    let log = Database::postgres("log", &[]).await?;
    let (line, held) = (
        Proxy::start(log.address).await?,
        Arc::new(Mutex::new((None, Vec::new()))),
    );
    let kept = Arc::clone(&held);
    line.tap(Box::new(
        move |Chunk {
                  connection,
                  is_up,
                  bytes,
              }| {
            let (on, fold) = &mut *kept.lock().unwrap();
            let is_fold = is_up && bytes.windows(9).any(|part| part == b"reaches =");
            *on = on.or(is_fold.then_some(connection));
            if is_up && *on == Some(connection) {
                fold.extend(bytes);
                return Box::pin(async { Some(Vec::new()) });
            }
            Box::pin(async move { (!is_fold).then_some(bytes) })
        },
    ));
    let url = log.url_at(line.address()) + "?sslmode=disable";
    let plan = Plan::new()?
        .sharing(&url, 1)?
        .set("cluster.lease_ms", LONG_LEASE_MS);
    let mut cluster = plan.set("cluster.keep_bytes", 64 << 10).start().await?;
    let copy = Snapshot::of(&log).await?;
    let load = Load::start(&cluster, 2, WAIT_LIMIT, Duration::from_millis(5));
    let fold = eventually(async || {
        // A query has a type, a length, its text and a zero.
        let message = held.lock().unwrap().1.clone();
        let text = message.get(5..).and_then(|rest| rest.strip_suffix(b"COMMIT\0"));
        Ok(String::from_utf8(text.context("no whole fold")?.to_vec())? + "COMMIT")
    })
    .await?;
    load.end().await;
    cluster.coordinator.kill()?;
    let tables = "SELECT (SELECT count(*) FROM covenant_log.batch) || ' ' || (SELECT count(*) FROM covenant_log.value)";
    let changes = async || {
        let before: String = log.value(tables).await?;
        log.run(&fold).await?;
        anyhow::Ok(log.value::<String>(tables).await? != before)
    };
    ensure!(
        changes().await?,
        "it does nothing on the server that it was meant for"
    );
    ensure!(!changes().await?, "a repeat has an effect");
    copy.restore(&log).await?;
    ensure!(!changes().await?);
    Ok(())
}

#[tokio::test]
async fn an_append_reads_no_more_after_many_others_beside_an_old_prepared_transaction() -> Result<()> {
    let log = Database::postgres("log", &[]).await?;
    let mut cluster = Plan::new()?.sharing(&log.url(), 1)?.start().await?;
    cluster.stop().await?;
    log.run("BEGIN; SELECT txid_current(); PREPARE TRANSACTION 'old'")
        .await?;
    let before = append_batches(&log, 500).await?;
    let after = append_batches(&log, 10_000).await?;
    // An index may gain a level, and a row may begin a new page.
    ensure!(
        before > 0.0 && after < before + 5.0,
        "{before} buffers, and then {after}"
    );
    Ok(())
}
