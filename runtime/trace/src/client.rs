//! Makes one OTLP/gRPC export and classifies the answer as the OTLP specification asks.
//!
//! OpenTelemetry's own exporter tells its caller neither of a partial success nor whether a retry is allowed.

use std::error::Error as _;
use std::time::{Duration, Instant, SystemTime};

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use opentelemetry_proto::transform::common::tonic::ResourceAttributesWithSchema;
use opentelemetry_proto::transform::trace::tonic::group_spans_by_resource_and_scope;
use opentelemetry_sdk::trace::SpanData;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Code, Extensions, Request, Status};
use tonic_types::StatusExt;

use crate::Variables;

/// The same kind of warning is logged at most once in this time.
const WARNING_PERIOD: Duration = Duration::from_secs(600);

/// The longest pause that a collector may ask for.
const MAX_THROTTLE: Duration = Duration::from_secs(3_600);

/// Minimum length of a header word that is masked in warnings. Shorter words, such as `Bearer`, are not secrets.
const MIN_KEY_BYTES: usize = 8;

/// The result of one export.
pub(crate) enum Export {
    /// The collector accepted the batch, except for `rejected` spans, which must not be sent again.
    Accepted { rejected: u64 },
    /// The batch may be sent again, but not sooner than this.
    Retry { after: Duration },
    /// The batch must not be sent again.
    Refused,
}

pub(crate) struct Client {
    service: TraceServiceClient<Channel>,
    resource: ResourceAttributesWithSchema,
    headers: MetadataMap,
    timeout: Duration,
    warned: Vec<(&'static str, Instant)>,
}

impl Client {
    pub(crate) fn new(address: http::Uri, variables: &Variables, service: &str, instance: &str) -> Self {
        variables.warn_of_unsupported();
        let channel = match address.scheme_str() {
            Some("https") => variables.tls().channel(address),
            _ => Channel::builder(address).connect_lazy(),
        };
        Self {
            service: TraceServiceClient::new(channel),
            resource: (&variables.resource(service, instance)).into(),
            headers: MetadataMap::from_headers(variables.headers()),
            timeout: variables.timeout(),
            warned: Vec::new(),
        }
    }

    pub(crate) fn request(&self, batch: Vec<SpanData>) -> ExportTraceServiceRequest {
        let resource_spans = group_spans_by_resource_and_scope(batch, &self.resource);
        ExportTraceServiceRequest { resource_spans }
    }

    pub(crate) async fn export(&mut self, request: ExportTraceServiceRequest) -> Export {
        let request = Request::from_parts(self.headers.clone(), Extensions::new(), request);
        let answer = tokio::time::timeout(self.timeout, self.service.export(request)).await;
        let status = match answer {
            Ok(Ok(response)) => {
                let partial = response.into_inner().partial_success.unwrap_or_default();
                let rejected = u64::try_from(partial.rejected_spans).unwrap_or(0);
                if rejected > 0 || !partial.error_message.is_empty() {
                    let why = format!("{rejected} rejected: {}", partial.error_message);
                    self.warn("reports a problem with some spans", &why);
                }
                return Export::Accepted { rejected };
            }
            Ok(Err(status)) => status,
            Err(_) => Status::deadline_exceeded(format!("no answer in {:?}", self.timeout)),
        };
        let cause = std::iter::successors(status.source(), |&cause| cause.source()).last();
        let cause = cause.map_or_else(|| status.message().to_owned(), ToString::to_string);
        let mut why = format!("{:?}: {cause}", status.code());
        if cause.to_lowercase().contains("certificate") {
            why += "; check the host and OTEL_EXPORTER_OTLP_CERTIFICATE, _CLIENT_CERTIFICATE and _CLIENT_KEY";
        }
        let Some(after) = retry_after(&status) else {
            self.warn("refuses spans, so they are dropped", &why);
            return Export::Refused;
        };
        self.warn("is not accepting spans; retrying while the queue has room", &why);
        let after = after.min(MAX_THROTTLE);
        Export::Retry { after }
    }

    fn warn(&mut self, what: &'static str, why: &str) {
        self.warned.retain(|(_, at)| at.elapsed() < WARNING_PERIOD);
        if self.warned.iter().all(|(said, _)| *said != what) {
            self.warned.push((what, Instant::now()));
            // A collector may quote the key that it refuses.
            let values = self.headers.as_ref().values();
            let values = values.filter_map(|value| value.to_str().ok());
            let keys = values
                .flat_map(str::split_whitespace)
                .filter(|word| word.len() >= MIN_KEY_BYTES);
            let why = keys.fold(why.to_owned(), |why, key| why.replace(key, "***"));
            tracing::warn!("the collector {what} ({why})");
        }
    }
}

/// The minimum pause before a retry; `None` if a retry is not allowed.
fn retry_after(status: &Status) -> Option<Duration> {
    let info = status.get_details_retry_info();
    let asked = info.map(|info| info.retry_delay.unwrap_or_default()).or_else(|| {
        // An HTTP proxy in front of the collector gives seconds or a date.
        let header = status.metadata().get("retry-after")?.to_str().ok()?;
        header.parse().map(Duration::from_secs).ok().or_else(|| {
            let date = httpdate::parse_http_date(header).ok()?;
            Some(date.duration_since(SystemTime::now()).unwrap_or_default())
        })
    });
    match status.code() {
        Code::Cancelled
        | Code::DeadlineExceeded
        | Code::Aborted
        | Code::OutOfRange
        | Code::Unavailable
        | Code::DataLoss => Some(asked.unwrap_or_default()),
        // The connection broke before the collector answered.
        _ if status.source().is_some() => Some(Duration::ZERO),
        // tonic maps a proxy's error page to INTERNAL.
        Code::ResourceExhausted | Code::Internal => asked,
        _ => None,
    }
}
