//! Reads and acknowledges events. Each read is a subscription that ends after one frame.

use std::collections::BTreeMap;

use covenant_proto::v1::{self, feed_place::Place};
use http::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::max_wait;
use crate::call::{Call, DEFAULT_WAIT};
use crate::json::payload::Payload;
use crate::json::values::{Duration, Time, text};
use crate::route::{Answer, Nothing, Route};

const SUBSCRIBE: &str = "/covenant.v1.EventService/Subscribe";

pub(super) fn routes() -> Vec<Route> {
    let events = [(200, "The next events. There may be none.")];
    vec![
        Route::new(Method::GET, "/v1/events", SUBSCRIBE, |call, query, _: Nothing| read(call, query))
            .named("read_events", "Reads events after a position. The coordinator stores nothing about the reader.")
            .gives(&events).with_pages(),
        // A read creates the consumer and ends its earlier subscription, so it is not a GET.
        Route::new(Method::POST, "/v1/consumers/{name}/read", SUBSCRIBE, |call, query, _: Nothing| read(call, query))
            .named("consume_events", "Reads the events that a consumer has not acknowledged. A new name creates a consumer. Only its latest read can be acknowledged.")
            .gives(&events)
            .with_pages(),
        Route::new(Method::POST, "/v1/consumers/{name}/acknowledge", "/covenant.v1.EventService/Acknowledge", acknowledge)
            .named("acknowledge_events", "Moves a consumer's position forward.")
            .gives(&[(200, "The position is on disk.")]),
    ]
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Reading {
    /// Begin after this position instead of at the oldest event. A consumer that exists begins at its own position.
    after: Option<u64>,
    /// Only events of these types, separated by commas.
    types: Option<String>,
    /// Only events whose subject begins with this.
    subject_prefix: Option<String>,
    /// How long to wait if there is no new event; at most 120s. By default the answer comes at once.
    max_wait: Option<Duration>,
}

/// A part of the feed.
#[derive(Serialize, JsonSchema)]
struct Events {
    /// At most 1,024, in the order of the decisions.
    events: Vec<Event>,
    /// How far this read got, also over events that do not match. Acknowledge it, or give it as `after`.
    position: u64,
    /// The position of the newest event in the feed.
    newest: u64,
    /// What an acknowledgement must name; null without a consumer.
    subscription: Option<u64>,
}

/// An event whose transaction committed. Its data is in one of `json`, `text` and `base64`.
#[derive(Serialize, JsonSchema)]
struct Event {
    /// `TRANSACTION_ID/NUMBER`; the same in every delivery.
    id: String,
    /// Its position in the feed.
    position: u64,
    /// When its transaction was decided.
    time: Option<Time>,
    /// The participant that added it; null if the caller did.
    participant: Option<String>,
    r#type: String,
    subject: String,
    content_type: Option<String>,
    #[serde(flatten)]
    data: Payload,
    attributes: BTreeMap<String, String>,
}

async fn read(mut call: Call, query: Reading) -> Answer<Events> {
    let time = max_wait(query.max_wait)?;
    let types = query.types.iter().flat_map(|types| types.split_terminator(','));
    let request = v1::SubscribeRequest {
        consumer: call.name.clone(),
        filter: Some(v1::EventFilter {
            types: types.map(str::to_owned).collect(),
            subject_prefix: query.subject_prefix.unwrap_or_default(),
        }),
        start: Some(v1::FeedPlace {
            place: query.after.map(Place::After),
        }),
    };
    let (mut frame, mut stream): (v1::SubscribeResponse, _) = call.open(request).await?;
    let time = if frame.position < frame.newest {
        Some(DEFAULT_WAIT)
    } else {
        time
    };
    if let Some(time) = time
        && let Ok(next) = tokio::time::timeout(time, stream.message()).await
    {
        frame = next?.unwrap_or(frame);
    }
    let events = Events {
        events: frame.events.into_iter().map(event).collect(),
        position: frame.position,
        newest: frame.newest,
        subscription: Some(frame.subscription).filter(|number| *number != 0),
    };
    Ok((200, events))
}

fn event(one: v1::CommittedEvent) -> Event {
    let event = one.event.unwrap_or_default();
    Event {
        id: one.id,
        position: one.position,
        time: Time::of(one.time),
        participant: text(one.participant),
        r#type: event.r#type,
        subject: event.subject,
        content_type: text(event.content_type),
        data: Payload::of(&event.data),
        attributes: event.attributes,
    }
}

/// How far a consumer has processed the feed.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Acknowledgement {
    /// The `subscription` of the consumer's latest read.
    subscription: u64,
    /// The `position` of that read, or of one of its events. Every event up to it has been processed.
    position: u64,
}

async fn acknowledge(mut call: Call, _: Nothing, body: Acknowledgement) -> Answer<Nothing> {
    let request = v1::AcknowledgeRequest {
        consumer: call.name.clone(),
        subscription: body.subscription,
        position: body.position,
    };
    let v1::AcknowledgeResponse {} = call.send(request).await?;
    Ok((200, Nothing {}))
}
