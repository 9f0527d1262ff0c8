//! Validates arguments and interprets stored rows, for both databases.

use std::time::{SystemTime, UNIX_EPOCH};

use covenant_proto::events::{self, MAX_EVENT_ID_BYTES};
use prost::Message;

use crate::{Error, Event, Taken};

/// The maximum length of a business id or a consumer's name.
pub const MAX_NAME_BYTES: usize = 128;

fn printable(what: &str, text: &str, most: usize) -> Result<(), Error> {
    if (1..=most).contains(&text.len()) && text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return Ok(());
    }
    let shown: String = text.chars().take(most).collect();
    Err(Error::Invalid(format!(
        "{what} is {shown:?} ({} bytes); give 1 to {most} printable ASCII characters",
        text.len()
    )))
}

/// Checks the id of an event.
///
/// # Errors
/// [`Error::Invalid`] with the value and the bound.
pub fn check_event_id(id: &str) -> Result<(), Error> {
    printable("the event id", id, MAX_EVENT_ID_BYTES)
}

pub(crate) fn millis(time: SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Checks the arguments of `emit`, and gives the ids.
pub(crate) fn ids(business_id: &str, events: &[Event]) -> Result<Vec<String>, Error> {
    printable("the business id", business_id, MAX_NAME_BYTES)?;
    events::check(events).map_err(Error::Invalid)?;
    Ok((1..=events.len()).map(|n| format!("{business_id}/{n}")).collect())
}

/// Fails if the id is queued with a different event, because every inbox would drop the second one as a repeat.
pub(crate) fn same(id: &str, event: &Event, queued: Option<Vec<u8>>) -> Result<(), Error> {
    match queued {
        Some(bytes) if Event::decode(&*bytes).as_ref() != Ok(event) => Err(Error::IdInUse(id.into())),
        _ => Ok(()),
    }
}

pub(crate) fn consumer(name: &str) -> Result<(), Error> {
    printable("the consumer", name, MAX_NAME_BYTES)
}

/// Refuses a horizon in the future: it never moves back, so it would reject all new events.
pub(crate) fn horizon(before: SystemTime) -> Result<i64, Error> {
    match before.duration_since(SystemTime::now()) {
        Ok(ahead) if !ahead.is_zero() => Err(Error::Invalid(format!(
            "the horizon is {ahead:?} in the future; give a time in the past"
        ))),
        _ => Ok(millis(before)),
    }
}

/// Interprets the results of `claim` and `recall`: the stored answer for a repeat, or `None` if the effect must run.
pub(crate) fn judge(
    event_id: &str,
    time_ms: i64,
    claimed: bool,
    result: Option<Vec<u8>>,
    horizon_ms: Option<i64>,
) -> Result<Option<Taken>, Error> {
    match (result, horizon_ms) {
        (Some(result), _) => Ok(Some(Taken { result, repeat: true })),
        (None, Some(horizon_ms)) if time_ms < horizon_ms => Err(Error::TooOld {
            event_id: event_id.into(),
            time_ms,
            horizon_ms,
        }),
        (None, _) if claimed => Ok(None),
        (None, _) => Err(Error::Unfinished(event_id.into())),
    }
}
