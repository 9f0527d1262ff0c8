//! Chooses the id under which an event from Kafka is stored, so that equal ids from two sources are two events.
//!
//! The first source to use an id keeps it as it is. Another one's event is stored as `ID@DIGEST`, with a digest of the
//! source. The digest is kept in the row's JSON, so the table is the same for every version of the service.

use covenant_client::UnixMillis;
use serde_json::{Value, json};

use crate::database::{Database, Error};
use crate::message::Received;

const SOURCE: &str = "source";

/// The event's id and JSON in the table. Call it in the transaction that writes them.
pub(crate) fn stored_as(db: &Database, event: &Received) -> Result<(String, String), Error> {
    let Some(source) = &event.source else {
        return Ok((event.id.clone(), event.transfer.clone()));
    };
    let with_source = |mut transfer: Value| {
        transfer[SOURCE] = json!(source);
        transfer.to_string()
    };
    let transfer: Value = serde_json::from_str(&event.transfer)?;
    let qualified = covenant_relay::SourcedId::join(&event.id, source);
    // The qualified id sorts first, because its row may outlive the other.
    let sql = "SELECT event_id, time_ms, transfer FROM covenant_notifications WHERE event_id IN ($1, $2) \
               ORDER BY event_id = $1 LIMIT 1";
    let found: Vec<(String, UnixMillis, String)> = db.query(sql, &json!([event.id, qualified]))?;
    let Some((id, time, stored)) = found.into_iter().next() else {
        return Ok((event.id.clone(), with_source(transfer)));
    };
    let stored: Value = serde_json::from_str(&stored)?;
    let id = match stored[SOURCE].as_str() {
        Some(known) if known == source => id,
        // Rows from the feed or from an earlier version name no source. The same time or transfer shows a repeat.
        None if time == event.time || stored == transfer => {
            let sql = "UPDATE covenant_notifications SET transfer = $2 WHERE event_id = $1";
            db.execute(sql, &json!([id, with_source(stored)]))?;
            id
        }
        _ => qualified,
    };
    Ok((id, with_source(transfer)))
}
