//! Parses the address of a topic and the operator's properties, and makes Kafka clients from them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use covenant_net::Secret;
use rdkafka::ClientContext;
use rdkafka::config::{ClientConfig, FromClientConfigAndContext};
use rdkafka::consumer::ConsumerContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};

/// The properties on which delivery and order depend, under each of their names. A file may not set them.
const RESERVED: &str = "bootstrap.servers metadata.broker.list acks request.required.acks enable.idempotence \
    enable.gapless.guarantee partitioner max.in.flight max.in.flight.requests.per.connection message.timeout.ms \
    delivery.timeout.ms retries message.send.max.retries transactional.id delivery.report.only.error batch.num.messages \
    group.id enable.auto.commit auto.commit.enable auto.offset.reset enable.partition.eof isolation.level";

pub(super) const REBUILD: &str = "TLS, SCRAM, gzip and zstd need the covenant binary from the package or the container image, or one built with `--features kafka-full`";

type Properties = BTreeMap<String, String>;

/// A topic, and how to reach its brokers.
#[derive(Clone)]
pub struct KafkaTopic {
    pub(super) name: String,
    pub(super) last_error: LastError,
    brokers: String,
    properties: Arc<Secret<Properties>>,
    /// The properties with which a client was last made.
    usable: Arc<Mutex<Option<Arc<Properties>>>>,
}

/// The operator's properties, and when the certificates and keys that they name were modified. A client reads both
/// only once, so it must be replaced when they change.
#[derive(PartialEq)]
pub(super) struct Version(Arc<Properties>, Vec<Option<SystemTime>>);

/// Keeps a client's last error. A refused login or certificate would otherwise show only as a timeout.
#[derive(Clone, Default)]
pub(super) struct LastError(Arc<Mutex<Option<String>>>);

impl LastError {
    /// Describes a failure of the topic, with the cause that the client reported.
    pub(super) fn explain(&self, topic: &str, error: &KafkaError) -> String {
        match &*lock(&self.0) {
            Some(cause) => format!("Kafka topic {topic}: {error}; the client's last error was: {cause}"),
            None => format!("Kafka topic {topic}: {error}"),
        }
    }

    pub(super) fn clear(&self) {
        *lock(&self.0) = None;
    }
}

impl ClientContext for LastError {
    fn error(&self, error: KafkaError, reason: &str) {
        tracing::warn!("Kafka: {reason}");
        // That error follows each of the others, and names no cause.
        if error.rdkafka_error_code() != Some(RDKafkaErrorCode::AllBrokersDown) {
            *lock(&self.0) = Some(reason.to_owned());
        }
    }
}

impl ConsumerContext for LastError {}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl KafkaTopic {
    /// Reads `kafka://HOST:PORT,.../TOPIC`, and properties of librdkafka with one `NAME=VALUE` per line.
    ///
    /// # Errors
    /// A message that says what is wrong. It never quotes a password.
    pub fn new(url: &str, properties: &str) -> Result<Self, String> {
        let parts = url.strip_prefix("kafka://").and_then(|rest| rest.split_once('/'));
        let (brokers, name) = parts.unwrap_or_default();
        if !consists_of(brokers, "._-:,[]") || !consists_of(name, "._-") || name.len() > 249 {
            return Err("give Kafka's address as kafka://HOST:PORT,.../TOPIC, with a topic of 1 to 249 letters, digits and ._-; \
                        credentials belong in --kafka-properties".into());
        }
        Ok(Self {
            name: name.to_owned(),
            last_error: LastError::default(),
            brokers: brokers.to_owned(),
            properties: Arc::new(Secret::fixed(parse(properties)?)),
            usable: Arc::default(),
        })
    }

    /// Takes the properties from this file instead, and follows its changes.
    ///
    /// # Errors
    /// The path, and why the file cannot be used.
    pub fn with_properties_file(self, path: &Path) -> Result<Self, String> {
        let properties = Arc::new(Secret::from_file(path, parse)?);
        Ok(Self { properties, ..self })
    }

    pub(super) fn version(&self) -> Version {
        let properties = self.properties.current();
        let files = properties.iter().filter(|(key, _)| key.ends_with(".location"));
        let modified = |(_, path)| std::fs::metadata(path).and_then(|file| file.modified()).ok();
        let times = files.map(modified).collect();
        Version(properties, times)
    }

    /// Makes a client with these defaults. If the operator's newest properties do not work, it uses the last that did.
    pub(super) fn client<T: FromClientConfigAndContext<LastError>>(
        &self,
        defaults: &[(&str, &str)],
    ) -> Result<T, String> {
        let (newest, mut usable) = (self.properties.current(), lock(&self.usable));
        match (self.create(defaults, &newest), usable.clone()) {
            (Ok(client), _) => {
                *usable = Some(newest);
                Ok(client)
            }
            (Err(why), Some(last)) if last != newest => {
                tracing::warn!("{why}. The last valid version stays in use");
                self.create(defaults, &last)
            }
            (Err(why), _) => Err(why),
        }
    }

    fn create<T: FromClientConfigAndContext<LastError>>(
        &self,
        defaults: &[(&str, &str)],
        properties: &Properties,
    ) -> Result<T, String> {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", &self.brokers)
            .set("client.id", "covenant");
        // In the newer group protocol the broker sets the session's timeout, and the client refuses to.
        let protocol = properties.get("group.protocol");
        let is_newer = protocol.is_some_and(|name| name.eq_ignore_ascii_case("consumer"));
        for (key, value) in defaults {
            if !(is_newer && *key == "session.timeout.ms") {
                config.set(*key, *value);
            }
        }
        config.extend(properties.clone());
        config
            .create_with_context(self.last_error.clone())
            .map_err(|error| {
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

fn consists_of(text: &str, signs: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || signs.contains(c))
}

fn parse(text: &str) -> Result<Properties, String> {
    let mut properties = Properties::new();
    let lines = text.lines().map(str::trim).zip(1..);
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
        properties.insert(key.to_owned(), value.trim().to_owned());
    }
    Ok(properties)
}
