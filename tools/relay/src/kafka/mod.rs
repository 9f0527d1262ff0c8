//! Writes events to a Kafka topic as CloudEvents, and reads them back.

mod decode;
mod gaps;
mod sink;
mod source;
mod sourced_id;
mod topic;

pub use sink::KafkaSink;
pub use source::KafkaSource;
pub use sourced_id::SourcedId;
pub use topic::KafkaTopic;
