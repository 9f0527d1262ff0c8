//! Converts milliseconds since 1970 to and from the timestamps in messages. Whole milliseconds survive the round trip.

use prost_types::Timestamp;

/// The timestamp of this time.
pub fn timestamp(millis: u64) -> Timestamp {
    Timestamp {
        seconds: i64::try_from(millis / 1_000).unwrap_or(i64::MAX),
        nanos: i32::try_from(millis % 1_000).unwrap_or(0) * 1_000_000,
    }
}

/// `None` for a time that is absent or before 1970.
pub fn millis(time: Option<Timestamp>) -> Option<u64> {
    let Timestamp { seconds, nanos } = time?;
    let whole = u64::try_from(seconds).ok()?.checked_mul(1_000)?;
    whole.checked_add(u64::try_from(nanos).ok()? / 1_000_000)
}
