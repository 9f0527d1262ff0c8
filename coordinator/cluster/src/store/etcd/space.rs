//! Compares the size of etcd's database with its quota, and says what an operator must do about it.
//!
//! At its quota etcd refuses every write, also a takeover, until an operator has repaired it. So new work is refused a
//! little earlier, while what is running can still finish.

use super::wire::Size;
use crate::store::Space;
use crate::{Error, Settings};

/// The default of etcd's `--quota-backend-bytes`.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// The share of the quota at which the database file needs an operator.
const FILLING_PERCENT: u64 = 70;

/// The share of the quota that may be in use before new work is refused.
const FULL_PERCENT: u64 = 90;

const NOT_COMPACTED: &str = "etcd does not let this user compact its history, which then grows until etcd refuses all writes. \
    Start every etcd member with --auto-compaction-mode periodic --auto-compaction-retention 1m and set cluster.compact = false, \
    or grant cluster.user the role root";

impl Space {
    pub(crate) fn of(size: &Size, settings: &Settings) -> Self {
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

    pub(crate) fn fullest(all: impl IntoIterator<Item = Self>) -> Self {
        let fullest = all
            .into_iter()
            .max_by_key(|one| (one.is_full(), one.percent(one.bytes), one.bytes));
        fullest.unwrap_or_default()
    }

    pub(crate) fn percent(&self, bytes: u64) -> u64 {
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
            true => " (assumed; if the quota is different, set cluster.quota_bytes)",
            false => "",
        };
        let way = match self.is_short() {
            true => "Compact etcd's history, lower cluster.keep_bytes, or raise etcd's --quota-backend-bytes",
            false => "Run `etcdctl defrag --cluster`",
        };
        if self.has_alarm {
            Some(("ETCD_FULL", Error::Quota.to_string()))
        } else if self.is_full() {
            Some(("ETCD_FULL", format!("{sizes}, so new work is refused. {way}")))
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
