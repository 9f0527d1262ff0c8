//! Writes events to a Kafka topic and reads them back, in the binary mode of CloudEvents.

mod sink;
mod source;
mod topic;

pub use sink::KafkaSink;
pub use source::KafkaSource;
pub use topic::KafkaTopic;
