//! Reads the wall clock, and the loop's own clock, which never goes back.

use std::time::{SystemTime, UNIX_EPOCH};

pub(crate) use covenant_proto::time::timestamp;
use covenant_rules::{Millis, UnixMillis};
use tokio::time::Instant;

/// The time of the transaction machine: milliseconds since its recovery.
pub(crate) struct Clock {
    pub(crate) started: Instant,
    /// The wall clock at `started`.
    pub(crate) started_at: UnixMillis,
    /// The time passed to the machine's `step`.
    pub(crate) step_time: Millis,
}

impl Clock {
    pub(crate) fn since(started: Instant) -> Self {
        Self {
            started,
            started_at: unix_millis().saturating_sub(started.elapsed().as_millis() as u64),
            step_time: 0,
        }
    }

    pub(crate) fn now(&self) -> Millis {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// Milliseconds since 1970, by this machine's clock.
pub(crate) fn unix_millis() -> UnixMillis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
