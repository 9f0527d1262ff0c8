//! Runs the owner's periodic work: heartbeats, deleting old batches, and tidying the store.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::time::timeout_at;

use crate::fitness::Fitness;
use crate::log::{Owner, State};
use crate::member::Task;
use crate::store::{Pulse, Upkeep};
use crate::view::{ANNOUNCE_PERIOD, View};
use crate::witness::Event;
use crate::{Error, Member, Settings, Tenure, doubt, fold, lock};

/// The maximum amount of log that one transaction deletes, because etcd does nothing else meanwhile.
const MAX_TRIM_BYTES: u64 = 4 << 20;

const TIDY_PERIOD: Duration = Duration::from_millis(100);

/// A member that has been silent for this long is taken off the list. It comes back by starting.
const FORGET_AFTER: Duration = Duration::from_secs(24 * 3_600);

pub(crate) fn start(leadership: &Arc<Tenure>, fitness: Fitness) {
    let runtime = leadership.member.log.runtime;
    runtime.spawn(renew(Arc::downgrade(leadership)));
    runtime.spawn(tidy(Arc::downgrade(leadership)));
    runtime.spawn(fitness.watch(Arc::downgrade(leadership)));
}

async fn renew(leadership: Weak<Tenure>) -> Option<()> {
    // The look for doubts outlasts a heartbeat, so that only one of its reads is ever under way.
    let (mut is_doubted, mut raised) = (false, None);
    loop {
        let (leadership, sent) = (leadership.upgrade()?, Instant::now());
        let (member, owner) = (Arc::clone(&leadership.member), &leadership.owner);
        if let Some((code, why)) = member.unfitness()
            && let Some(standby) = member.successor()
        {
            tracing::error!(
                code,
                "this coordinator hands the log over to a standby, because {why}"
            );
            leadership.release(&standby).await;
        }
        // Count the lease from the try that was answered, so that an outage does not also shorten the next lease.
        let tried = std::sync::Mutex::new(sent);
        let renew = || {
            *lock(&tried) = Instant::now();
            member.log.unless_full(heartbeat(&member, owner, is_doubted))
        };
        let state = leadership.insist(renew).await?;
        leadership.extend(*lock(&tried));
        lock(&member.view).update(&state, Some(Duration::ZERO));
        lock(&member.witness).step(Event::Renewed(&state));
        let keeps_too_much = member.settings.keeps_too_much(lock(&member.view).kept_bytes());
        leadership
            .is_full
            .store(keeps_too_much || member.space().is_full(), Ordering::Relaxed);
        drop(leadership);
        let next = sent + (member.settings.lease() / 10).min(ANNOUNCE_PERIOD);
        let look = raised.get_or_insert_with(|| Box::pin(doubt::raised(member)));
        let is_raised = timeout_at(next.into(), look).await.is_ok();
        raised.take_if(|_| is_raised);
        is_doubted = is_raised || state.is_doubted();
    }
}

/// H5: rewrites the owner's key, or renews its pulse while the cluster is idle and nobody doubts it.
async fn heartbeat(member: &Member, owner: &Owner, is_doubted: bool) -> Result<State, Error> {
    let (log, pulse) = (&member.log, Pulse::of(owner.token));
    // etcd counts the space that a compaction has freed only at a later write.
    let is_idle = lock(&member.view).is_idle() && !member.space().is_full();
    if is_doubted || !is_idle || !log.store.beat(pulse, member.settings.lease() / 10).await {
        return log.renew(owner, owner).await;
    }
    let state = log.read(None).await?;
    if state.owner_pulse() == Some(pulse) {
        return Ok(state);
    }
    log.go_idle(owner).await
}

async fn tidy(leadership: Weak<Tenure>) -> Option<()> {
    let (mut upkeep, mut start, mut is_behind) = (Upkeep::default(), 0, false);
    loop {
        if !is_behind {
            tokio::time::sleep(TIDY_PERIOD).await;
        }
        let leadership = leadership.upgrade().filter(|leadership| leadership.lasts())?;
        let member = &leadership.member;
        let log = &leadership.member.log;
        let settings = &leadership.member.settings;
        let (state, needless, gone) = {
            let view = lock(&member.view);
            let gone = view.members.values().find(|seen| seen.silence() > FORGET_AFTER);
            (
                view.state.clone(),
                needless_below(&view, settings, log.store.keeps_history()),
                gone.map(|seen| seen.presence.address.clone()),
            )
        };
        start = state.start.max(start);
        let before = start;
        if needless > start {
            start = trim(&leadership, start, needless).await?;
        }
        // One fold in each period is slower than a full load.
        is_behind = log.store.keeps_history() && start > before && needless > start + MAX_TRIM_BYTES;
        if let Some(address) = gone {
            leadership.insist(|| log.forget(&address)).await?;
        }
        log.store
            .tidy(&mut upkeep, settings, member.space(), state.revision, state.end())
            .await;
    }
}

/// Deletes some batches from `start` on that begin below `needless`, and returns the new start.
async fn trim(leadership: &Arc<Tenure>, start: u64, needless: u64) -> Option<u64> {
    let (member, log, owner) = (&leadership.member, &leadership.member.log, &leadership.owner);
    if !log.store.keeps_history() {
        let offsets = start..needless.min(start + MAX_TRIM_BYTES);
        let trim = || log.unless_full(log.trim(owner, offsets.clone(), [None; 2], None));
        return Some(leadership.insist(trim).await?.start);
    }
    let state = leadership.insist(|| log.read(Some(start))).await?;
    if state.start != start {
        return Some(state.start);
    }
    let (before, reader) = (state.folded, Arc::clone(member));
    let read = tokio::task::spawn_blocking(move || fold::first_batches(&reader.replica, &state, needless));
    let read = read.await.ok()?;
    member.note(Task::Fold, read.as_ref().err());
    let Ok((to, after, values)) = read else {
        return Some(start);
    };
    let trim = || log.trim(owner, start..to, [before, Some(after)], Some(values.clone()));
    Some(leadership.insist(trim).await?.start)
}

/// H7: the offset below which the store need not keep batches.
fn needless_below(view: &View, settings: &Settings, keeps_history: bool) -> u64 {
    let live = view.members.values().filter(|seen| seen.is_live());
    let mut durable: Vec<u64> = live.map(|seen| view.durable(seen)).collect();
    durable.sort_unstable();
    let last_needed = settings.copies.saturating_sub(1);
    let has_copies = durable.iter().nth_back(last_needed).copied().unwrap_or(0);
    let back = |times: u64| view.state.end().saturating_sub(times * settings.keep_bytes);
    let slowest = durable.first().copied().unwrap_or(0);
    if keeps_history {
        // It keeps the values, so it needs no copies on disks. It has no quota either, and a member that loads the log
        // must begin again whenever the start moves.
        return back(1).min(slowest);
    }
    // Keep batches for a slow or copying member, but only up to half of the maximum size.
    back(1).min(has_copies).min(slowest.max(back(4)))
}
