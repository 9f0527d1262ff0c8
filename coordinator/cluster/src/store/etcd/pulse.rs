//! Lets an idle coordinator show that it is alive without writing to etcd (H5).
//!
//! Every write stays in etcd's history until somebody compacts that. Renewing one of etcd's leases stores nothing, and
//! the lease's remaining time tells when it was last renewed. A *pulse* is such a lease, with no key attached. It fences
//! nothing: that is still the job of the owner's key.
//!
//! etcd renews every lease when it elects a leader, which can delay a takeover by the time of that election. So a
//! busy cluster does not use pulses. PostgreSQL has none, so there the heartbeats are always written.

use std::time::Duration;

use super::Etcd;
use super::wire::{Grant, LeaseId, Remaining};
use crate::Error;

/// The time after which etcd drops a pulse that nobody renews. It is below the five minutes at which etcd would begin
/// to store remaining times, which would make a pulse look older after an election.
const PULSE_SECONDS: i64 = 120;

/// The id of an etcd lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Pulse(i64);

impl Pulse {
    /// The pulse of the process or the leadership with this random number.
    pub(crate) fn of(random: u64) -> Self {
        Self((random >> 1 | 1).cast_signed())
    }

    /// Renews the pulse, creating it if needed. Returns whether etcd confirmed that within `timeout`.
    pub(in crate::store) async fn beat(self, etcd: &Etcd, timeout: Duration) -> bool {
        let beat = async {
            let path = "/etcdserverpb.Lease/LeaseKeepAlive";
            let renewed: Remaining = etcd.call(path, &LeaseId { id: self.0 }).await?;
            if renewed.seconds > 0 {
                return Ok(());
            }
            let (id, seconds) = (self.0, PULSE_SECONDS);
            etcd.call("/etcdserverpb.Lease/LeaseGrant", &Grant { seconds, id })
                .await
        };
        matches!(tokio::time::timeout(timeout, beat).await, Ok(Ok(())))
    }

    /// The pulse has not been renewed for at least this long. `None` if etcd does not have it.
    pub(in crate::store) async fn silence(self, etcd: &Etcd) -> Result<Option<Duration>, Error> {
        let path = "/etcdserverpb.Lease/LeaseTimeToLive";
        let left: Remaining = etcd.call(path, &LeaseId { id: self.0 }).await?;
        // etcd rounds the remaining time down to whole seconds.
        let seconds = (PULSE_SECONDS - 1).saturating_sub(left.seconds).max(0);
        Ok((left.seconds >= 0).then(|| Duration::from_secs(seconds.cast_unsigned())))
    }
}
