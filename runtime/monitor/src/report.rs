//! Collects a process's readiness checks and metrics, and formats them.

use std::fmt;
use std::time::Duration;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use crate::Histogram;

/// A label without a name: the metric has one sample.
const NO_LABEL: &str = "";

/// A readiness check and its result.
#[derive(Debug)]
struct Check {
    name: &'static str,
    failed: Option<String>,
}

/// Checks and metrics at one moment. Metrics follow the rules of Prometheus: base units, and the unit in the name.
#[derive(Debug, Default)]
pub struct Report {
    checks: Vec<Check>,
    registry: Registry,
}

/// A force that takes longer than this fails the readiness check.
const SLOW_FORCE: Duration = Duration::from_secs(1);

/// A log's state, and its counters since it was opened.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogFigures {
    /// Records written.
    pub records: u64,
    /// Bytes written.
    pub bytes: u64,
    /// Bytes that the next start reads.
    pub replay_bytes: u64,
    /// How long the current force has been running, if there is one.
    pub under_way: Option<Duration>,
    /// Whether so much waits to be written that new work is refused.
    pub is_backlogged: bool,
    /// Microseconds that each force took.
    pub force_us: Histogram,
    /// Records of each batch that was forced together.
    pub batch_records: Histogram,
}

impl LogFigures {
    /// A failed force ends the process, so only a hanging force or a backlog can be observed.
    fn writable(&self) -> Result<(), String> {
        match self.under_way.filter(|took| *took > SLOW_FORCE) {
            Some(took) => {
                let seconds = took.as_secs_f64();
                Err(format!(
                    "the log has been writing for {seconds:.1} s; check the disk"
                ))
            }
            None if self.is_backlogged => {
                Err("too much data is waiting to be written to the log; check the disk".to_owned())
            }
            None => Ok(()),
        }
    }
}

impl Report {
    /// A report with the program's version as its first metric.
    #[must_use]
    pub fn new(version: &'static str) -> Self {
        let mut report = Self::default();
        let help = "Always 1; the labels say which version is running.";
        report.gauges("covenant_build_info", help, "version", [(version, 1.0)]);
        report
    }

    /// Adds a metric that shows where the process keeps its state. `location` must hold no password.
    pub fn store(&mut self, location: &str) {
        let help = "Always 1; the labels say where the process keeps its state.";
        self.gauges("covenant_store_info", help, "store", [(location, 1.0)]);
    }

    /// Adds a readiness check. The error should say what is wrong and what to do.
    pub fn check(&mut self, name: &'static str, result: Result<(), String>) {
        let failed = result.err();
        self.checks.push(Check { name, failed });
    }

    /// Adds a counter. Give the name without `_total`.
    pub fn counter(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.counters(name, help, NO_LABEL, [("", value)]);
    }

    /// Adds a counter with one sample per label value. The caller must bound their number.
    pub fn counters(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: &'static str,
        values: impl IntoIterator<Item = (impl Into<String>, u64)>,
    ) {
        let values = values.into_iter();
        let values = values.map(|(of, value)| (of.into(), Value::Counter(value as f64)));
        self.add(name, help, MetricType::Counter, label, values.collect());
    }

    /// Adds a counter of seconds. Give the name without `_total`.
    pub(crate) fn seconds(&mut self, name: &'static str, help: &'static str, value: f64) {
        let samples = vec![(String::new(), Value::Counter(value))];
        self.add(name, help, MetricType::Counter, NO_LABEL, samples);
    }

    /// Adds a gauge; `None` gives it no sample.
    pub fn gauge(&mut self, name: &'static str, help: &'static str, value: impl Into<Option<f64>>) {
        self.gauges(name, help, NO_LABEL, value.into().map(|value| ("", value)));
    }

    /// Adds a gauge with one sample per label value. The caller must bound their number.
    pub fn gauges(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: &'static str,
        values: impl IntoIterator<Item = (impl Into<String>, f64)>,
    ) {
        let values = values.into_iter();
        let values = values.map(|(of, value)| (of.into(), Value::Gauge(value)));
        self.add(name, help, MetricType::Gauge, label, values.collect());
    }

    /// Adds a gauge with one sample per pair of label values. The caller must bound their number.
    pub fn gauges_by_two<'a>(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: [&'static str; 2],
        values: impl IntoIterator<Item = ([&'a str; 2], f64)>,
    ) {
        let sample = |(of, value): ([&str; 2], f64)| {
            let labels = labels.into_iter().zip(of.map(str::to_owned));
            (labels.collect(), Value::Gauge(value))
        };
        self.register(name, help, MetricType::Gauge, values.into_iter().map(sample));
    }

    /// Adds a histogram. Values are multiplied by `unit`, for example 0.001 to show milliseconds as seconds.
    pub fn histogram(&mut self, name: &'static str, help: &'static str, unit: f64, histogram: &Histogram) {
        let value = Value::Histogram(unit, Box::new(*histogram));
        let values = vec![(String::new(), value)];
        self.add(name, help, MetricType::Histogram, NO_LABEL, values);
    }

    /// Adds a log's metrics, and the check that it is writable.
    pub fn log(&mut self, log: &LogFigures) {
        self.check("log_writable", log.writable());
        let help = "Records written to the log.";
        self.counter("covenant_log_records", help, log.records);
        let help = "Bytes written to the log.";
        self.counter("covenant_log_written_bytes", help, log.bytes);
        let help = "Bytes of log above the last checkpoint, which the next start reads.";
        self.gauge("covenant_log_size_bytes", help, log.replay_bytes as f64);
        let help = "How long each fsync of the log took.";
        self.histogram("covenant_log_force_duration_seconds", help, 1e-6, &log.force_us);
        let help = "How many records each fsync wrote to disk.";
        self.histogram("covenant_log_batch_records", help, 1.0, &log.batch_records);
    }

    fn add(
        &mut self,
        name: &'static str,
        help: &'static str,
        kind: MetricType,
        label: &'static str,
        samples: Vec<(String, Value)>,
    ) {
        let labels = |of| Vec::from_iter((label != NO_LABEL).then_some((label, of)));
        let samples = samples.into_iter().map(|(of, value)| (labels(of), value));
        self.register(name, help, kind, samples);
    }

    fn register(
        &mut self,
        name: &'static str,
        help: &'static str,
        kind: MetricType,
        samples: impl Iterator<Item = (Labels, Value)>,
    ) {
        let samples = samples.collect();
        let family = Family { kind, samples };
        // The registry appends its own full stop.
        self.registry.register(name, help.trim_end_matches('.'), family);
    }

    /// The reasons of the checks that fail.
    pub fn failures(&self) -> impl Iterator<Item = &str> {
        self.checks.iter().filter_map(|check| check.failed.as_deref())
    }

    /// Whether every check holds.
    pub(crate) fn is_ready(&self) -> bool {
        self.checks.iter().all(|check| check.failed.is_none())
    }

    /// One line for each failed check with its reason, and if verbose for each passed check too.
    pub(crate) fn readiness(&self, is_verbose: bool) -> String {
        let mut text = String::new();
        for Check { name, failed } in &self.checks {
            match failed {
                Some(why) => text += &format!("[-] {name}: {why}\n"),
                None if is_verbose => text += &format!("[+] {name}\n"),
                None => {}
            }
        }
        text + if self.is_ready() { "ready\n" } else { "not ready\n" }
    }

    /// The page of metrics in Prometheus' text format, the checks among them.
    pub(crate) fn metrics(mut self) -> Result<String, fmt::Error> {
        let checks = std::mem::take(&mut self.checks);
        let value = |check: Check| (check.name, f64::from(u8::from(check.failed.is_none())));
        let help = "1 if this check of /readyz passes, 0 if it fails.";
        self.gauges("covenant_ready", help, "check", checks.into_iter().map(value));
        let mut page = String::new();
        prometheus_text::encode(&mut page, &self.registry)?;
        Ok(page)
    }
}

#[derive(Debug)]
enum Value {
    Counter(f64),
    Gauge(f64),
    Histogram(f64, Box<Histogram>),
}

/// One metric with all its samples.
#[derive(Debug)]
struct Family {
    kind: MetricType,
    samples: Vec<(Labels, Value)>,
}

/// The names and values of a sample's labels.
type Labels = Vec<(&'static str, String)>;

impl EncodeMetric for Family {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for (labels, value) in &self.samples {
            if labels.is_empty() {
                value.encode(&mut encoder)?;
            } else {
                value.encode(&mut encoder.encode_family(labels)?)?;
            }
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        self.kind
    }
}

impl Value {
    fn encode(&self, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        match self {
            Self::Counter(value) => encoder.encode_counter::<NoLabelSet, _, f64>(value, None),
            Self::Gauge(value) => encoder.encode_gauge(value),
            Self::Histogram(unit, histogram) => {
                let (last, others) = histogram.counts.split_last().unwrap_or((&0, &[]));
                let bound = |index: usize| unit * (1_u64 << index) as f64;
                let indexed = others.iter().enumerate();
                let mut buckets: Vec<(f64, u64)> =
                    indexed.map(|(index, count)| (bound(index), *count)).collect();
                buckets.push((f64::INFINITY, *last));
                let count = histogram.counts.iter().sum();
                encoder.encode_histogram::<NoLabelSet>(unit * histogram.sum as f64, count, &buckets, None)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_every_kind_of_metric_and_the_checks() {
        let mut report = Report::new("1.2.3");
        report.counters("covenant_things", "Things.", "kind", [("a", 7), ("b", 0)]);
        report.gauge("covenant_load", "Load.", 0.5);
        report.gauges_by_two("covenant_rows", "Rows.", ["of", "state"], [(["a", "NEW"], 2.0)]);
        let mut histogram = Histogram::default();
        for value in [1, 3, 4, 1 << 40] {
            histogram.add(value);
        }
        report.histogram("covenant_wait_seconds", "Waits.", 0.001, &histogram);
        report.check("log", Err("it is full".to_owned()));
        let page = report.metrics().unwrap();
        for line in [
            "covenant_build_info{version=\"1.2.3\"} 1.0",
            "# HELP covenant_things_total Things.",
            "covenant_things_total{kind=\"a\"} 7.0",
            "covenant_things_total{kind=\"b\"} 0.0",
            "covenant_load 0.5",
            "covenant_rows{of=\"a\",state=\"NEW\"} 2.0",
            "covenant_wait_seconds_bucket{le=\"0.001\"} 1",
            "covenant_wait_seconds_bucket{le=\"0.004\"} 3",
            "covenant_wait_seconds_bucket{le=\"+Inf\"} 4",
            "covenant_wait_seconds_count 4",
            "covenant_ready{check=\"log\"} 0.0",
        ] {
            assert!(
                page.lines().any(|found| found == line),
                "{line} is not in\n{page}"
            );
        }
    }

    #[test]
    fn a_log_that_does_not_come_back_from_a_force_is_not_writable() {
        let of = |under_way, is_backlogged| LogFigures {
            under_way,
            is_backlogged,
            ..LogFigures::default()
        };
        assert_eq!(of(Some(SLOW_FORCE), false).writable(), Ok(()));
        let why = of(Some(2 * SLOW_FORCE), true).writable().unwrap_err();
        assert!(why.contains("for 2.0 s"), "{why}");
        assert!(of(None, true).writable().is_err());
    }

    #[test]
    fn what_fails_is_always_said_and_what_holds_only_when_asked() {
        let mut report = Report::default();
        report.check("replayed", Ok(()));
        assert_eq!(report.readiness(false), "ready\n");
        report.check("log", Err("it is full".to_owned()));
        assert_eq!(report.readiness(false), "[-] log: it is full\nnot ready\n");
        assert_eq!(
            report.readiness(true),
            "[+] replayed\n[-] log: it is full\nnot ready\n"
        );
    }
}
