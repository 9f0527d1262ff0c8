//! Peers that misbehave, beside honest transfers.

mod hostile;
mod hostile_calls;

use covenant_tests::checks::{self, Told};
use covenant_tests::load::Load;
use covenant_tests::prelude::*;
use covenant_tests::process::memory_kib;

/// What a process may have resident at its peak: its outboxes and queues at their bounds, in a debug build.
const MAX_RESIDENT_KIB: u64 = 384 * 1_024;

/// [`withstands_on`] the usual cluster.
async fn withstands(abuse: impl AsyncFnOnce(&Cluster) -> Result<()>) -> Result<()> {
    withstands_on(Plan::new()?, abuse).await
}

/// Runs bad input beside honest transfers. They all commit, no process panics or outgrows its bound, and the books add up.
async fn withstands_on(plan: Plan, abuse: impl AsyncFnOnce(&Cluster) -> Result<()>) -> Result<()> {
    // Each of these can keep two processors busy.
    static AT_ONCE: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(2);
    let _turn = AT_ONCE.acquire().await?;
    // A checkpoint would drop records that are checked at the end.
    let mut cluster = plan.set("log.checkpoint_records", 10_000_000).start().await?;
    let honest = Load::start(&cluster, 1, WAIT_LIMIT, Duration::from_millis(5));
    honest.reach(1).await?;
    let ended = tokio::time::timeout(Duration::from_secs(180), abuse(&cluster)).await?;
    ended.with_context(|| cluster.coordinator.process().tail())?;
    let honest = honest.end().await;
    for caller in &honest {
        assert_eq!(caller.told, Told::Committed, "{}", caller.id);
    }
    cluster.commits(&Transfer::new("afterwards", 1)).await?;
    for who in Who::ALL {
        let process = cluster.server(who).process();
        ensure!(memory_kib(process.id(), "VmHWM")? <= MAX_RESIDENT_KIB);
        let said = process.stderr().join("\n");
        ensure!(!said.contains("panicked at"), "{who:?}: {said}");
    }
    let mut snapshot = cluster.quiet(QUIET_TIMEOUT).await?;
    for view in &mut snapshot.transactions {
        // A rogue that took part shows no entries.
        view.branches.retain(|one| !one.participant.starts_with("rogue"));
    }
    checks::s1_agreement(&snapshot)?;
    checks::s15_one_commit(&snapshot)?;
    checks::s14_conservation(&snapshot, OPENING.into())?;
    ensure!(cluster.bob().await? > i64::try_from(honest.len())?);
    cluster.stop_and_check_logs().await
}
