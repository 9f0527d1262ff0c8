//! Posts a push message to an HTTP gateway.

use covenant_relay::{Undelivered, Webhook};

use crate::attempt::{Cause, Unsent};
use crate::message::Message;

pub(crate) async fn send(gateway: &Webhook, message: &Message<'_>) -> Result<(), Unsent> {
    let (key, body) = (message.key(), serde_json::json!(message).to_string());
    let headers = [("content-type", "application/json"), ("idempotency-key", &key)];
    let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let (status, result) = gateway
        .post_with_status(&key, headers.into(), body.as_bytes())
        .await;
    let (cause, why, after) = match result {
        Ok(()) => return Ok(()),
        Err(Undelivered::Outage { why, after }) => (Cause::Outage, why, after),
        Err(Undelivered::Again { why, after }) => (Cause::Unknown, why, after),
        Err(Undelivered::Refused(why) | Undelivered::Closed(why)) => (Cause::Refused, why, None),
    };
    let cause = match status {
        // A proxy answers so after it has passed the request on, and a web application after it has acted.
        Some(302 | 303 | 502 | 504) => Cause::Unknown,
        // Push services say these of one device's token, which must not stop the others. 404 may also be a wrong URL.
        Some(404) => Cause::Deferred,
        Some(410) => Cause::Refused,
        _ => cause,
    };
    Err(Unsent {
        after: after.unwrap_or_default(),
        ..cause.with(why)
    })
}
