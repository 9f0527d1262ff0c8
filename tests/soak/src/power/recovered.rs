//! Checks servers that were started on an image: they finish every transaction and saga, and honour every answer.
//!
//! The service gets a copy of its database from the end of the load. So it also remembers actions from after the cut,
//! and answers their repeats as it did then.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use covenant_participant::config::DIAL_CAP_MS;
use covenant_proto::v1::{Outcome, SagaState};
use covenant_rules::Limits;
use futures_util::{StreamExt, stream};

use super::recording::Known;
use crate::chaos::checker::Verdict;
use crate::chaos::history::When;
use crate::chaos::orders::{BOOKING_STEP, Order, Stage, run_of};
use crate::chaos::{bookings, feed, order_checks};
use covenant_tests::binary::scratch;
use covenant_tests::cluster::{OPENING, WAIT_LIMIT};
use covenant_tests::snapshot::{Snapshot, sagas, wait_for_sagas};
use covenant_tests::{Cluster, Transfer, checks};

/// The id of the transfer that shows that the servers work.
pub(super) const PROBE: &str = "after the cut";

/// The number of sagas queried concurrently.
const ASKING: usize = 32;

/// The time allowed for recovery after a start. A branch in doubt may wait for one dial and one longest retry pause.
fn end_timeout() -> Duration {
    Duration::from_millis(DIAL_CAP_MS + Limits::default().retry_cap_ms)
}

/// Runs the service on a copy of `database` until every saga has ended, then checks the cluster.
pub(super) async fn check(cluster: &Cluster, known: &Known<'_>, database: &Path) -> Result<()> {
    let place = scratch()?;
    let copy = place.path().join(bookings::DATABASE);
    bookings::copy(database, &copy)?;
    tokio::select! {
        ended = wait_for_sagas(cluster.client()) => ended.context("after the start")?,
        failed = bookings::serve(cluster.coordinator.url(), copy.clone()) => bail!("the service ended: {failed:?}"),
    }
    let world = transfers(cluster, known).await.context("after the start")?;
    events(cluster, known, &world).await?;
    orders(cluster, known, &world, &copy).await?;
    cluster.commits(&Transfer::new(PROBE, 1)).await?;
    transfers(cluster, known).await.map(drop)
}

async fn transfers(cluster: &Cluster, known: &Known<'_>) -> Result<Snapshot> {
    let world = cluster.quiet(end_timeout()).await?;
    // A reservation and its release leave no entry.
    let reserving = known.orders.iter().filter(|order| order.reserves);
    let reserving = BTreeSet::from_iter(reserving.map(|order| (order.id.as_str(), 1)));
    let mut posting = world.clone();
    posting.transactions.retain(|view| {
        run_of(&view.transaction_id).is_none_or(|(saga, step, _)| !reserving.contains(&(saga, step)))
    });
    checks::s1_agreement(&posting)?;
    checks::s15_one_commit(&world)?;
    checks::s14_conservation(&world, OPENING.into())?;
    checks::s11_caller_truth(cluster.client(), known.callers).await?;
    Ok(world)
}

async fn events(cluster: &Cluster, known: &Known<'_>, world: &Snapshot) -> Result<()> {
    let committed = (world.transactions.iter()).filter(|one| one.outcome() == Outcome::Committed);
    let committed = Vec::from_iter(committed.map(|one| one.transaction_id.as_str()));
    let feed = feed::read_all(cluster.client()).await?;
    let feed = Vec::from_iter(feed.into_iter().map(|event| (event.position, event.id)));
    super::stored::check_feed(&feed, &committed, known.read)
}

async fn orders(cluster: &Cluster, known: &Known<'_>, world: &Snapshot, database: &Path) -> Result<()> {
    let mut orders = known.orders.clone();
    let ask = |order| Order::look_up(order, cluster.client(), When::Restarted, WAIT_LIMIT);
    stream::iter(&mut orders).for_each_concurrent(ASKING, ask).await;
    // Nobody had heard of these before the cut, so they may have vanished with it, or have begun after it.
    orders.retain(|order| order.answers.len() != 1 || order.stage() != Stage::NotFound);
    let ids = BTreeSet::from_iter(orders.iter().map(|order| order.id.as_str()));
    for (saga, ..) in world
        .transactions
        .iter()
        .filter_map(|one| run_of(&one.transaction_id))
    {
        ensure!(ids.contains(saga), "G3: {saga} has a transaction and is gone");
    }
    // A saga that turned back before its booking cannot know of one that it only made after the cut.
    let ended = sagas(cluster.client(), &[SagaState::Completed, SagaState::Compensated]).await?;
    let tried = (ended.iter()).filter(|saga| saga.steps[BOOKING_STEP as usize - 1].forward.is_some());
    let before = known.bookings.iter().map(|booking| &booking.saga);
    let counted = BTreeSet::from_iter(tried.map(|saga| &saga.saga_id).chain(before));
    let mut bookings = bookings::read(database)?;
    bookings.retain(|booking| counted.contains(&booking.saga));
    for check in order_checks::check(&orders, world, &bookings) {
        ensure!(check.verdict() != Verdict::Violated, "{check}");
    }
    Ok(())
}
