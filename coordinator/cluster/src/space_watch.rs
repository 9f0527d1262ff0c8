//! Asks the store periodically for its size, and for what else may need an operator.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::etcd::wire::Size;
use crate::log::Store;
use crate::member::Task;
use crate::postgres::Postgres;
use crate::space::Space;
use crate::{Error, Member, Settings, lock};

const SIZE_PERIOD: Duration = Duration::from_secs(1);

/// The same for PostgreSQL, which has no quota.
const HEALTH_PERIOD: Duration = Duration::from_secs(5);

/// How often a new login to PostgreSQL is tested, while the last one has worked.
const LOGIN_PERIOD: Duration = Duration::from_secs(15);

/// How often the right to compact is checked. An operator may change roles, or turn authentication on, at any time.
const RIGHT_PERIOD: Duration = Duration::from_secs(60);

/// Keeps a member's [`Space`] up to date, and logs each problem when it begins. Standbys do this too, so that a wrong
/// setup shows at their start and not at a takeover.
pub(crate) async fn run(member: Weak<Member>) {
    let (mut right_checked, mut has_warned) = (None::<Instant>, false);
    let (mut logged_in, mut has_failed) = (Instant::now(), false);
    while let Some(member) = member
        .upgrade()
        .filter(|one| !one.has_left.load(Ordering::Acquire))
    {
        let etcd = match &member.log.store {
            Store::Etcd(etcd) => etcd,
            Store::Postgres(postgres) => {
                if !std::mem::replace(&mut has_warned, true) {
                    postgres.warning().inspect(|why| tracing::warn!("{why}"));
                }
                if logged_in.elapsed() > LOGIN_PERIOD {
                    let failure = postgres.test_login().await.err();
                    if failure.is_none() {
                        logged_in = Instant::now();
                    }
                    // As for a database, only the second failure in a row counts.
                    let is_second = std::mem::replace(&mut has_failed, failure.is_some());
                    note_login(&member, failure.filter(|_| is_second));
                }
                let is_answered = look_at_postgres(&member, postgres).await.is_ok();
                drop(member);
                tokio::time::sleep(if is_answered { HEALTH_PERIOD } else { SIZE_PERIOD }).await;
                continue;
            }
        };
        let (settings, before) = (&member.settings, member.space());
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
        report(&member, space.problems(), space.has_alarm);
        drop(member);
        tokio::time::sleep(SIZE_PERIOD).await;
    }
}

async fn look_at_postgres(member: &Member, postgres: &Postgres) -> Result<(), Error> {
    let (bytes, problems) = postgres.health().await?;
    lock(&member.space).bytes = bytes;
    report(member, problems, false);
    Ok(())
}

fn note_login(member: &Member, failure: Option<String>) {
    let mut presence = lock(&member.presence);
    if let (Some(why), None) = (&failure, &presence.login_failure) {
        tracing::error!(
            code = "LOG_LOGIN_FAILS",
            "a new login to the log's database fails: {why}"
        );
    }
    presence.login_failure = failure.map(|why| format!("{why:.300}"));
}

fn report(member: &Member, problems: Vec<(&'static str, String)>, is_logged: bool) {
    let mut before = lock(&member.store_problems);
    for (code, why) in &problems {
        if !is_logged && before.iter().all(|(known, _)| known != code) {
            tracing::error!(code, "{why}");
        }
    }
    *before = problems;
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
