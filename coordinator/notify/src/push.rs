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
        // These can come after the request took effect: 502 and 504 from a proxy, 302 and 303 from a web application.
        Some(302 | 303 | 502 | 504) => Cause::Unknown,
        // 404 and 410 concern one device's token, and must not stop other messages. 404 may also be a wrong URL.
        Some(404) => Cause::Deferred,
        Some(410) => Cause::Refused,
        _ => cause,
    };
    Err(Unsent {
        after: after.unwrap_or_default(),
        ..cause.with(why)
    })
}
