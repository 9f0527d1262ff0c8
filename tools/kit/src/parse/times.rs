//! Parses and formats times and durations.

use std::time::Duration;

use covenant_client::{UnixMillis, unix_now};
use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp};

use super::ascii;

/// How far the clocks of two machines may differ before a time counts as being in the future.
pub(super) const MAX_CLOCK_SKEW_MS: u64 = 60_000;

const YEAR_MS: u64 = 31_556_952_000;

/// A time further ahead than this is from another calendar, or mistyped.
const MAX_AHEAD_MS: u64 = 100 * YEAR_MS;

/// The Buddhist calendar, which is used in Thailand, is ahead by this many years.
const BUDDHIST_YEARS: u64 = 543;

/// Reads `500ms`, `5s`, `1m 30s`, `12h` or `7d`; above 0. A day has 24 hours.
pub fn duration(text: &str) -> Result<Duration, String> {
    if has_thousands_comma(ascii(text)?) {
        return Err(
            "the comma could separate thousands or decimals; write 3600s or 3.6s instead of 3,600s"
                .to_owned(),
        );
    }
    let with_days = |_| {
        text.parse::<Span>()?
            .to_duration(SpanRelativeTo::days_are_24_hours())
    };
    let signed = text.parse::<SignedDuration>().or_else(with_days).map_err(|_| {
        "give a duration with its unit, for example 500ms, 5s, 10m, 12h, 7d or 1d12h".to_owned()
    })?;
    match Duration::try_from(signed) {
        Ok(duration) if !duration.is_zero() => Ok(duration),
        Ok(_) | Err(_) => Err("it must be above 0".to_owned()),
    }
}

/// `1,5s` and `0,250s` can only have a decimal comma.
fn has_thousands_comma(text: &str) -> bool {
    text.match_indices(',').any(|(at, _)| {
        let mut before = text[..at].bytes().rev().take_while(u8::is_ascii_digit);
        let after = text[at + 1..].bytes().take_while(u8::is_ascii_digit);
        after.count() == 3 && before.any(|digit| digit != b'0')
    })
}

/// Reads an RFC 3339 time that a program wrote, however far ahead it is. Parts finer than a millisecond are cut.
pub fn stored_time(text: &str) -> Result<UnixMillis, String> {
    let why = "give an RFC 3339 time from 1970 on, with Z or an offset, for example 2026-11-30T12:00:00.000Z";
    let timestamp: Timestamp = ascii(text)?.parse().map_err(|_| why.to_owned())?;
    UnixMillis::try_from(timestamp.as_millisecond()).map_err(|_| why.to_owned())
}

/// Reads an RFC 3339 time that a server compares with its own clock. Only a year that cannot be right is refused here.
pub fn time(text: &str) -> Result<UnixMillis, String> {
    not_ahead(stored_time(text)?, unix_now(), MAX_AHEAD_MS)
}

/// Reads an RFC 3339 time that is not in the future, such as the start of a period to look at.
pub fn past_time(text: &str) -> Result<UnixMillis, String> {
    not_ahead(stored_time(text)?, unix_now(), MAX_CLOCK_SKEW_MS)
}

pub(super) fn not_ahead(time: UnixMillis, now: UnixMillis, most_ms: u64) -> Result<UnixMillis, String> {
    let ahead = time.saturating_sub(now);
    if ahead <= most_ms {
        return Ok(time);
    }
    let cause = if (ahead / YEAR_MS).abs_diff(BUDDHIST_YEARS) < 50 {
        format!("if the year is from the Buddhist calendar, subtract {BUDDHIST_YEARS}")
    } else if ahead <= 14 * 3_600_000 {
        "Z means UTC, so give a local time its offset instead, such as +07:00".to_owned()
    } else {
        "check the year, and that the month comes before the day".to_owned()
    };
    Err(format!(
        "it is in the future (this machine's clock says {}); {cause}",
        time_text(now)
    ))
}

/// Writes a time as [`time`] reads it, always with milliseconds.
pub fn time_text(millis: UnixMillis) -> String {
    let timestamp = i64::try_from(millis)
        .ok()
        .and_then(|millis| Timestamp::from_millisecond(millis).ok());
    timestamp.map_or_else(|| format!("{millis} ms"), |timestamp| format!("{timestamp:.3}"))
}

/// Formats a duration as [`duration`] reads it, in the largest of s, ms and ns that gives a whole number.
pub fn duration_text(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    match (nanos % 1_000_000_000, nanos % 1_000_000) {
        (0, _) => format!("{}s", nanos / 1_000_000_000),
        (_, 0) => format!("{}ms", nanos / 1_000_000),
        _ => format!("{nanos}ns"),
    }
}

/// Writes how long ago something was, in its two largest units.
pub fn age_text(millis: u64) -> String {
    let (seconds, hours) = (millis / 1_000, millis / 3_600_000);
    match (hours / 24, hours % 24, seconds / 60 % 60, seconds % 60) {
        (0, 0, 0, 0) => format!("{millis}ms"),
        (0, 0, 0, seconds) => format!("{seconds}s"),
        (0, 0, minutes, seconds) => format!("{minutes}m{seconds}s"),
        (0, hours, minutes, _) => format!("{hours}h{minutes}m"),
        (days, hours, _, _) => format!("{days}d{hours}h"),
    }
}
