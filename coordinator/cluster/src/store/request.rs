//! What both stores offer: one conditional, atomic request, and a look at their health.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Changes that happen together, and only if all conditions hold. A store may run it more than once, or late.
#[derive(Default)]
pub(crate) struct Request {
    /// These keys must have these values.
    pub(crate) values: Vec<(&'static str, Bytes)>,
    /// These keys must have these revisions. An absent key has the revision 0.
    pub(crate) revisions: Vec<(&'static str, i64)>,
    /// The log must be on this server.
    pub(crate) at: Option<Place>,
    /// The keys to put, or to delete.
    pub(crate) changes: Vec<(String, Option<Bytes>)>,
    /// A batch to add at this offset.
    pub(crate) batch: Option<(u64, Bytes)>,
    /// The offsets of the batches to delete.
    pub(crate) trim: Option<Range<u64>>,
    /// What takes their place in PostgreSQL.
    pub(crate) fold: Option<Fold>,
    /// Whether the log begins anew at the start that it puts, so that PostgreSQL deletes all folded values.
    pub(crate) clears: bool,
    /// Whether it may create the store's tables.
    pub(crate) creates: bool,
    /// Whether it must be a write even without a change, so that its answer cannot be stale.
    pub(crate) confirms: bool,
    /// The offsets of the batches to read.
    pub(crate) read_batches: Option<Range<u64>>,
    pub(crate) read_members: bool,
}

/// The present values of the keys that some batches have changed.
#[derive(Clone, Default)]
pub(crate) struct Fold {
    /// Each key begins with its space. `None` deletes it.
    pub(crate) values: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// The log must reach this offset, because the values may come from any batch below it.
    pub(crate) whole_at: u64,
}

/// The store at one moment after a request. It always has the keys that begin with `state:`.
#[derive(Default)]
pub(crate) struct Answer {
    /// etcd's revision.
    pub(crate) revision: i64,
    /// Each key with its revision and its value.
    pub(crate) keys: Vec<(String, i64, Bytes)>,
    pub(crate) batches: Vec<Bytes>,
    pub(crate) place: Option<Place>,
    /// When PostgreSQL was started.
    pub(crate) started: String,
}

/// Where a log is in PostgreSQL. A failover, a restore or a clone changes it, and may have lost the log's end.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Place {
    /// The hosts of the coordinator's URL, with their ports. Only they tell a snapshot of a volume from its original.
    pub(crate) hosts: Vec<String>,
    /// The system identifier, and the OIDs of the database and of a table.
    pub(crate) database: String,
    pub(crate) timeline: String,
}

impl Place {
    /// How this place differs from an earlier one. One shared host is enough, so that a URL can gain and lose standbys.
    pub(crate) fn change_since(&self, earlier: &Self) -> Option<Change> {
        if self.database != earlier.database {
            Some(Change::Database)
        } else if !self.hosts.iter().any(|host| earlier.hosts.contains(host)) {
            Some(Change::Hosts)
        } else {
            (self.timeline != earlier.timeline).then_some(Change::Timeline)
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    /// A dump was loaded, or the server was upgraded.
    Database,
    /// The server was cloned, or has a new address.
    Hosts,
    /// A standby was promoted, or a backup was recovered.
    Timeline,
}

/// The result of one look at the store's health.
pub(crate) struct Health {
    /// Its size, and the code and message of each problem. `None` if it did not answer, so the last ones still hold.
    pub(crate) found: Option<(Space, Vec<(&'static str, String)>)>,
    /// Why a new login fails, while the open connections may still work.
    pub(crate) login_failure: Option<String>,
    /// When to look again.
    pub(crate) pause: Duration,
}

/// The store's size. On etcd it is that of the member that is closest to its quota.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Space {
    /// The size of the database file; 0 if it is not known.
    pub(crate) bytes: u64,
    pub(crate) used_bytes: u64,
    /// 0 if there is none.
    pub(crate) quota_bytes: u64,
    /// Nobody has said what the quota is, so it is etcd's default. That is enough for a warning, but not for a refusal.
    pub(crate) is_quota_assumed: bool,
    /// etcd has raised NOSPACE.
    pub(crate) has_alarm: bool,
    pub(crate) is_compaction_denied: bool,
}
