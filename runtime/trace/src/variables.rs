//! Reads the `OTEL_*` environment variables of the OpenTelemetry specification.
//!
//! Platforms set them for every program, so a value that cannot be used here is a warning and never stops a start.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use covenant_net::external::{Settings, Trust};
use http::{HeaderMap, HeaderName, HeaderValue};
use opentelemetry::KeyValue;
use opentelemetry_otlp::OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT;
use opentelemetry_sdk::Resource;
use percent_encoding::percent_decode_str;

use crate::{MAX_BATCH, MAX_QUEUED, OFF, PERIOD, is_endpoint};

const SIZES: RangeInclusive<u32> = 1..=1_000_000;

/// The `OTEL_*` variables that are set and not empty.
pub struct Variables(BTreeMap<String, String>);

impl Variables {
    /// Picks the `OTEL_*` variables from these names and values.
    pub fn new(all: impl IntoIterator<Item = (String, String)>) -> Self {
        let is_set = |(name, value): &(String, String)| name.starts_with("OTEL_") && !value.trim().is_empty();
        Self(all.into_iter().filter(is_set).collect())
    }

    /// Reads this process's environment.
    #[must_use]
    pub fn of_process() -> Self {
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        Self::new(std::env::vars_os().map(|(name, value)| (text(name), text(value))))
    }

    /// The name of the variable that sets the endpoint, and the collector's address or [`OFF`]. `None` if it is unset
    /// or invalid.
    #[must_use]
    pub fn endpoint(&self) -> Option<(String, String)> {
        for (name, off) in [("OTEL_SDK_DISABLED", "true"), ("OTEL_TRACES_EXPORTER", "none")] {
            if self.is(name, off) {
                return Some((name.to_owned(), OFF.to_owned()));
            }
        }
        let name = self.otlp("ENDPOINT");
        let mut address = self.get(&name)?.to_owned();
        if address != OFF && !address.contains("://") && self.is(&self.otlp("INSECURE"), "true") {
            address.insert_str(0, "http://");
        }
        if address == OFF || is_endpoint(&address) {
            return Some((name, address));
        }
        tracing::warn!(
            "{name} is '{address}' and is ignored: give an OTLP/gRPC collector as https://HOST:PORT or http://HOST:PORT"
        );
        None
    }

    pub(crate) fn warn_of_unsupported(&self) {
        for (name, only) in [
            (&*self.otlp("PROTOCOL"), "grpc"),
            (&*self.otlp("COMPRESSION"), "none"),
            ("OTEL_TRACES_EXPORTER", "otlp"),
            ("OTEL_TRACES_SAMPLER", "parentbased_always_off"),
        ] {
            if let Some(value) = self.get(name).filter(|_| !self.is(name, only)) {
                tracing::warn!("{name} is '{value}' and is ignored: '{only}' is used");
            }
        }
    }

    pub(crate) fn resource(&self, service: &str, instance: &str) -> Resource {
        let attribute = |(key, value): (&str, &str)| KeyValue::new(key.to_owned(), value.to_owned());
        let version = ("service.version", env!("CARGO_PKG_VERSION"));
        let ours = [
            ("service.name", service),
            ("service.instance.id", instance),
            version,
        ];
        let given = self.pairs("OTEL_RESOURCE_ATTRIBUTES", |key, value| {
            Some(attribute((key, value)))
        });
        let named = self.get("OTEL_SERVICE_NAME").map(|name| ("service.name", name));
        Resource::builder()
            .with_attributes(ours.map(attribute))
            .with_attributes(given)
            .with_attributes(named.map(attribute))
            .build()
    }

    pub(crate) fn tls(&self) -> Settings {
        let file = |option| self.get(&self.otlp(option)).map(PathBuf::from);
        Settings {
            trust: file("CERTIFICATE").map_or(Trust::System, Trust::File),
            checks_host: true,
            certificate: file("CLIENT_CERTIFICATE"),
            key: file("CLIENT_KEY"),
        }
    }

    pub(crate) fn headers(&self) -> HeaderMap {
        HeaderMap::from_iter(self.pairs(&self.otlp("HEADERS"), |key, value| {
            let mut value = value.parse::<HeaderValue>().ok()?;
            value.set_sensitive(true);
            Some((key.parse::<HeaderName>().ok()?, value))
        }))
    }

    /// The timeout of one export: the shorter of the two variables, where 0 means none.
    pub(crate) fn timeout(&self) -> Duration {
        let set = [&self.otlp("TIMEOUT"), "OTEL_BSP_EXPORT_TIMEOUT"].map(|name| self.duration(name));
        let limit = |time: Duration| if time.is_zero() { Duration::MAX } else { time };
        let shortest = set.into_iter().flatten().map(limit).min();
        shortest.unwrap_or(OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT)
    }

    pub(crate) fn period(&self) -> Duration {
        self.duration("OTEL_BSP_SCHEDULE_DELAY").unwrap_or(PERIOD)
    }

    pub(crate) fn queue_size(&self) -> usize {
        let set = self.number("OTEL_BSP_MAX_QUEUE_SIZE", SIZES);
        set.map_or(MAX_QUEUED, |size| size as usize)
    }

    pub(crate) fn batch_size(&self) -> usize {
        let set = self.number("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", SIZES);
        set.map_or(MAX_BATCH, |size| size as usize).min(self.queue_size())
    }

    /// The variable of an exporter option: the one for traces if it is set, else the general one.
    fn otlp(&self, option: &str) -> String {
        Some(format!("OTEL_EXPORTER_OTLP_TRACES_{option}"))
            .filter(|name| self.0.contains_key(name))
            .unwrap_or_else(|| format!("OTEL_EXPORTER_OTLP_{option}"))
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|value| value.trim())
    }

    fn is(&self, name: &str, word: &str) -> bool {
        self.get(name).is_some_and(|set| set.eq_ignore_ascii_case(word))
    }

    fn duration(&self, name: &str) -> Option<Duration> {
        Some(Duration::from_millis(self.number(name, 0..=u32::MAX)?.into()))
    }

    fn number(&self, name: &str, bounds: RangeInclusive<u32>) -> Option<u32> {
        let text = self.get(name)?;
        let number = text.parse().ok().filter(|number| bounds.contains(number));
        if number.is_none() {
            let (least, most) = bounds.into_inner();
            tracing::warn!("{name} is '{text}' and is ignored: give a whole number from {least} to {most}");
        }
        number
    }

    /// Reads `KEY=VALUE,KEY=VALUE` with percent-encoded values. They may be secrets, so no warning shows them.
    fn pairs<T>(&self, name: &str, make: impl Fn(&str, &str) -> Option<T>) -> Vec<T> {
        let read = |pair: &str| {
            let (key, value) = pair.split_once('=')?;
            make(key.trim(), &percent_decode_str(value.trim()).decode_utf8().ok()?)
        };
        let mut pairs = Vec::new();
        for (pair, place) in self.get(name).unwrap_or_default().split_terminator(',').zip(1..) {
            match read(pair) {
                Some(pair) => pairs.push(pair),
                None => tracing::warn!("item {place} of {name} is ignored: give KEY=VALUE,KEY=VALUE"),
            }
        }
        pairs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_endpoint_follows_the_precedence_of_the_specification() {
        for (name, value, expected) in [
            (
                "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT",
                "http://b:2",
                Some("http://b:2"),
            ),
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "", None),
            ("OTEL_EXPORTER_OTLP_INSECURE", "true", Some("http://a:1")),
            ("OTEL_SDK_DISABLED", "TRUE", Some(OFF)),
            ("OTEL_SDK_DISABLED", "false", None),
            ("OTEL_TRACES_EXPORTER", "none", Some(OFF)),
        ] {
            let set = [("OTEL_EXPORTER_OTLP_ENDPOINT", "a:1"), (name, value)];
            let found = Variables::new(set.map(|(name, value)| (name.into(), value.into()))).endpoint();
            assert_eq!(found.unzip().1.as_deref(), expected, "{name}={value}");
        }
    }
}
