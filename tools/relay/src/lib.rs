//! Carries events from the feed or an outbox to Kafka, a webhook or stdout.
//!
//! [`run`] reads a batch from a [`Source`], gives its events to a [`Sink`], stores those that the sink refuses as dead
//! letters at the coordinator, and only then tells the source that they are done. It keeps nothing on disk.

mod cloudevents;
mod counters;
mod delivery;
mod engine;
mod feed;
mod kafka;
mod letters;
mod options;
mod outbox;
mod reporter;
mod sink;
mod source;
mod stdout;
mod webhook;

pub use counters::Counters;
pub use covenant_fault::{ConsumerPlan, ConsumerPoint};
pub use engine::run;
pub use feed::FeedSource;
pub use kafka::{KafkaSink, KafkaSource, KafkaTopic, SourcedId};
pub use options::{OnDead, Options};
pub use outbox::{QueueSource, SlotSource};
pub use reporter::Reporter;
pub use sink::{Sink, Undelivered};
pub use source::{Batch, Error, Metrics, Source};
pub use stdout::StdoutSink;
pub use webhook::{Webhook, WebhookSink};
