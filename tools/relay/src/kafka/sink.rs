//! Publishes events to Kafka, with the subject as the key.
//!
//! A batch is sent at once through a producer that stops at its first failure, so no event overtakes a failed one. The
//! rest goes through a second producer, one message per request: a broker refuses a request as a whole, so only then is
//! the refused event known.

use std::sync::Mutex;
use std::time::Duration;

use covenant_proto::v1::CommittedEvent;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord, Producer};
use tokio::time::{Instant, timeout_at};

use super::topic::{KafkaTopic, LastError, Version, lock};
use crate::cloudevents::{self, content};
use crate::{Sink, Undelivered};

type Properties = &'static [(&'static str, &'static str)];

const ALWAYS: Properties = &[
    ("acks", "all"),
    ("enable.idempotence", "true"),
    // Chooses the same partition for a key as Java's client.
    ("partitioner", "murmur2_random"),
];
const BATCHES: Properties = &[
    ("enable.gapless.guarantee", "true"),
    // That guarantee does not cover messages that time out, nor requests that are already sent.
    ("message.timeout.ms", "0"),
    ("max.in.flight", "1"),
];
const SINGLES: Properties = &[("batch.num.messages", "1"), ("message.timeout.ms", "10000")];
const BATCH_TIMEOUT: Duration = Duration::from_secs(10);

/// A sink that publishes to a Kafka topic. An event is confirmed when all in-sync replicas have it.
pub struct KafkaSink {
    topic: KafkaTopic,
    source: String,
    batches: Slot,
    singles: Slot,
}

struct Slot(Properties, Mutex<Option<(Version, FutureProducer<LastError>)>>);

impl Slot {
    /// The producer. It is replaced after a fatal error, and when the credentials change.
    fn get(&self, topic: &KafkaTopic) -> Result<FutureProducer<LastError>, String> {
        let (mut slot, version) = (lock(&self.1), topic.version());
        let create = || topic.client(&[ALWAYS, self.0].concat());
        let old = slot
            .take()
            .filter(|(_, old)| old.client().fatal_error().is_none());
        let producer = match old {
            Some((seen, old)) if seen == version => old,
            Some((_, old)) => create().unwrap_or_else(|why| {
                tracing::warn!("{why}. The last valid version stays in use");
                old
            }),
            None => create()?,
        };
        *slot = Some((version, producer.clone()));
        Ok(producer)
    }

    /// Ends the producer, and with it the messages that it has not sent.
    async fn discard(&self) {
        let producer = lock(&self.1).take();
        let _ = tokio::task::spawn_blocking(|| drop(producer)).await;
    }
}

impl KafkaSink {
    /// `source` is the events' `source` attribute. The brokers need not be up.
    ///
    /// # Errors
    /// The client refuses a property.
    pub fn new(topic: KafkaTopic, source: String) -> Result<Self, String> {
        let [batches, singles] = [BATCHES, SINGLES].map(|properties| Slot(properties, Mutex::default()));
        batches.get(&topic).map(drop)?;
        Ok(Self {
            topic,
            source,
            batches,
            singles,
        })
    }

    fn record<'a>(&'a self, event: &'a CommittedEvent) -> FutureRecord<'a, String, [u8]> {
        let mut headers = OwnedHeaders::new();
        for (key, value) in &cloudevents::headers(event, &self.source, "ce_", str::to_owned) {
            let value = Some(value);
            headers = headers.insert(Header { key, value });
        }
        let record = FutureRecord::to(&self.topic.name).headers(headers);
        // Send empty data as an empty value: a missing value would delete the subject from a compacted topic.
        record
            .key(&content(event).subject)
            .payload(&content(event).data[..])
    }
}

impl Sink for KafkaSink {
    async fn deliver(&self, event: &CommittedEvent) -> Result<(), Undelivered> {
        use RDKafkaErrorCode::{InvalidRecord, MessageBatchTooLarge, MessageSizeTooLarge};
        let outage = |why| Undelivered::Outage { why, after: None };
        let producer = self.singles.get(&self.topic).map_err(outage)?;
        let Err((error, _)) = producer.send(self.record(event), Duration::ZERO).await else {
            self.topic.last_error.clear();
            return Ok(());
        };
        let why = self.topic.last_error.explain(&self.topic.name, &error);
        Err(match error {
            KafkaError::MessageProduction(InvalidRecord | MessageBatchTooLarge | MessageSizeTooLarge) => {
                Undelivered::Refused(why)
            }
            _ => outage(why),
        })
    }

    async fn deliver_many(&self, events: &[&CommittedEvent]) -> Option<usize> {
        let producer = self.batches.get(&self.topic).ok()?;
        let reports: Vec<_> = events
            .iter()
            .map_while(move |event| producer.send_result(self.record(event)).ok())
            .collect();
        let (until, queued) = (Instant::now() + BATCH_TIMEOUT, reports.len());
        for (confirmed, report) in reports.into_iter().enumerate() {
            if !matches!(timeout_at(until, report).await, Ok(Ok(Ok(_)))) {
                self.batches.discard().await;
                return Some(confirmed);
            }
        }
        self.topic.last_error.clear();
        Some(queued)
    }
}
