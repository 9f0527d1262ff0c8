//! Carries events from the feed or an outbox to Kafka, a webhook or stdout.

mod sink;

pub use sink::{Sink, Undelivered};
