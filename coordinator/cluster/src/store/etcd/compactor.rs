//! Compacts etcd's history, which keeps every write until somebody does.

use std::time::{Duration, Instant};

use super::Etcd;
use crate::store::Space;
use crate::{Error, Settings};

/// The time between compactions of etcd's history, unless `keep_bytes` are written sooner.
const COMPACT_PERIOD: Duration = Duration::from_secs(300);

/// The same while etcd is short of space.
const URGENT_COMPACT_PERIOD: Duration = Duration::from_secs(2);

/// The revision up to which the next compaction goes, with the log's end and the time at that revision.
#[derive(Default)]
pub(in crate::store) struct Compactor(Option<(i64, u64, Instant)>);

impl Compactor {
    /// Compacts if that is due. etcd is at the revision `newest`, and the log ends at `head`.
    pub(in crate::store) async fn run(
        &mut self,
        etcd: &Etcd,
        settings: &Settings,
        space: Space,
        newest: i64,
        head: u64,
    ) {
        let (revision, end, at) = *self.0.get_or_insert((newest, head, Instant::now()));
        let period = match space.is_short() {
            true => URGENT_COMPACT_PERIOD,
            false => COMPACT_PERIOD,
        };
        if settings.compact && (head > end + settings.keep_bytes || at.elapsed() > period) {
            self.0 = None;
            // A missing right is reported as ETCD_NOT_COMPACTED.
            let is_known = |error: &Error| {
                ["has been compacted", "permission denied"]
                    .iter()
                    .any(|text| error.to_string().contains(text))
            };
            let failure = etcd.compact(revision).await.err();
            if let Some(error) = failure.filter(|error| !is_known(error)) {
                tracing::warn!("etcd's history was not compacted: {error}");
            }
        }
    }
}
