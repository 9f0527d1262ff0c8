//! Tells the other members that this one is alive and how far its replica is, and listens for the idle ones among them.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use covenant_net::Certificate;
use futures_util::future::{join, join_all};

use crate::log::Presence;
use crate::member::Task;
use crate::store::Pulse;
use crate::view::{ANNOUNCE_PERIOD, DISCONNECTED_AFTER, Seen};
use crate::{Access, Error, Member, lock};

/// How long a member waits for etcd to answer about a pulse. If its own is not confirmed, it writes its key instead.
const PULSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn run(member: Weak<Member>) {
    let (mut clashed, mut has_tested) = (None, false);
    while let Some(member) = member
        .upgrade()
        .filter(|member| !member.has_left.load(Ordering::Acquire))
    {
        // Write nothing until the store is known to hold this log.
        if lock(&member.view).state.head.is_some() {
            check_address(&member, &mut clashed);
            let (announced, ()) = join(announce(&member, &mut has_tested), listen(&member)).await;
            member.note(Task::Announce, announced.err().as_ref());
        }
        let _ = tokio::time::timeout(ANNOUNCE_PERIOD, member.changed.notified()).await;
    }
}

async fn announce(member: &Member, has_tested: &mut bool) -> Result<(), Error> {
    let may_be_idle = lock(&member.view).is_idle();
    let pulse = Pulse::of(lock(&member.presence).process);
    let is_idle = may_be_idle && member.log.store.beat(pulse, PULSE_TIMEOUT).await;
    let certificate = member.credentials.certificate();
    let is_testing = (lock(&member.presence).databases.as_ref())
        .map(|all| all.values().any(|one| *one == Access::Untested));
    // Only the tests at the start count. A database that is added later must not leave the others without a standby.
    *has_tested |= is_testing == Some(false);
    let is_tested = *has_tested || is_testing.is_none();
    let can_take_over = member.progress().0 && is_tested && member.own_problem().is_none();
    let presence = Presence {
        durable: member.replica.durable().filter(|_| !member.replica.is_gone()),
        can_take_over,
        expiry: certificate
            .filter(Certificate::expires_soon)
            .map(|own| own.expiry()),
        is_idle,
        ..lock(&member.presence).clone()
    };
    let is_same = |seen: &Seen| seen.presence == presence;
    let is_known = is_idle
        && lock(&member.view)
            .members
            .get(&member.address)
            .is_some_and(is_same);
    // The member may have removed its key while the pulse was under way.
    if is_known || member.has_left.load(Ordering::Acquire) {
        return Ok(());
    }
    member.log.announce(&presence).await.map(drop)
}

/// Notes when each idle member last renewed its pulse.
async fn listen(member: &Member) {
    let idle = |seen: &Seen| seen.presence.is_idle.then_some(seen.presence.process);
    let processes = Vec::from_iter(lock(&member.view).members.values().filter_map(idle));
    let ask = |process: u64| async move {
        let silence = member.log.store.silence(Pulse::of(process));
        if let Ok(Ok(Some(silence))) = tokio::time::timeout(PULSE_TIMEOUT, silence).await {
            let mut view = lock(&member.view);
            for seen in view
                .members
                .values_mut()
                .filter(|seen| seen.presence.process == process)
            {
                seen.pulsed = Instant::now().checked_sub(silence);
            }
        }
    };
    join_all(processes.into_iter().map(ask)).await;
}

/// Reports another process that announces this member's address. `clashed` is when one was last seen.
fn check_address(member: &Member, clashed: &mut Option<Instant>) {
    let own = lock(&member.presence).process;
    let is_other = |seen: &Seen| seen.is_written() && seen.presence.process != own;
    if lock(&member.view)
        .members
        .get(&member.address)
        .is_some_and(is_other)
    {
        *clashed = Some(Instant::now());
    }
    let clash = |_| {
        Error::Settings(format!(
            "another coordinator advertises {} too; give each its own --advertise",
            member.address
        ))
    };
    let is_recent = |at: &Instant| at.elapsed() < DISCONNECTED_AFTER;
    member.note(Task::CheckAddress, clashed.filter(is_recent).map(clash).as_ref());
}
