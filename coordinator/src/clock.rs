//! The wall clock, read in one place.

use std::time::{SystemTime, UNIX_EPOCH};

use covenant_rules::UnixMillis;
use prost_types::Timestamp;

/// Milliseconds since 1970, by this machine's clock.
pub(crate) fn unix_millis() -> UnixMillis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn timestamp(millis: UnixMillis) -> Timestamp {
    Timestamp {
        seconds: i64::try_from(millis / 1_000).unwrap_or(i64::MAX),
        nanos: i32::try_from(millis % 1_000).unwrap_or(0) * 1_000_000,
    }
}
