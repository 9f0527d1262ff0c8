//! Reads events from Kafka as a member of a consumer group. A message that is not a valid event becomes a dead letter.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use covenant_client::to_timestamp;
use covenant_proto::events::{MAX_EVENT_ID_BYTES, check};
use covenant_proto::v1::{CommittedEvent, Event, EventFilter};
use futures_util::FutureExt;
use rdkafka::consumer::{CommitMode, Consumer, StreamConsumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::Headers;
use rdkafka::{Message, Offset, TopicPartitionList};

use super::topic::{KafkaTopic, REBUILD};
use crate::cloudevents::PARTICIPANT;
use crate::{Batch, Error, Source};

const BATCH_MESSAGES: usize = 1024;
/// How much of a malformed message its dead letter keeps.
const KEPT_BYTES: usize = 1024;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// A topic as a source. A new group begins at the oldest message.
pub struct KafkaSource {
    consumer: Arc<StreamConsumer>,
    topic: String,
    filter: EventFilter,
    /// The events that were read and are not yet done, and each partition's next offset.
    batch: Batch,
    offsets: BTreeMap<i32, i64>,
    has_failed: bool,
}

impl KafkaSource {
    /// Joins `group`. The brokers need not be up.
    ///
    /// # Errors
    /// The client refuses a property.
    pub fn new(topic: &KafkaTopic, group: &str, filter: EventFilter) -> Result<Self, String> {
        let consumer: StreamConsumer = topic.client(&[
            ("group.id", group),
            ("enable.auto.commit", "false"),
            ("auto.offset.reset", "earliest"),
            // These bound how long a crashed member keeps its partitions, and how long a new topic goes unnoticed.
            ("session.timeout.ms", "10000"),
            ("topic.metadata.refresh.interval.ms", "10000"),
        ])?;
        consumer
            .subscribe(&[&topic.name])
            .map_err(|error| error.to_string())?;
        Ok(Self {
            consumer: Arc::new(consumer),
            topic: topic.name.clone(),
            filter,
            batch: Batch::default(),
            offsets: BTreeMap::new(),
            has_failed: false,
        })
    }

    fn add(&mut self, message: &impl Message) {
        self.offsets.insert(message.partition(), message.offset() + 1);
        match decode(message, &self.filter) {
            Ok(event) => self.batch.events.extend(event),
            Err(why) => {
                self.batch.malformed.insert(self.batch.events.len(), why);
                self.batch.events.push(stand_in(message));
            }
        }
    }

    async fn blocking(
        &mut self,
        call: impl FnOnce(&StreamConsumer, &str) -> KafkaResult<()> + Send + 'static,
    ) -> Result<(), Error> {
        let (consumer, topic) = (Arc::clone(&self.consumer), self.topic.clone());
        let result = tokio::task::spawn_blocking(move || call(&consumer, &topic)).await;
        result
            .unwrap_or(Err(KafkaError::Canceled))
            .map_err(|error| self.failed(&error))
    }

    fn failed(&mut self, error: &KafkaError) -> Error {
        use RDKafkaErrorCode::{BadCompression, BadMessage, NotImplemented};
        self.has_failed = true;
        let why = format!("Kafka topic {}: {error}", self.topic);
        // The client skips messages that it cannot unpack, so going on would lose them.
        let message = match error {
            KafkaError::MessageConsumption(NotImplemented) => format!("{why}; {REBUILD}"),
            KafkaError::MessageConsumption(BadCompression | BadMessage)
            | KafkaError::MessageConsumptionFatal(_) => why,
            _ => return Error::Again(why),
        };
        let code = "KAFKA_UNREADABLE";
        Error::Fatal { code, message }
    }
}

impl Source for KafkaSource {
    fn uri(&self) -> String {
        format!("/kafka/{}", self.topic)
    }

    async fn next(&mut self) -> Result<Batch, Error> {
        if std::mem::take(&mut self.has_failed) {
            // Probe the broker, because on a quiet topic no message would show that the failure is over.
            self.blocking(|consumer, topic| consumer.fetch_watermarks(topic, 0, PROBE_TIMEOUT).map(drop))
                .await?;
        } else if self.offsets.is_empty() {
            let consumer = Arc::clone(&self.consumer);
            let first = consumer.recv().await;
            let more = std::iter::from_fn(|| consumer.recv().now_or_never());
            for message in std::iter::once(first).chain(more).take(BATCH_MESSAGES) {
                let message = message.map_err(|error| self.failed(&error))?;
                self.add(&message);
            }
        }
        Ok(self.batch.clone())
    }

    async fn done(&mut self, finished: &[bool]) -> Result<(), Error> {
        if finished.contains(&false) || self.offsets.is_empty() {
            return Ok(());
        }
        self.batch = Batch::default();
        // A failed commit is not retried, since the partitions may have moved. That only causes repeated events.
        let offsets = std::mem::take(&mut self.offsets);
        let commit = |consumer: &StreamConsumer, topic: &str| {
            let mut list = TopicPartitionList::new();
            for (partition, offset) in offsets {
                list.add_partition_offset(topic, partition, Offset::Offset(offset))?;
            }
            consumer.commit(&list, CommitMode::Sync)
        };
        self.blocking(commit).await
    }
}

fn attributes(message: &impl Message) -> Option<BTreeMap<String, String>> {
    let mut attributes = BTreeMap::new();
    for header in message.headers().into_iter().flat_map(Headers::iter) {
        let content_type = (header.key == "content-type").then_some("datacontenttype");
        if let Some(name) = content_type.or(header.key.strip_prefix("ce_")) {
            let value = str::from_utf8(header.value.unwrap_or_default()).ok()?;
            attributes.insert(name.to_owned(), value.to_owned());
        }
    }
    Some(attributes)
}

/// The event in a message, or `None` if it does not fit the filter.
fn decode(message: &impl Message, filter: &EventFilter) -> Result<Option<CommittedEvent>, String> {
    // The library panics at a header whose name is not UTF-8.
    let attributes = catch_unwind(AssertUnwindSafe(|| attributes(message)));
    let mut attributes = attributes.ok().flatten().ok_or("a header is not UTF-8")?;
    attributes.remove("source");
    let mut take = |name: &str| {
        attributes
            .remove(name)
            .ok_or_else(|| format!("the header ce_{name} is missing"))
    };
    if take("specversion")? != "1.0" {
        return Err("ce_specversion is not 1.0".into());
    }
    let (r#type, subject) = (take("type")?, take("subject").unwrap_or_default());
    if !(filter.types.is_empty() || filter.types.contains(&r#type))
        || !subject.starts_with(&filter.subject_prefix)
    {
        return Ok(None);
    }
    let id = take("id")?;
    if !(1..=MAX_EVENT_ID_BYTES).contains(&id.len()) || !id.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return Err(format!(
            "ce_id is not 1 to {MAX_EVENT_ID_BYTES} printable ASCII characters"
        ));
    }
    let time = take("time")?.parse::<jiff::Timestamp>().ok();
    let millis = time.and_then(|time| time.as_millisecond().try_into().ok());
    let time = to_timestamp(millis.ok_or("ce_time is not an RFC 3339 time from 1970 on")?);
    let participant = take(PARTICIPANT).unwrap_or_default();
    let event = Event {
        r#type,
        subject,
        content_type: take("datacontenttype").unwrap_or_default(),
        data: message.payload().unwrap_or_default().to_vec().into(),
        attributes,
    };
    check(std::slice::from_ref(&event))?;
    if participant.len() > covenant_client::MAX_ID_BYTES {
        return Err(format!(
            "ce_{PARTICIPANT} is longer than the name of a participant"
        ));
    }
    Ok(Some(CommittedEvent {
        id,
        position: 0,
        time: Some(time),
        participant,
        event: Some(event),
    }))
}

/// The event that represents a malformed message as a dead letter. Its id says where the full message is.
fn stand_in(message: &impl Message) -> CommittedEvent {
    let id = format!(
        "{:.120}/{}/{}",
        message.topic(),
        message.partition(),
        message.offset()
    );
    let data = message.payload().unwrap_or_default();
    let event = Event {
        r#type: "MalformedKafkaMessage".to_owned(),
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
