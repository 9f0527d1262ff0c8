//! Queues spans and sends them in batches, with retries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use covenant_rules::Backoff;
use http::Uri;
use opentelemetry_otlp::ExporterBuildError;
use opentelemetry_sdk::trace::SpanData;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::client::{Client, Export};
use crate::{Span, Variables, is_endpoint, new_span_id};

/// The pauses between the retries of a batch.
const BACKOFF: Backoff = Backoff {
    base_ms: 200,
    cap_ms: 10_000,
};

/// An invalid collector address.
#[derive(Debug, thiserror::Error)]
#[error("'{endpoint}' is not the address of an OTLP/gRPC collector, such as http://127.0.0.1:4317")]
pub struct Error {
    /// The address that was given.
    pub endpoint: String,
    /// The cause, if there is one.
    #[source]
    pub source: Option<ExporterBuildError>,
}

/// Counters of this process's spans.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Figures {
    /// Spans that the collector accepted.
    pub sent: u64,
    /// Spans that the collector did not accept, or that found the queue full.
    pub dropped: u64,
}

impl Figures {
    /// The help text of the metric for these counters.
    pub const HELP: &str = "Spans of sampled traces, by whether the collector accepted them.";

    /// Each counter with its label value.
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

/// A handle for queueing spans; cheap to clone.
#[derive(Clone, Debug)]
pub struct Spans {
    queue: mpsc::Sender<SpanData>,
    counts: Arc<Counts>,
}

impl Spans {
    /// Queues a span, or drops it if the queue is full. Never waits.
    pub fn add(&self, span: Span) {
        if self.queue.try_send(span.0).is_err() {
            self.counts.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The spans sent and dropped so far.
    #[must_use]
    pub fn figures(&self) -> Figures {
        Figures {
            sent: self.counts.sent.load(Ordering::Relaxed),
            dropped: self.counts.dropped.load(Ordering::Relaxed),
        }
    }
}

/// Sends the spans of a process until it is ended or dropped.
#[derive(Debug)]
pub struct Exporter {
    spans: Spans,
    end: watch::Sender<()>,
    task: JoinHandle<()>,
}

impl Exporter {
    /// Starts a task on the current tokio runtime that sends spans to the collector at `endpoint`. `service` and
    /// `instance` identify the process, unless [`Variables`] override them. The collector need not be running yet.
    ///
    /// # Errors
    /// [`Error`] if `endpoint` is invalid.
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

    /// A handle for queueing spans.
    #[must_use]
    pub fn spans(&self) -> Spans {
        self.spans.clone()
    }

    /// Sends the queued spans and stops, waiting at most `timeout`.
    pub async fn end(self, timeout: Duration) {
        drop(self.end);
        let mut task = self.task;
        if tokio::time::timeout(timeout, &mut task).await.is_err() {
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

    /// Sends a batch. It retries until the queue is full or the exporter ends, and then drops the batch.
    async fn send(&mut self, batch: Vec<SpanData>) {
        let spans = batch.len() as u64;
        let request = self.client.request(batch);
        let mut retry = 0;
        let dropped = loop {
            let is_last_try = self.ending.has_changed().is_err() || self.waiting.capacity() == 0;
            match self.client.export(request.clone()).await {
                Export::Accepted { rejected } => break rejected.min(spans),
                Export::Refused => break spans,
                Export::Retry { after } => tokio::time::sleep(after).await,
            }
            // A span id is a random number.
            let pause = BACKOFF.random_pause(retry, new_span_id());
            let _ = tokio::time::timeout(pause, self.ending.changed()).await;
            retry = retry.saturating_add(1);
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
    use crate::{Kind, MAX_QUEUED};

    #[tokio::test]
    async fn while_a_collector_hangs_so_many_spans_wait_and_the_others_are_counted() {
        // The kernel accepts its connections, but nothing answers.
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
        // This loop never awaits, so the sender task cannot drain the queue meanwhile.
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
        ending.await.expect("the exporter ends within its timeout");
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
