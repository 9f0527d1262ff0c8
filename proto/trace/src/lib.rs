//! Spans of a process, for an OpenTelemetry collector.
//!
//! Whoever knows what happened says so when it is over, with its times: a [`Span`] is made at its end, so nothing is begun,
//! entered or carried along for it, and a process without a collector has no [`Spans`] at all.
//!
//! [`Spans::add`] never waits. One task sends what it is given, in batches over OTLP/gRPC; while the collector is away or slow,
//! [`MAX_QUEUED`] spans wait, and those beyond are dropped and counted. A span that a kill takes with it is lost.
//!
//! What is not here: who is recorded (callers decide that, by the sampled flag of their trace), metrics and logs.

mod client;
mod exporter;
mod span;
mod variables;

pub use exporter::{Error, Exporter, Figures, MAX_BATCH, MAX_QUEUED, OFF, PERIOD, Spans, is_endpoint};
pub use span::{Kind, Span, new_span_id};
pub use variables::Variables;
