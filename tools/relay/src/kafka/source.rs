//! Reads events from Kafka as a member of a consumer group.
//!
//! A message that is not a valid event becomes a dead letter, and so does a range of messages that was deleted unread.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use covenant_proto::v1::{CommittedEvent, EventFilter};
use futures_util::FutureExt;
use rdkafka::consumer::{CommitMode, Consumer, StreamConsumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::{Message, Offset, TopicPartitionList};

use super::decode::{decode, stand_in};
use super::gaps::{Gaps, bounds};
use super::topic::{KafkaTopic, LastError, REBUILD, Version};
use crate::{Batch, Error, Source};

const BATCH_MESSAGES: usize = 1024;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a reader of a quiet topic looks for new partitions and new credentials.
const IDLE_CHECK: Duration = Duration::from_secs(1);

type Client = StreamConsumer<LastError>;

/// A topic as a source. A new group begins at the oldest message.
pub struct KafkaSource {
    consumer: Arc<Client>,
    version: Version,
    topic: KafkaTopic,
    group: String,
    filter: EventFilter,
    has_sourced_ids: bool,
    /// The events that were read and are not yet done, and each partition's next offset.
    batch: Batch,
    offsets: BTreeMap<i32, i64>,
    gaps: Gaps,
    has_failed: bool,
}

fn join(topic: &KafkaTopic, group: &str) -> Result<Arc<Client>, String> {
    let consumer: Client = topic.client(&[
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
    Ok(Arc::new(consumer))
}

impl KafkaSource {
    /// Joins `group`. The brokers need not be up.
    ///
    /// # Errors
    /// The client refuses a property.
    pub fn new(topic: &KafkaTopic, group: &str, filter: EventFilter) -> Result<Self, String> {
        Ok(Self {
            version: topic.version(),
            consumer: join(topic, group)?,
            topic: topic.clone(),
            group: group.to_owned(),
            filter,
            has_sourced_ids: false,
            batch: Batch::default(),
            offsets: BTreeMap::new(),
            gaps: Gaps::default(),
            has_failed: false,
        })
    }

    /// Gives each event a [`SourcedId`](super::SourcedId), so that equal ids from two sources stay apart.
    #[must_use]
    pub fn with_sourced_ids(mut self) -> Self {
        self.has_sourced_ids = true;
        self
    }

    /// Joins again if the credentials have changed. The new client reads again what was not committed.
    fn follow_properties(&mut self) {
        let version = self.topic.version();
        if version == self.version {
            return;
        }
        self.version = version;
        match join(&self.topic, &self.group) {
            Ok(new) => {
                let old = std::mem::replace(&mut self.consumer, new);
                // Leaving the group blocks, for long if the old login is refused.
                std::thread::spawn(|| drop(old));
                (self.batch, self.offsets, self.gaps) = Default::default();
            }
            Err(why) => tracing::warn!("{why}. The last valid version stays in use"),
        }
    }

    /// Waits for messages, for at most [`IDLE_CHECK`].
    async fn read(&mut self) -> Result<(), Error> {
        let consumer = Arc::clone(&self.consumer);
        let Ok(first) = tokio::time::timeout(IDLE_CHECK, consumer.recv()).await else {
            let assigned = consumer.assignment().map_err(|error| self.failed(&error))?;
            for one in assigned.elements() {
                self.gaps.see(one.partition(), None);
            }
            return Ok(());
        };
        let more = std::iter::from_fn(|| consumer.recv().now_or_never());
        for message in std::iter::once(first).chain(more).take(BATCH_MESSAGES) {
            let message = message.map_err(|error| self.failed(&error))?;
            self.add(&message);
        }
        Ok(())
    }

    fn add(&mut self, message: &impl Message) {
        let (partition, offset) = (message.partition(), message.offset());
        self.gaps.see(partition, Some(offset));
        self.offsets.insert(partition, offset + 1);
        match decode(message, &self.filter, self.has_sourced_ids) {
            Ok(event) => self.batch.events.extend(event),
            Err(why) => {
                let id = format!("{:.120}/{partition}/{offset}", self.topic.name);
                let data = message.payload().unwrap_or_default();
                self.add_letter(stand_in("MalformedKafkaMessage", id, data), why);
            }
        }
    }

    fn add_letter(&mut self, event: CommittedEvent, why: String) {
        self.batch.malformed.insert(self.batch.events.len(), why);
        self.batch.events.push(event);
    }

    /// Adds a dead letter for each gap. The group's position passes the gap only when that letter is stored.
    async fn add_gaps(&mut self) -> Result<(), Error> {
        let partitions = self.gaps.unchecked();
        if partitions.is_empty() {
            return Ok(());
        }
        let ask = move |consumer: &Client, topic: &str| bounds(consumer, topic, &partitions, PROBE_TIMEOUT);
        let bounds = self.blocking(ask).await?;
        for (partition, gap) in self.gaps.check(&bounds) {
            // A position is also committed in a quiet partition, or a later gap there would go unnoticed.
            self.offsets.entry(partition).or_insert(gap.end);
            let (first, last) = (gap.start, gap.end - 1);
            if !gap.is_empty() {
                let id = format!("{:.100}/{partition}/{first}-{last}", self.topic.name);
                let why = format!(
                    "Kafka deleted the offsets {first} to {last} of partition {partition} before this group read them; \
                     publish their events again, raise the topic's retention, and drop this dead letter"
                );
                self.add_letter(stand_in("DeletedKafkaMessages", id, &[]), why);
            } else if first > 0 {
                tracing::warn!(
                    "the group has no position in partition {partition}, so it begins at offset {first}; Kafka has \
                     deleted the earlier messages"
                );
            }
        }
        Ok(())
    }

    async fn blocking<T: Send + 'static>(
        &mut self,
        call: impl FnOnce(&Client, &str) -> KafkaResult<T> + Send + 'static,
    ) -> Result<T, Error> {
        let (consumer, topic) = (Arc::clone(&self.consumer), self.topic.name.clone());
        let result = tokio::task::spawn_blocking(move || call(&consumer, &topic)).await;
        result
            .unwrap_or(Err(KafkaError::Canceled))
            .inspect(|_| self.topic.last_error.clear())
            .map_err(|error| self.failed(&error))
    }

    fn failed(&mut self, error: &KafkaError) -> Error {
        use RDKafkaErrorCode::{BadCompression, BadMessage, NotImplemented};
        self.has_failed = true;
        let why = self.topic.last_error.explain(&self.topic.name, error);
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
        format!("/kafka/{}", self.topic.name)
    }

    async fn next(&mut self) -> Result<Batch, Error> {
        self.follow_properties();
        if std::mem::take(&mut self.has_failed) {
            // Probe the broker, because on a quiet topic no message would show that the failure is over.
            self.blocking(|consumer, topic| consumer.fetch_watermarks(topic, 0, PROBE_TIMEOUT))
                .await?;
            self.add_gaps().await?;
        } else {
            while self.offsets.is_empty() {
                self.read().await?;
                self.add_gaps().await?;
                self.follow_properties();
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
        let commit = |consumer: &Client, topic: &str| {
            let mut list = TopicPartitionList::new();
            for (partition, offset) in offsets {
                list.add_partition_offset(topic, partition, Offset::Offset(offset))?;
            }
            consumer.commit(&list, CommitMode::Sync)
        };
        self.blocking(commit).await
    }
}
