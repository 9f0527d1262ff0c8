//! Checks events against their limits, in the same way for callers, participants, outboxes and the coordinator.

use prost::Message;

use crate::v1::Event;

/// The most events of one request or one vote.
pub const MAX_EVENTS: usize = 64;
/// The most encoded bytes of the events of one request or one vote: 16 KiB.
pub const MAX_EVENTS_BYTES: usize = 16 * 1024;
/// The most attributes of one event.
pub const MAX_ATTRIBUTES: usize = 16;
/// The longest id of a committed event, in bytes.
pub const MAX_EVENT_ID_BYTES: usize = 160;

/// A relay sets these attributes of CloudEvents itself.
const RESERVED: &str = "id source specversion type subject time data datacontenttype covenantparticipant";

const ENVELOPE: &str = "application/cloudevents";

/// Checks the events of one request or one vote.
///
/// # Errors
/// A sentence that names the event, the value and its bound.
pub fn check(events: &[Event]) -> Result<(), String> {
    let (count, bytes) = (events.len(), events.iter().map(Event::encoded_len).sum::<usize>());
    if count > MAX_EVENTS {
        return Err(format!("there are {count} events; give at most {MAX_EVENTS}"));
    }
    if bytes > MAX_EVENTS_BYTES {
        return Err(format!(
            "the events have {bytes} bytes; give at most {MAX_EVENTS_BYTES}, and a link to anything larger"
        ));
    }
    let mut numbered = events.iter().zip(1..);
    numbered.try_for_each(|(event, number)| check_one(event).map_err(|why| format!("event {number}: {why}")))
}

fn check_one(event: &Event) -> Result<(), String> {
    text("the type", &event.r#type, 1, 128)?;
    text("the subject", &event.subject, 1, 256)?;
    text("the content type", &event.content_type, 0, 128)?;
    if !event.content_type.is_ascii() {
        return Err(format!("the content type {:?} is not ASCII", event.content_type));
    }
    // Receivers would take id and type from the data, and not from the headers.
    let start = event.content_type.trim_start().get(..ENVELOPE.len());
    if start.is_some_and(|start| start.eq_ignore_ascii_case(ENVELOPE)) {
        return Err(format!(
            "the content type begins with {ENVELOPE}; give the data without that envelope"
        ));
    }
    if event.attributes.len() > MAX_ATTRIBUTES {
        let count = event.attributes.len();
        return Err(format!(
            "it has {count} attributes; give at most {MAX_ATTRIBUTES}"
        ));
    }
    for (name, value) in &event.attributes {
        text("an attribute's name", name, 1, 20)?;
        let plain = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9'));
        if !plain || RESERVED.split(' ').any(|reserved| reserved == name) {
            return Err(format!(
                "an attribute is named {name:?}; use a-z and 0-9, and none of: {RESERVED}"
            ));
        }
        text("an attribute's value", value, 0, 256)?;
    }
    Ok(())
}

fn text(what: &str, text: &str, least: usize, most: usize) -> Result<(), String> {
    if !(least..=most).contains(&text.len()) {
        return Err(format!("{what} has {} bytes; give {least} to {most}", text.len()));
    }
    match text.chars().find(|c| c.is_control()) {
        Some(found) => Err(format!("{what} holds the control character {found:?}; remove it")),
        None => Ok(()),
    }
}
