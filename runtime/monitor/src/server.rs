//! Serves /metrics, /livez and /readyz over HTTP/1.1, with limits on connections, size and time.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use covenant_net::{Connection, Gate, Overview, Visitor, roles};
use futures_util::StreamExt;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, timeout};

use crate::{ProcessFigures, Report};

/// Maximum authorised requests that are answered at a time; others wait.
pub const MAX_CONNECTIONS: usize = 16;

/// Maximum bytes of a request's head. The body is not read.
pub const MAX_REQUEST_BYTES: usize = 16 * 1024;

/// How long a connection may last: one request and its answer.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a process's report. A slower process is reported as not alive.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Anonymous probes share one cached result for this long, so that they cannot keep the process busy.
const PROBE_PERIOD: Duration = Duration::from_millis(100);

const PAGES: &str = "/metrics has the metrics for Prometheus. /livez says whether the process is running. /readyz \
     says whether it is ready for work, and why not; /readyz?verbose lists every check.\n";

/// A process that can report its state.
pub trait Monitored: Clone + Send + Sync + 'static {
    /// The current checks and metrics. If they take longer than `REPORT_TIMEOUT`, for example behind a stuck queue,
    /// the process counts as dead.
    fn report(&self) -> impl Future<Output = Report> + Send;
}

/// Serves the pages to anybody, in clear text, until the future is dropped.
pub async fn serve(listener: TcpListener, monitored: impl Monitored) -> Infallible {
    serve_behind(Gate::default(), listener, monitored).await
}

/// Serves the pages to the peers that the gate admits, and adds the gate's metrics.
pub async fn serve_behind(gate: Gate, listener: TcpListener, monitored: impl Monitored) -> Infallible {
    let mut connections = gate.incoming_http(listener);
    let (started, places) = (SystemTime::now(), Semaphore::new(MAX_CONNECTIONS));
    let pages = Arc::new(Pages {
        gate,
        monitored,
        started,
        places,
        probed: Mutex::default(),
    });
    while let Some(stream) = connections.next().await {
        // A connection that is too slow is closed without an answer.
        tokio::spawn(timeout(REQUEST_TIMEOUT, connection(stream, Arc::clone(&pages))));
    }
    std::future::pending().await
}

struct Pages<M> {
    gate: Gate,
    monitored: M,
    started: SystemTime,
    places: Semaphore,
    /// The time of the last report made for an anonymous probe, and whether the process was ready.
    probed: Mutex<Option<(Instant, bool)>>,
}

impl<M: Monitored> Pages<M> {
    /// Answers an anonymous probe. If the process hangs, the connection times out without an answer.
    async fn probe(&self, path: &str) -> Response<Full<Bytes>> {
        let mut probed = self.probed.lock().await;
        if probed.is_none_or(|(at, _)| at.elapsed() > PROBE_PERIOD) {
            let is_ready = self.monitored.report().await.is_ready();
            *probed = Some((Instant::now(), is_ready));
        }
        match (path, *probed) {
            ("/livez", _) => text(StatusCode::OK, "alive\n".to_owned()),
            (_, Some((_, true))) => text(StatusCode::OK, "ready\n".to_owned()),
            _ => text(
                StatusCode::SERVICE_UNAVAILABLE,
                "not ready; a client with the role monitor can see why\n".to_owned(),
            ),
        }
    }
}

async fn connection(stream: Connection, pages: Arc<Pages<impl Monitored>>) {
    let (visitor, pages) = (&stream.visitor(), &*pages);
    let answer = |request: Request<Incoming>| async move {
        Ok::<_, Infallible>(answer(&request, visitor, pages).await)
    };
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .max_buf_size(MAX_REQUEST_BYTES)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service_fn(answer))
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "a request for the metrics failed");
    }
}

async fn answer(
    request: &Request<Incoming>,
    visitor: &Visitor,
    pages: &Pages<impl Monitored>,
) -> Response<Full<Bytes>> {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        return text(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD\n".to_owned());
    }
    let path = request.uri().path();
    if !["/metrics", "/livez", "/readyz"].contains(&path) {
        return text(StatusCode::NOT_FOUND, PAGES.to_owned());
    }
    let is_monitor = |peer: covenant_net::Peer| peer.require(roles::MONITOR, path).is_ok();
    if path != "/metrics" && !visitor.identify(request.headers()).is_ok_and(is_monitor) {
        return pages.probe(path).await;
    }
    if let Err(denied) = visitor.authorize(request.headers(), roles::MONITOR, path) {
        let mut refusal = text(StatusCode::FORBIDDEN, format!("{denied}\n"));
        if !denied.is_forbidden() {
            *refusal.status_mut() = StatusCode::UNAUTHORIZED;
            refusal
                .headers_mut()
                .insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        return refusal;
    }
    let _place = pages.places.acquire().await;
    let Ok(mut report) = timeout(REPORT_TIMEOUT, pages.monitored.report()).await else {
        let why = format!(
            "the process did not report its state within {} s\n",
            REPORT_TIMEOUT.as_secs()
        );
        return text(StatusCode::SERVICE_UNAVAILABLE, why);
    };
    match path {
        "/metrics" => {
            process(&mut report, pages.started);
            security(&mut report, pages.gate.overview());
            match report.metrics() {
                Ok(page) => text(StatusCode::OK, page),
                Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
            }
        }
        "/readyz" => {
            let status = match report.is_ready() {
                true => StatusCode::OK,
                false => StatusCode::SERVICE_UNAVAILABLE,
            };
            let is_verbose = request.uri().query() == Some("verbose");
            text(status, report.readiness(is_verbose))
        }
        _ => text(StatusCode::OK, "alive\n".to_owned()),
    }
}

fn text(status: StatusCode, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    let kind = HeaderValue::from_static(prometheus_client::encoding::prometheus_text::CONTENT_TYPE);
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}

fn security(report: &mut Report, gate: Overview) {
    let help = "1 if anybody can connect without encryption, because of --insecure or a port off loopback \
         without TLS.";
    report.gauge("covenant_insecure", help, f64::from(gate.insecure));
    let help = "1 if a changed certificate, key or access file cannot be used.";
    let is_unusable = gate.problem.is_some();
    report.gauge("covenant_tls_files_unusable", help, f64::from(is_unusable));
    let latest_first = gate.certificates.iter().rev();
    let earliest: BTreeMap<_, _> = latest_first
        .map(|(holder, one)| (holder.to_string(), one.not_after as f64))
        .collect();
    let help = "When the first certificate of each kind expires, in Unix time.";
    report.gauges(
        "covenant_certificate_expiry_timestamp_seconds",
        help,
        "certificate",
        earliest,
    );
    let transports = || ["clear", "tls"].into_iter();
    let open = transports().zip(gate.open.map(|count| count as f64));
    let help = "Open gRPC connections.";
    report.gauges("covenant_connections", help, "transport", open);
    let accepted = transports().zip(gate.accepted);
    let help = "Accepted gRPC connections.";
    report.counters("covenant_connections_accepted", help, "transport", accepted);
    let help = "Refused calls and connections.";
    report.counters("covenant_access_denied", help, "code", gate.denied);
}

/// Adds Prometheus' standard `process_*` metrics.
fn process(report: &mut Report, started: SystemTime) {
    let started = started.duration_since(UNIX_EPOCH).unwrap_or_default();
    let help = "When the process began to listen, in Unix time.";
    report.gauge("process_start_time_seconds", help, started.as_secs_f64());
    if let Some(figures) = ProcessFigures::of(std::process::id()) {
        let help = "Resident memory.";
        let bytes = figures.resident_kib as f64 * 1024.0;
        report.gauge("process_resident_memory_bytes", help, bytes);
        let help = "CPU time in user and kernel mode.";
        report.seconds("process_cpu_seconds", help, figures.cpu_us as f64 / 1e6);
    }
    if let Ok(open) = std::fs::read_dir("/proc/self/fd") {
        report.gauge("process_open_fds", "Open file descriptors.", open.count() as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::SocketAddr;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    /// A process whose report returns at once, or hangs.
    #[derive(Clone)]
    struct Process {
        hangs: bool,
    }

    impl Monitored for Process {
        async fn report(&self) -> Report {
            if self.hangs {
                std::future::pending::<()>().await;
            }
            Report::new("0.0.0")
        }
    }

    async fn started(hangs: bool) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, Process { hangs }));
        address
    }

    async fn get(address: SocketAddr, path: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.0\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test(start_paused = true)]
    async fn connections_that_stay_silent_keep_nobody_out() {
        // The clock stands still while this blocks, so no connection times out, however slow the machine is.
        let (_running, ended) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || ended.recv_timeout(Duration::from_secs(60)));
        let address = started(false).await;
        let mut silent = Vec::new();
        for _ in 0..2 * MAX_CONNECTIONS {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        let began = tokio::time::Instant::now();
        assert!(get(address, "/livez").await.contains(" 200 OK"));
        assert_eq!(began.elapsed(), Duration::ZERO);
    }

    #[tokio::test]
    async fn a_process_that_does_not_say_how_it_is_does_not_live() {
        let address = started(true).await;
        let asked = ["/livez", "/readyz", "/metrics"].map(|path| get(address, path));
        for answer in futures_util::future::join_all(asked).await {
            assert!(answer.contains(" 503 "), "{answer}");
        }
        assert!(get(address, "/else").await.contains(" 404 "));
    }
}
