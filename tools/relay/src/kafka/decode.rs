//! Reads a Kafka message as a CloudEvent, in the binary or the structured mode.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use covenant_client::to_timestamp;
use covenant_proto::events::{MAX_EVENT_ID_BYTES, check};
use covenant_proto::v1::{CommittedEvent, Event, EventFilter};
use rdkafka::Message;
use rdkafka::message::Headers;
use serde_json::{Map, Value};

use super::SourcedId;
use crate::cloudevents::{FEED_SOURCE, PARTICIPANT, is_json};

/// How much of a malformed message its dead letter keeps.
const KEPT_BYTES: usize = 1024;
const CONTENT_TYPE: &str = "datacontenttype";

type Attributes = BTreeMap<String, String>;

fn headers(message: &impl Message) -> Option<Attributes> {
    let mut attributes = BTreeMap::new();
    for header in message.headers().into_iter().flat_map(Headers::iter) {
        let content_type = header
            .key
            .eq_ignore_ascii_case("content-type")
            .then_some(CONTENT_TYPE);
        if let Some(name) = content_type.or(header.key.strip_prefix("ce_")) {
            let value = str::from_utf8(header.value.unwrap_or_default()).ok()?;
            attributes.insert(name.to_owned(), value.to_owned());
        }
    }
    Some(attributes)
}

/// The attributes and the data of an event in the JSON format.
fn structured(payload: &[u8]) -> Result<(Attributes, Vec<u8>), String> {
    let mut members: Map<String, Value> = serde_json::from_slice(payload)
        .map_err(|_| "it is neither binary mode (the header ce_specversion) nor one JSON object")?;
    members.retain(|_, value| !value.is_null());
    let content_type = members.entry(CONTENT_TYPE).or_insert("application/json".into());
    let is_json = content_type.as_str().is_some_and(is_json);
    let data = match (members.remove("data"), members.remove("data_base64")) {
        (Some(_), Some(_)) => return Err("it has both data and data_base64".into()),
        (Some(Value::String(text)), None) if !is_json => text.into_bytes(),
        (Some(data), None) => data.to_string().into_bytes(),
        (None, Some(encoded)) => {
            let data = encoded
                .as_str()
                .and_then(|text| BASE64_STANDARD.decode(text).ok());
            data.ok_or("data_base64 is not base64")?
        }
        (None, None) => Vec::new(),
    };
    let attribute = |(name, value)| match value {
        Value::String(text) => (name, text),
        other => (name, other.to_string()),
    };
    Ok((members.into_iter().map(attribute).collect(), data))
}

fn parts(message: &impl Message) -> Result<(Attributes, Vec<u8>), String> {
    // The library panics at a header whose name is not UTF-8.
    let headers = catch_unwind(AssertUnwindSafe(|| headers(message)));
    let headers = headers.ok().flatten().ok_or("a header is not UTF-8")?;
    let content_type = headers.get(CONTENT_TYPE).map(|text| text.trim().to_lowercase());
    let is_envelope = content_type.is_some_and(|text| text.starts_with("application/cloudevents"));
    let payload = message.payload().unwrap_or_default();
    // Some producers of the structured mode set no headers at all.
    if is_envelope || !headers.contains_key("specversion") {
        return structured(payload);
    }
    Ok((headers, payload.to_vec()))
}

/// The event in a message, or `None` if it does not fit the filter.
pub(super) fn decode(
    message: &impl Message,
    filter: &EventFilter,
    with_source: bool,
) -> Result<Option<CommittedEvent>, String> {
    let (mut attributes, data) = parts(message)?;
    let mut take = |name: &str| {
        attributes
            .remove(name)
            .ok_or_else(|| format!("the attribute {name} is missing"))
    };
    if take("specversion")? != "1.0" {
        return Err("specversion is not 1.0".into());
    }
    let (r#type, subject) = (take("type")?, take("subject").unwrap_or_default());
    if !(filter.types.is_empty() || filter.types.contains(&r#type))
        || !subject.starts_with(&filter.subject_prefix)
    {
        return Ok(None);
    }
    let (id, source) = (take("id")?, take("source").unwrap_or_else(|_| FEED_SOURCE.into()));
    if !(1..=MAX_EVENT_ID_BYTES).contains(&id.len()) || !id.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return Err(format!(
            "the id is not 1 to {MAX_EVENT_ID_BYTES} printable ASCII characters"
        ));
    }
    let time = take("time")?.parse::<jiff::Timestamp>().ok();
    let millis = time.and_then(|time| time.as_millisecond().try_into().ok());
    let time = to_timestamp(millis.ok_or("the time is not an RFC 3339 time from 1970 on")?);
    let participant = take(PARTICIPANT).unwrap_or_default();
    let event = Event {
        r#type,
        subject,
        content_type: take(CONTENT_TYPE).unwrap_or_default(),
        data: data.into(),
        attributes,
    };
    check(std::slice::from_ref(&event))?;
    if participant.len() > covenant_client::MAX_ID_BYTES {
        return Err(format!("{PARTICIPANT} is longer than the name of a participant"));
    }
    Ok(Some(CommittedEvent {
        id: if with_source {
            SourcedId::of(&id, &source)
        } else {
            id
        },
        position: 0,
        time: Some(time),
        participant,
        event: Some(event),
    }))
}

/// The event that represents a malformed or deleted message as a dead letter. Its id says where the message is or was.
pub(super) fn stand_in(r#type: &str, id: String, data: &[u8]) -> CommittedEvent {
    let event = Event {
        r#type: r#type.to_owned(),
        subject: id.clone(),
        data: data.iter().copied().take(KEPT_BYTES).collect(),
        ..Event::default()
    };
    CommittedEvent {
        id,
        event: Some(event),
        ..CommittedEvent::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn structured_data_is_json_text_or_base64() {
        for (members, expected) in [
            (
                r#""data":{"a":9223372036854775807}"#,
                Some(r#"{"a":9223372036854775807}"#),
            ),
            (r#""data":"x""#, Some(r#""x""#)),
            (r#""datacontenttype":"text/plain","data":"x""#, Some("x")),
            (r#""data":null,"data_base64":"eA==""#, Some("x")),
            (r#""data":1,"data_base64":"eA==""#, None),
            (r#""data_base64":1"#, None),
        ] {
            let data = structured(format!("{{{members}}}").as_bytes())
                .ok()
                .map(|(_, data)| data);
            assert_eq!(data.as_deref(), expected.map(str::as_bytes), "{members}");
        }
    }
}
