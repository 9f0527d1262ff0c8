//! Exports a process's spans to an OpenTelemetry collector.
//!
//! A [`Span`] is created when its work has ended, with its start time. So no span is opened, entered or passed around,
//! and a process without a collector has no [`Spans`] at all.
//!
//! [`Spans::add`] never waits. One task sends the spans in batches over OTLP/gRPC. While the collector is down or slow,
//! up to [`MAX_QUEUED`] spans wait; further ones are dropped and counted. A killed process loses its unsent spans.
//!
//! Not here: sampling (callers decide it with their trace's sampled flag), metrics and logs.

mod client;
mod exporter;
mod settings;
mod span;
mod variables;

pub use exporter::{Error, Exporter, Figures, Spans};
pub use settings::{MAX_BATCH, MAX_QUEUED, OFF, PERIOD, is_endpoint};
pub use span::{Kind, Span, new_span_id};
pub use variables::Variables;
