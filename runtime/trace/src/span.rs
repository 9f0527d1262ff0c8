//! Builds a finished span.

use std::time::SystemTime;

use covenant_rules::TraceContext;
use opentelemetry::trace::{Link, SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue, Value};
use opentelemetry_sdk::trace::{IdGenerator, RandomIdGenerator, SpanData, SpanEvents, SpanLinks};

/// Whether a span serves a request from another process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// It serves a request; the parent span is in another process.
    Served,
    /// It is a part of this process's own work.
    Internal,
}

/// A finished span.
#[derive(Clone, Debug)]
pub struct Span(pub(crate) SpanData);

impl Span {
    /// A child span of `under` that lasted from `start` until now.
    #[must_use]
    pub fn new(under: &TraceContext, kind: Kind, name: &'static str, start: SystemTime) -> Self {
        Self(SpanData {
            span_context: context(under, new_span_id()),
            parent_span_id: SpanId::from(under.span_id),
            parent_span_is_remote: kind == Kind::Served,
            span_kind: match kind {
                Kind::Served => SpanKind::Server,
                Kind::Internal => SpanKind::Internal,
            },
            name: name.into(),
            start_time: start,
            // The clock may have been set back, but a span must not end before it starts.
            end_time: SystemTime::now().max(start),
            attributes: Vec::new(),
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status: Status::Unset,
            instrumentation_scope: InstrumentationScope::builder("covenant")
                .with_version(env!("CARGO_PKG_VERSION"))
                .build(),
        })
    }

    /// Sets the span's id, for a span whose children already refer to that id.
    #[must_use]
    pub fn with_id(mut self, under: &TraceContext, id: u64) -> Self {
        self.0.span_context = context(under, id);
        self
    }

    /// Adds an attribute. The value must be of bounded size and must not be a payload.
    #[must_use]
    pub fn with(mut self, key: &'static str, value: impl Into<Value>) -> Self {
        self.0.attributes.push(KeyValue::new(key, value));
        self
    }

    /// Marks the span as failed, with a short reason.
    #[must_use]
    pub fn failed(mut self, why: impl Into<String>) -> Self {
        self.0.status = Status::error(why.into());
        self
    }

    /// Adds a link to another span, such as the one that began the work this span waited for.
    #[must_use]
    pub fn linked_to(mut self, other: &TraceContext) -> Self {
        let other = context(other, other.span_id);
        self.0.links.links.push(Link::with_context(other));
        self
    }
}

/// A new random span id; never 0.
#[must_use]
pub fn new_span_id() -> u64 {
    u64::from_be_bytes(RandomIdGenerator::default().new_span_id().to_bytes())
}

fn context(of: &TraceContext, id: u64) -> SpanContext {
    let flags = TraceFlags::default().with_sampled(of.sampled);
    let state: TraceState = of.state.parse().unwrap_or_default();
    SpanContext::new(TraceId::from(of.trace_id), SpanId::from(id), flags, false, state)
}
