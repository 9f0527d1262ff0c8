//! Shows events and dead letters.

use base64::prelude::{BASE64_STANDARD, Engine};
use covenant_client::v1;
use covenant_kit::object::Object;
use covenant_kit::table::{Column, column};

use super::{strip, text, time};

/// The columns of [`event`].
pub const EVENTS: &[Column] = &[
    column("POSITION", "position"),
    column("TIME", "time"),
    column("ID", "id"),
    column("TYPE", "type"),
    column("SUBJECT", "subject"),
    column("PARTICIPANT", "participant").wide(),
    column("DATA", "data"),
];

/// The columns of [`letter`].
pub const LETTERS: &[Column] = &[
    column("CONSUMER", "consumer"),
    column("ID", "id"),
    column("SUBJECT", "subject"),
    column("STATE", "state"),
    column("SINCE", "since"),
    column("REASON", "reason"),
    column("DATA", "data").wide(),
];

/// An event of a committed transaction.
pub fn event(one: v1::CommittedEvent) -> Object {
    let event = one.event.unwrap_or_default();
    let data = str::from_utf8(&event.data).ok();
    Object::default()
        .with("id", one.id)
        .with("position", one.position)
        .with("time", time(one.time))
        .with("type", event.r#type)
        .with("subject", event.subject)
        .with("participant", text(&one.participant))
        .with("attributes", event.attributes)
        .with("content_type", text(&event.content_type))
        .with("data", data)
        .with(
            "data_base64",
            data.is_none().then(|| BASE64_STANDARD.encode(&event.data)),
        )
}

/// An event that this consumer has put aside.
pub fn letter(consumer: &str, letter: v1::DeadLetter) -> Object {
    let state = strip(letter.state().as_str_name(), "DEAD_LETTER_STATE_");
    event(letter.event.unwrap_or_default())
        .with("consumer", consumer)
        .with("state", state)
        .with("since", time(letter.since))
        .with("reason", letter.reason)
}

/// The columns of a notification.
pub const NOTIFICATIONS: &[Column] = &[
    column("EVENT", "event_id"),
    column("CHANNEL", "channel"),
    column("ACCOUNT", "account"),
    column("STATE", "state"),
    column("ATTEMPTS", "attempts"),
    column("DETAIL", "detail"),
    column("BY-HAND", "by_hand"),
];
