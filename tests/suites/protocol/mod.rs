//! What callers are promised, tested with real processes: outcomes, repeats, crashes, and the refusal of bad input.

mod bad_input;
mod bad_requests;
mod bad_starts;
mod cases;
mod crash_points;
mod force_order;
mod idempotency;
mod outcomes;
mod presumed_commit;

use covenant_tests::prelude::*;

/// After bad input the cluster still commits a transfer, and every invariant holds.
async fn goes_on(cluster: Cluster) -> Result<()> {
    let caller = cluster.commits(&Transfer::new("afterwards", 100)).await?;
    cluster.check(&[caller]).await?;
    cluster.stop_and_check_logs().await
}
