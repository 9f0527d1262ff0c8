//! Parses the address of a topic and the operator's properties, and makes Kafka clients from them.

use rdkafka::config::{ClientConfig, FromClientConfig};
use rdkafka::error::KafkaError;

/// The properties on which delivery and order depend, under each of their names. A file may not set them.
const RESERVED: &str = "bootstrap.servers metadata.broker.list acks request.required.acks enable.idempotence \
    enable.gapless.guarantee partitioner max.in.flight max.in.flight.requests.per.connection message.timeout.ms \
    delivery.timeout.ms retries message.send.max.retries transactional.id delivery.report.only.error batch.num.messages \
    group.id enable.auto.commit auto.commit.enable auto.offset.reset enable.partition.eof isolation.level";

pub(super) const REBUILD: &str =
    "TLS, SCRAM, gzip and zstd need a covenant that was built with `--features kafka-full`";

/// A topic, and how to reach its brokers.
pub struct KafkaTopic {
    pub(super) name: String,
    config: ClientConfig,
}

impl KafkaTopic {
    /// Reads `kafka://HOST:PORT,.../TOPIC`, and properties of librdkafka with one `NAME=VALUE` per line.
    ///
    /// # Errors
    /// A message that says what is wrong. It never quotes a password.
    pub fn new(url: &str, properties: &str) -> Result<Self, String> {
        let consists_of = |text: &str, signs: &str| {
            !text.is_empty()
                && text
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || signs.contains(c))
        };
        let parts = url.strip_prefix("kafka://").and_then(|rest| rest.split_once('/'));
        let (brokers, name) = parts.unwrap_or_default();
        if !consists_of(brokers, "._-:,[]") || !consists_of(name, "._-") || name.len() > 249 {
            return Err("give Kafka's address as kafka://HOST:PORT,.../TOPIC, with a topic of 1 to 249 letters, digits and ._-; \
                        credentials belong in --kafka-properties".into());
        }
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", brokers)
            .set("client.id", "covenant");
        let lines = properties.lines().map(str::trim).zip(1..);
        for (line, number) in lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')) {
            // Errors quote the name. In a line with another separator, the text before '=' could hold a password.
            let is_name = |key: &str| consists_of(key.trim(), "._") && !key.contains(char::is_uppercase);
            let Some((key, value)) = line.split_once('=').filter(|(key, _)| is_name(key)) else {
                return Err(format!(
                    "line {number} of the Kafka properties is not NAME=VALUE with a name in lower case"
                ));
            };
            let key = key.trim();
            if RESERVED
                .split(' ')
                .any(|own| own == key.trim_start_matches("topic."))
            {
                return Err(format!(
                    "the Kafka property {key} is set by Covenant; remove it from the file"
                ));
            }
            config.set(key, value.trim());
        }
        let name = name.to_owned();
        Ok(Self { name, config })
    }

    /// Makes a client with these properties. The operator's own values take precedence.
    pub(super) fn client<T: FromClientConfig>(&self, properties: &[(&str, &str)]) -> Result<T, String> {
        let mut config = self.config.clone();
        for (key, value) in properties {
            config.set(*key, self.config.get(key).unwrap_or(value));
        }
        config.create().map_err(|error| {
            let why = match error {
                // The whole error would show the value.
                KafkaError::ClientConfig(_, why, ..) => why,
                other => other.to_string(),
            };
            if why.contains("build") && !cfg!(feature = "kafka-full") {
                return format!("Kafka properties: {why}; {REBUILD}");
            }
            format!("Kafka properties: {why}")
        })
    }
}
