//! Watches the size of etcd's database against its quota, and whether this coordinator may compact etcd's history.
//!
//! At its quota etcd refuses every write, also a take-over, until an operator has repaired it. So new work is refused a
//! little earlier, while what is running can still finish.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::member::Task;
use crate::wire::Size;
use crate::{Error, Member, Settings, lock};

const SIZE_PERIOD: Duration = Duration::from_secs(1);

/// How often the right to compact is checked. An operator may change roles, or turn authentication on, at any time.
const RIGHT_PERIOD: Duration = Duration::from_secs(60);

/// The default of etcd's `--quota-backend-bytes`.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// The share of the quota at which the database file needs an operator.
const FILLING_PERCENT: u64 = 70;

/// The share of the quota that may be in use before new work is refused.
const FULL_PERCENT: u64 = 90;

const NOT_COMPACTED: &str = "etcd does not let this user compact its history, which then grows until etcd refuses all writes. \
    Start every etcd member with --auto-compaction-mode periodic --auto-compaction-retention 1m and set etcd.compact = false, \
    or grant etcd.user the role root";

/// What is known about the member of etcd that is closest to its quota.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Space {
    /// The size of the database file; 0 if it is not known.
    pub(crate) bytes: u64,
    pub(crate) used_bytes: u64,
    /// 0 if there is none.
    pub(crate) quota_bytes: u64,
    /// Nobody has said what the quota is, so it is etcd's default. That is enough for a warning, but not for a refusal.
    is_quota_assumed: bool,
    /// etcd has raised NOSPACE.
    has_alarm: bool,
    is_compaction_denied: bool,
}

impl Space {
    fn of(size: &Size, settings: &Settings) -> Self {
        let quota_bytes = match (size.quota_bytes, settings.quota_bytes) {
            (0, 0) => DEFAULT_QUOTA_BYTES,
            (0, configured) => configured,
            // A negative quota turns it off.
            (reported, _) => reported.max(0).cast_unsigned(),
        };
        Self {
            bytes: size.bytes,
            used_bytes: size.used_bytes,
            quota_bytes,
            is_quota_assumed: size.quota_bytes == 0 && settings.quota_bytes == 0,
            has_alarm: size.errors.iter().any(|error| error.contains("NOSPACE")),
            is_compaction_denied: false,
        }
    }

    fn percent(&self, bytes: u64) -> u64 {
        bytes
            .saturating_mul(100)
            .checked_div(self.quota_bytes)
            .unwrap_or(0)
    }

    /// Whether so much is in use that the history should be compacted at once.
    pub(crate) fn is_short(&self) -> bool {
        self.percent(self.used_bytes) >= FILLING_PERCENT
    }

    /// Whether new work must be refused. Free pages of the file are used again, so only those in use count.
    pub(crate) fn is_full(&self) -> bool {
        self.has_alarm || (!self.is_quota_assumed && self.percent(self.used_bytes) >= FULL_PERCENT)
    }

    /// The code and message of the problem with etcd's size, if there is one.
    pub(crate) fn size_problem(&self) -> Option<(&'static str, String)> {
        let (bytes, used, quota) = (self.bytes, self.used_bytes, self.quota_bytes);
        let sizes =
            format!("etcd's database has {bytes} bytes, {used} of them in use, and its quota is {quota}");
        let assumed = match self.is_quota_assumed {
            true => " (assumed; if it is another, set etcd.quota_bytes)",
            false => "",
        };
        let way = match self.is_short() {
            true => "Compact etcd's history, lower etcd.keep_bytes, or raise etcd's --quota-backend-bytes",
            false => "Run `etcdctl defrag --cluster`",
        };
        if self.has_alarm {
            Some(("ETCD_FULL", Error::Quota.to_string()))
        } else if self.is_full() {
            Some(("ETCD_FULL", format!("{sizes}, so nothing new is run. {way}")))
        } else if self.percent(bytes) >= FILLING_PERCENT {
            let why = format!("{sizes}{assumed}; at the quota etcd refuses all writes. {way}");
            Some(("ETCD_FILLING", why))
        } else {
            None
        }
    }

    /// The code and message of everything about etcd that needs an operator.
    pub(crate) fn problems(&self) -> Vec<(&'static str, String)> {
        let denied = self
            .is_compaction_denied
            .then(|| ("ETCD_NOT_COMPACTED", NOT_COMPACTED.to_owned()));
        self.size_problem().into_iter().chain(denied).collect()
    }
}

/// Keeps a member's [`Space`] up to date, and logs each problem when it begins. Standbys do this too, so that a wrong
/// set-up shows at their start and not at a take-over.
pub(crate) async fn watch(member: Weak<Member>) {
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
        let fullest = spaces.max_by_key(|one| (one.is_full(), one.percent(one.bytes), one.bytes));
        // Forget sizes that can no longer be read, or an old one could refuse work for ever.
        let space = Space {
            is_compaction_denied,
            ..fullest.unwrap_or_default()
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

/// What is unwise about the set-up, although nothing is wrong yet.
fn warning(space: &Space, settings: &Settings, is_size_denied: bool) -> Option<String> {
    if is_size_denied {
        let why = "this release of etcd tells its size only to the role root, so nothing warns before it is full; upgrade etcd \
                   to its latest patch release, or watch its own metrics";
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
