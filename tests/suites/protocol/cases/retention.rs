//! Cases about what piles up: finished transactions go as fast as new ones come.

use covenant_client::unix_now;
use covenant_journal::{Journal, Options};
use covenant_proto::v1::StateFilter;
use covenant_tests::checks::Told;
use covenant_tests::old_log;
use covenant_tests::prelude::*;
use covenant_tests::snapshot::transactions;

use super::load;

/// The outcomes that are retained at most: as many as a quiet time has left, one a second.
const KEPT: usize = 2_000;

/// The transfers of the load behind it, so many at a time: as fast as the servers take them.
const LOADS: usize = 6;
const TOGETHER: usize = 250;

/// A checkpoint after so many records.
const CHECKPOINT_RECORDS: usize = 1_000;

#[tokio::test]
async fn after_a_quiet_time_finished_transactions_go_as_fast_as_a_sudden_load_brings_new_ones() -> Result<()>
{
    let plan = Plan::new()?
        .set("retention.max_retained_outcomes", KEPT)
        .set("log.checkpoint_records", CHECKPOINT_RECORDS);
    let an_hour_ago = unix_now() - 3_600_000;
    let old: Vec<(String, u64)> = (0..KEPT)
        .map(|n| (format!("OLD{n}"), an_hour_ago + 1_000 * n as u64))
        .collect();
    old_log::write(plan.coordinator.data_dir(), &old)?;
    let mut cluster = plan.start().await?;
    let mut callers = Vec::new();
    for round in 0..LOADS {
        let transfers = (0..TOGETHER).map(|n| Transfer::new(format!("L{round}-{n}"), 1));
        // One that is refused for want of room ends the test here.
        callers.extend(load(&cluster, transfers.collect()).await?);
    }
    ensure!(
        callers.iter().all(|caller| caller.told == Told::Committed),
        "{callers:?}"
    );
    let gone = LOADS * TOGETHER;
    for (at, word) in [(0, "EXPIRED"), (gone - 1, "EXPIRED"), (KEPT - 1, "ABORTED")] {
        let (id, created) = &old[at];
        cluster
            .client()
            .get(id, Some(*created), WAIT_LIMIT)
            .await?
            .is(word)?;
    }
    eventually(async || {
        let listed = transactions(cluster.client(), StateFilter::Unspecified)
            .await?
            .len();
        ensure!(listed <= KEPT, "{listed} of {KEPT} are listed");
        Ok(())
    })
    .await?;
    cluster.check(&callers).await?;

    cluster.coordinator.stop_cleanly().await?;
    let opened = Journal::open(&cluster.coordinator.data_dir(), Options::new("coordinator"))?;
    let stored = opened.archive.end() - opened.archive.start();
    // The last checkpoint may have come before the last load.
    let most = (KEPT + CHECKPOINT_RECORDS) as u64;
    ensure!(
        stored <= most,
        "the archive holds {stored} outcomes, more than {most}"
    );
    Ok(())
}
