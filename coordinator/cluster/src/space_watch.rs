//! Asks etcd periodically for the size of its database, and whether this coordinator may compact its history.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::member::Task;
use crate::space::Space;
use crate::wire::Size;
use crate::{Error, Member, Settings, lock};

const SIZE_PERIOD: Duration = Duration::from_secs(1);

/// How often the right to compact is checked. An operator may change roles, or turn authentication on, at any time.
const RIGHT_PERIOD: Duration = Duration::from_secs(60);

/// Keeps a member's [`Space`] up to date, and logs each problem when it begins. Standbys do this too, so that a wrong
/// setup shows at their start and not at a takeover.
pub(crate) async fn run(member: Weak<Member>) {
    let (mut right_checked, mut has_warned) = (None::<Instant>, false);
    while let Some(member) = member
        .upgrade()
        .filter(|one| !one.has_left.load(Ordering::Acquire))
    {
        let (etcd, settings, before) = (&member.log.etcd, &member.settings, member.space());
        let mut is_compaction_denied = before.is_compaction_denied;
        let sizes = etcd.sizes().await;
        if settings.compact
            && lock(&member.view).state.head.is_some()
            && right_checked.is_none_or(|at| at.elapsed() > RIGHT_PERIOD)
            && let Some(may) = etcd.may_compact().await
        {
            (is_compaction_denied, right_checked) = (!may, Some(Instant::now()));
        }
        let is_denied = |size: &Result<Size, tonic::Status>| {
            size.as_ref()
                .is_err_and(|status| status.code() == tonic::Code::PermissionDenied)
        };
        let spaces = sizes.iter().flatten().map(|size| Space::of(size, settings));
        // Forget sizes that can no longer be read, or an old one could refuse work for ever.
        let space = Space {
            is_compaction_denied,
            ..Space::fullest(spaces)
        };
        if !has_warned && let Some(why) = warning(&space, settings, sizes.iter().all(is_denied)) {
            has_warned = true;
            tracing::warn!("{why}");
        }
        *lock(&member.space) = space;
        member.note(Task::Space, space.has_alarm.then_some(&Error::Quota));
        for (code, why) in space.problems() {
            if !space.has_alarm && before.problems().iter().all(|(known, _)| *known != code) {
                tracing::error!(code, "{why}");
            }
        }
        drop(member);
        tokio::time::sleep(SIZE_PERIOD).await;
    }
}

/// What is unwise about the setup, although nothing is wrong yet.
pub(crate) fn warning(space: &Space, settings: &Settings, is_size_denied: bool) -> Option<String> {
    if is_size_denied {
        let why = "this release of etcd reports its size only to the role root, so there is no warning \
             before it is full; upgrade etcd to its latest patch release, or watch its own metrics";
        return Some(why.to_owned());
    }
    let (quota, needed) = (space.quota_bytes, 2 * settings.max_kept_bytes());
    (!space.is_quota_assumed && (1..needed).contains(&quota)).then(|| {
        format!(
            "etcd's quota is {quota} bytes, and the log may need {needed} (16 times etcd.keep_bytes); raise etcd's \
             --quota-backend-bytes, or lower etcd.keep_bytes"
        )
    })
}
