//! Posts a push message to an HTTP gateway.

use covenant_relay::{Undelivered, Webhook};

use crate::attempt::{Cause, Unsent};
use crate::message::Message;

/// Words in a gateway's refusal that blame one device, and words that blame this sender.
const DEVICE_WORDS: [&str; 4] = ["registered", "devicetoken", "device token", "registration token"];
const SENDER_WORDS: [&str; 6] = [
    "signature",
    "secret",
    "credential",
    "authenticat",
    "api key",
    "quota",
];
/// A shorter token is not masked in an answer, because it may be a common word.
const MIN_TOKEN_BYTES: usize = 12;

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
    let why = match message.to.len() {
        MIN_TOKEN_BYTES.. => why.replace(message.to, "***"),
        _ => why,
    };
    let says = |words: &[&str]| words.iter().any(|word| why.to_lowercase().contains(word));
    let cause = match status {
        // These can come after the request took effect: 502 and 504 from a proxy, 302 and 303 from a web application.
        Some(302 | 303 | 502 | 504) => Cause::Unknown,
        Some(400 | 404 | 410 | 422) if says(&SENDER_WORDS) => Cause::Restricted,
        Some(400 | 404 | 410 | 422) if says(&DEVICE_WORDS) => Cause::Refused,
        // Gateways answer these for one device's token, and also for a wrong URL, project or secret.
        Some(403) if after.is_none() => Cause::Restricted,
        Some(404) => Cause::Unexplained,
        Some(410) => Cause::Invalid,
        Some(_) if cause == Cause::Refused => Cause::Invalid,
        _ => cause,
    };
    Err(Unsent {
        after: after.unwrap_or_default(),
        ..cause.with(why)
    })
}
