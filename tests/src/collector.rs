//! Collects the spans that a server sends over OTLP/gRPC, and decodes them with OpenTelemetry's own types.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use covenant_client::TraceContext;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

/// A received span, simplified for assertions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seen {
    /// The sender's `service.name`.
    pub service: String,
    /// Its name.
    pub name: String,
    /// Its trace, in hexadecimal.
    pub trace_id: String,
    /// Its id.
    pub id: String,
    /// The id of its parent span.
    pub parent: String,
    /// The spans that it is linked to.
    pub links: Vec<String>,
    /// Its attributes as text.
    pub attributes: BTreeMap<String, String>,
    /// Whether its status is ERROR.
    pub failed: bool,
    /// How long it took, in nanoseconds.
    pub took_ns: u64,
}

impl Seen {
    /// An attribute; empty if it has none of that name.
    #[must_use]
    pub fn attribute(&self, name: &str) -> &str {
        self.attributes.get(name).map_or("", String::as_str)
    }
}

/// What a collector has received, and how it will answer.
#[derive(Debug, Default)]
pub struct State {
    seen: Vec<Seen>,
    /// The headers of the last export.
    pub headers: tonic::metadata::MetadataMap,
    /// Replies for the next exports, taken from the end: an error, or how many spans to report as rejected.
    pub answers: Vec<Result<i64, Status>>,
}

/// A running collector; it ends with the runtime.
#[derive(Clone, Debug)]
pub struct Collector {
    state: Arc<Mutex<State>>,
    address: SocketAddr,
}

impl Collector {
    /// Starts a collector on a free port.
    ///
    /// # Errors
    /// If no port is free.
    pub async fn start() -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .context("no free port")?;
        let collector = Self {
            state: Arc::default(),
            address: listener.local_addr()?,
        };
        let service = TraceServiceServer::new(collector.clone());
        let server = tonic::transport::Server::builder().add_service(service);
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        Ok(collector)
    }

    /// The collector's URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// All spans received so far.
    #[must_use]
    pub fn seen(&self) -> Vec<Seen> {
        self.state().seen.clone()
    }

    /// Locks its state.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let mut state = self.state();
        state.headers = request.metadata().clone();
        let mut response = ExportTraceServiceResponse::default();
        if let Some(answer) = state.answers.pop() {
            response.partial_success.get_or_insert_default().rejected_spans = answer?;
        }
        for of_one in request.into_inner().resource_spans {
            let attributes = texts(of_one.resource.unwrap_or_default().attributes);
            let service = attributes.get("service.name").cloned().unwrap_or_default();
            let spans = of_one.scope_spans.into_iter().flat_map(|scope| scope.spans);
            state.seen.extend(spans.map(|span| look(&service, span)));
        }
        Ok(Response::new(response))
    }
}

fn look(service: &str, span: Span) -> Seen {
    Seen {
        service: service.to_owned(),
        name: span.name,
        trace_id: hexadecimal(&span.trace_id),
        id: hexadecimal(&span.span_id),
        parent: hexadecimal(&span.parent_span_id),
        links: span.links.iter().map(|link| hexadecimal(&link.span_id)).collect(),
        attributes: texts(span.attributes),
        failed: span
            .status
            .is_some_and(|status| status.code() == StatusCode::Error),
        took_ns: span.end_time_unix_nano.saturating_sub(span.start_time_unix_nano),
    }
}

fn texts(attributes: Vec<KeyValue>) -> BTreeMap<String, String> {
    let text = |value: Option<AnyValue>| match value.and_then(|value| value.value) {
        Some(Value::StringValue(text)) => text,
        other => other.map_or_else(String::new, |other| format!("{other:?}")),
    };
    let attributes = attributes.into_iter();
    attributes
        .map(|attribute| (attribute.key, text(attribute.value)))
        .collect()
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A caller's trace context, from a trace id and a span id in hexadecimal.
#[must_use]
pub fn caller(trace_id: &str, span_id: &str, sampled: bool) -> TraceContext {
    TraceContext {
        parent: format!("00-{trace_id}-{span_id}-{:02x}", u8::from(sampled)),
        state: String::new(),
    }
}
