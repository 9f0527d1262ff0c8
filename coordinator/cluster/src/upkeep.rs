//! Runs the owner's periodic work: heartbeats, deleting old batches, and compacting etcd.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::view::{ANNOUNCE_PERIOD, View};
use crate::{Settings, Tenure, lock};

/// The maximum amount of log that one transaction deletes, because etcd does nothing else meanwhile.
const MAX_TRIM_BYTES: u64 = 4 << 20;

const TIDY_PERIOD: Duration = Duration::from_millis(100);

/// The time between compactions of etcd's history, unless `keep_bytes` are written sooner.
const COMPACT_PERIOD: Duration = Duration::from_secs(300);

/// A member that has been silent for this long is taken off the list. It comes back by starting.
const FORGET_AFTER: Duration = Duration::from_secs(24 * 3_600);

pub(crate) fn start(tenure: &Arc<Tenure>) {
    let runtime = tenure.member.log.etcd.runtime;
    runtime.spawn(renew(Arc::downgrade(tenure)));
    runtime.spawn(tidy(Arc::downgrade(tenure)));
}

async fn renew(tenure: Weak<Tenure>) -> Option<()> {
    loop {
        let (tenure, sent) = (tenure.upgrade()?, Instant::now());
        let (member, owner) = (Arc::clone(&tenure.member), &tenure.owner);
        if let Some((code, why)) = member.unfitness()
            && let Some(standby) = member.standbys().first()
        {
            tracing::error!(code, "a standby gets this coordinator's log, because {why}");
            tenure.release(&standby.address).await;
        }
        // Count the lease from the try that was answered, so that an outage does not also shorten the next lease.
        let tried = std::sync::Mutex::new(sent);
        let renew = || {
            *lock(&tried) = Instant::now();
            member.log.renew(owner, owner)
        };
        let state = tenure.insist(renew).await?;
        tenure.extend(*lock(&tried));
        lock(&member.view).update(&state);
        tenure.is_full.store(
            lock(&member.view).kept_bytes() > member.settings.max_kept_bytes(),
            Ordering::Relaxed,
        );
        drop(tenure);
        tokio::time::sleep_until((sent + (member.settings.lease() / 10).min(ANNOUNCE_PERIOD)).into()).await;
    }
}

async fn tidy(tenure: Weak<Tenure>) -> Option<()> {
    // The revision up to which the next compaction goes, with the log's end and the time at that revision.
    let (mut planned, mut start) = (None, 0);
    loop {
        tokio::time::sleep(TIDY_PERIOD).await;
        let tenure = tenure.upgrade().filter(|tenure| tenure.lasts())?;
        let (member, log, settings) = (&tenure.member, &tenure.member.log, &tenure.member.settings);
        let (state, needless, gone) = {
            let view = lock(&member.view);
            let gone = view
                .members
                .values()
                .find(|seen| seen.since.elapsed() > FORGET_AFTER);
            (
                view.state.clone(),
                needless_below(&view, settings),
                gone.map(|seen| seen.presence.address.clone()),
            )
        };
        start = state.start.max(start);
        if needless > start {
            let to = needless.min(start + MAX_TRIM_BYTES);
            start = tenure.insist(|| log.trim(&tenure.owner, start, to)).await?.start;
        }
        if let Some(address) = gone {
            tenure.insist(|| log.forget(&address)).await?;
        }
        let (revision, end, at) = *planned.get_or_insert((state.revision, state.end(), Instant::now()));
        if settings.compact && (state.end() > end + settings.keep_bytes || at.elapsed() > COMPACT_PERIOD) {
            planned = None;
            let failed = log.etcd.compact(revision).await.err();
            if let Some(error) = failed.filter(|error| !error.to_string().contains("has been compacted")) {
                tracing::warn!(
                    "etcd's history was not compacted; let etcd do that, and set etcd.compact = false: {error}"
                );
            }
        }
    }
}

/// H7: the offset below which etcd need not keep the log.
fn needless_below(view: &View, settings: &Settings) -> u64 {
    let mut durable: Vec<u64> = view
        .members
        .values()
        .filter(|seen| seen.is_live())
        .map(|seen| view.durable(seen))
        .collect();
    durable.sort_unstable();
    let has_copies = durable
        .iter()
        .nth_back(settings.copies.saturating_sub(1))
        .copied()
        .unwrap_or(0);
    let back = |times: u64| view.state.end().saturating_sub(times * settings.keep_bytes);
    // Keep batches for a slow or copying member, but only up to half of the maximum size.
    let slowest = durable.first().copied().unwrap_or(0).max(back(4));
    back(1).min(has_copies).min(slowest)
}
