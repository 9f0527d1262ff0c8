//! Writes an event as CloudEvents 1.0: as headers for the binary mode, and as JSON for the structured mode.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use covenant_proto::v1::{CommittedEvent, Event};
use serde_json::{Value, json};

/// The `source` attribute of the feed's events, unless the operator sets another.
pub(crate) const FEED_SOURCE: &str = "/covenant";
/// The extension attribute that names the participant that added an event.
pub(crate) const PARTICIPANT: &str = "covenantparticipant";

pub(crate) fn content(event: &CommittedEvent) -> &Event {
    static EMPTY: LazyLock<Event> = LazyLock::new(Event::default);
    event.event.as_ref().unwrap_or(&EMPTY)
}

fn attributes(event: &CommittedEvent, source: &str) -> BTreeMap<String, String> {
    let content = content(event);
    let time = event
        .time
        .and_then(|time| jiff::Timestamp::new(time.seconds, time.nanos).ok());
    let time = time.map(|time| format!("{time:.3}")).unwrap_or_default();
    let own = [
        ("specversion", "1.0"),
        ("id", &event.id),
        ("source", source),
        ("type", &content.r#type),
        ("subject", &content.subject),
        ("datacontenttype", &content.content_type),
        ("time", &time),
        (PARTICIPANT, &event.participant),
    ];
    let mut all = content.attributes.clone();
    // Remove a caller's own value, so that a caller cannot pose as a participant.
    all.remove(PARTICIPANT);
    let own = own.into_iter().filter(|(_, value)| !value.is_empty());
    all.extend(own.map(|(name, value)| (name.to_owned(), value.to_owned())));
    all
}

/// The headers of the binary mode. Each protocol binding has its own prefix and encoding.
pub(crate) fn headers(
    event: &CommittedEvent,
    source: &str,
    prefix: &str,
    encode: impl Fn(&str) -> String,
) -> Vec<(String, String)> {
    let header = |(name, value): (String, String)| match name.as_str() {
        "datacontenttype" => ("content-type".to_owned(), value),
        _ => (format!("{prefix}{name}"), encode(&value)),
    };
    attributes(event, source).into_iter().map(header).collect()
}

pub(crate) fn is_json(content_type: &str) -> bool {
    let media_type = content_type.split(';').next().unwrap_or_default();
    let media_type = media_type.trim().to_lowercase();
    media_type.ends_with("/json") || media_type.ends_with("+json")
}

/// The event in the JSON format of CloudEvents: one line, without its line end.
///
/// Valid JSON with a JSON content type goes into `data`. Anything else goes into `data_base64`.
#[must_use]
pub(crate) fn structured(event: &CommittedEvent, source: &str) -> String {
    let Event {
        content_type, data, ..
    } = content(event);
    let member = if data.is_empty() {
        String::new()
    } else if is_json(content_type) && serde_json::from_slice::<Value>(data).is_ok() {
        // Copied as text, because parsing would round long numbers.
        format!(
            ",\"data\":{}",
            String::from_utf8_lossy(data).replace(['\r', '\n'], "")
        )
    } else {
        format!(",\"data_base64\":\"{}\"", BASE64_STANDARD.encode(data))
    };
    let mut line = json!(attributes(event, source)).to_string();
    line.insert_str(line.len() - 1, &member);
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_data_keeps_its_digits_and_other_data_is_base64() {
        for (content_type, data, end) in [
            (
                "a/b+JSON; x=y",
                "[\r\n18446744073709551617.10]",
                r#""data":[18446744073709551617.10]}"#,
            ),
            ("application/json", "1}", r#""data_base64":"MX0="}"#),
            ("", "1", r#""data_base64":"MQ=="}"#),
            ("", "", r#"{"source":"/s","specversion":"1.0"}"#),
        ] {
            let event = Some(Event {
                content_type: content_type.into(),
                data: data.into(),
                ..Event::default()
            });
            let line = structured(
                &CommittedEvent {
                    event,
                    ..CommittedEvent::default()
                },
                "/s",
            );
            assert!(line.ends_with(end), "{line}");
        }
    }
}
