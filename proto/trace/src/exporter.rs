//! Queues spans and sends them in batches, with retries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::Uri;
use opentelemetry_otlp::ExporterBuildError;
use opentelemetry_sdk::trace::SpanData;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::client::{Client, Export};
use crate::{Span, Variables, new_span_id};

/// The most spans that wait for the collector, by default: a few MiB.
pub const MAX_QUEUED: usize = 8_192;

/// The most spans that are sent together, by default.
pub const MAX_BATCH: usize = 512;

/// How long a span waits at most for others to be sent with it, by default.
pub const PERIOD: Duration = Duration::from_millis(500);

/// The pause before the first retry of a batch; it doubles up to the maximum.
const FIRST_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// In the place of a collector's address: there is none.
pub const OFF: &str = "off";

/// Why nothing can be sent to an address.
#[derive(Debug, thiserror::Error)]
#[error("'{endpoint}' is no address of an OTLP/gRPC collector, such as http://127.0.0.1:4317")]
pub struct Error {
    /// What was given.
    pub endpoint: String,
    /// Why.
    #[source]
    pub source: Option<ExporterBuildError>,
}

/// What became of the spans of this process; both only rise.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Figures {
    /// Those that the collector has taken.
    pub sent: u64,
    /// Those that it did not take, or that came while too many waited.
    pub dropped: u64,
}

impl Figures {
    /// What a metric of them says of itself.
    pub const HELP: &str = "Spans for callers who record a trace, by whether the collector took them.";

    /// Each with its label.
    #[must_use]
    pub fn by_result(&self) -> [(&'static str, u64); 2] {
        [("SENT", self.sent), ("DROPPED", self.dropped)]
    }
}

#[derive(Debug, Default)]
struct Counts {
    sent: AtomicU64,
    dropped: AtomicU64,
}

/// Where spans go; cheap to clone.
#[derive(Clone, Debug)]
pub struct Spans {
    queue: mpsc::Sender<SpanData>,
    counts: Arc<Counts>,
}

impl Spans {
    /// Takes a span, or drops it if the queue is full. Never waits itself.
    pub fn add(&self, span: Span) {
        if self.queue.try_send(span.0).is_err() {
            self.counts.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// What became of them so far.
    #[must_use]
    pub fn figures(&self) -> Figures {
        Figures {
            sent: self.counts.sent.load(Ordering::Relaxed),
            dropped: self.counts.dropped.load(Ordering::Relaxed),
        }
    }
}

/// Whether spans can be sent there: an `http://` or `https://` URL.
#[must_use]
pub fn is_endpoint(text: &str) -> bool {
    matches!(text.split_once("://"), Some(("http" | "https", _))) && text.parse::<Uri>().is_ok()
}

/// Sends the spans of a process until it is ended or dropped.
#[derive(Debug)]
pub struct Exporter {
    spans: Spans,
    end: watch::Sender<()>,
    task: JoinHandle<()>,
}

impl Exporter {
    /// Begins to send to the collector at `endpoint`, in a task of the present tokio runtime; `service` and `instance` are
    /// the names of its spans there, unless [`Variables`] give others. It does not wait for the collector, which may come later.
    ///
    /// # Errors
    /// [`Error`] for an address that is none.
    pub fn start(endpoint: &str, service: &str, instance: &str) -> Result<Self, Error> {
        let address = endpoint.parse::<Uri>().ok().filter(|_| is_endpoint(endpoint));
        let address = address.ok_or_else(|| Error {
            endpoint: endpoint.to_owned(),
            source: None,
        })?;
        let variables = Variables::of_process();
        let (queue, waiting) = mpsc::channel(variables.queue_size());
        let counts = Arc::<Counts>::default();
        let (end, ending) = watch::channel(());
        let sender = Sender {
            client: Client::new(address, &variables, service, instance),
            counts: Arc::clone(&counts),
            waiting,
            ending,
        };
        let task = tokio::spawn(sender.run(variables.batch_size(), variables.period()));
        let spans = Spans { queue, counts };
        Ok(Self { spans, end, task })
    }

    /// Where to put them.
    #[must_use]
    pub fn spans(&self) -> Spans {
        self.spans.clone()
    }

    /// Sends what waits, for so long at most.
    pub async fn end(self, patience: Duration) {
        drop(self.end);
        let mut task = self.task;
        if tokio::time::timeout(patience, &mut task).await.is_err() {
            task.abort();
        }
    }
}

struct Sender {
    client: Client,
    counts: Arc<Counts>,
    waiting: mpsc::Receiver<SpanData>,
    /// Closed when the exporter ends.
    ending: watch::Receiver<()>,
}

impl Sender {
    async fn run(mut self, batch_size: usize, period: Duration) {
        loop {
            let mut batch = Vec::new();
            if !self.take(&mut batch, batch_size).await {
                return;
            }
            let filling = async { while self.take(&mut batch, batch_size).await {} };
            let _ = tokio::time::timeout(period, filling).await;
            self.send(batch).await;
        }
    }

    /// Adds spans to the batch; false if it is full, or the exporter has ended and none are left.
    async fn take(&mut self, batch: &mut Vec<SpanData>, size: usize) -> bool {
        let room = size - batch.len();
        loop {
            let is_open = !self.waiting.is_closed();
            tokio::select! {
                taken = self.waiting.recv_many(batch, room) => return taken > 0,
                _ = self.ending.changed(), if is_open => self.waiting.close(),
            }
        }
    }

    /// Retries for as long as the queue has room. Then newer spans get their turn.
    async fn send(&mut self, batch: Vec<SpanData>) {
        let spans = batch.len() as u64;
        let request = self.client.request(batch);
        let mut backoff = FIRST_BACKOFF;
        let dropped = loop {
            let is_last_try = self.ending.has_changed().is_err() || self.waiting.capacity() == 0;
            match self.client.export(request.clone()).await {
                Export::Accepted { rejected } => break rejected.min(spans),
                Export::Refused => break spans,
                Export::Retry { after } => tokio::time::sleep(after).await,
            }
            // Between half of it and all, so that many processes do not come back at once.
            let jittered = backoff.mul_f64(0.5 + (new_span_id() % 500) as f64 / 1_000.0);
            let _ = tokio::time::timeout(jittered, self.ending.changed()).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
            if is_last_try {
                break spans;
            }
        };
        self.counts.sent.fetch_add(spans - dropped, Ordering::Relaxed);
        self.counts.dropped.fetch_add(dropped, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use covenant_rules::TraceContext;

    use super::*;
    use crate::Kind;

    #[tokio::test]
    async fn while_a_collector_hangs_so_many_spans_wait_and_the_others_are_counted() {
        // Its connections are taken by the kernel, and nobody answers.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", silent.local_addr().unwrap());
        let exporter = Exporter::start(&endpoint, "test", "1").unwrap();
        let spans = exporter.spans();
        let context = TraceContext {
            trace_id: 1,
            span_id: 2,
            sampled: true,
            state: "a=1".into(),
        };
        // Nothing is taken from the queue in between: this does not wait once.
        for _ in 0..MAX_QUEUED + 100 {
            spans.add(Span::new(&context, Kind::Internal, "a part", SystemTime::now()));
        }
        assert_eq!(
            spans.figures(),
            Figures {
                sent: 0,
                dropped: 100
            }
        );
        let ending = tokio::time::timeout(Duration::from_secs(10), exporter.end(Duration::from_millis(50)));
        ending
            .await
            .expect("the patience of the one who ends it is the bound");
    }

    #[tokio::test]
    async fn what_is_no_collectors_address_is_refused_with_an_example() {
        for endpoint in [
            "",
            "localhost:4317",
            "ftp://localhost:4317",
            "http://",
            "http://a b",
            "http://[::1",
        ] {
            assert!(!is_endpoint(endpoint), "{endpoint}");
            let error = Exporter::start(endpoint, "test", "1").unwrap_err().to_string();
            assert!(error.contains("http://127.0.0.1:4317"), "{error}");
        }
    }
}
