//! Serves /metrics, /livez and /readyz over HTTP/1.1, with limits on connections, size and time.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::{ProcessFigures, Report};

/// The most connections at a time; others wait until one of them ends.
pub const MAX_CONNECTIONS: usize = 16;

/// The longest head of a request; a body is not read.
pub const MAX_REQUEST_BYTES: usize = 16 * 1024;

/// How long a connection may last: one request and its answer.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a process may take to say how it is. One that takes longer does not live.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after a connection that could not be taken, such as for want of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const PAGES: &str = "/metrics for Prometheus; /livez: does it run; /readyz: does it do its work, and if not why \
                     (/readyz?verbose: every check)\n";

/// A process that can say how it is.
pub trait Monitored: Clone + Send + Sync + 'static {
    /// How it is now. What is behind the process' own queues answers within [`REPORT_TIMEOUT`], or is taken for dead.
    fn report(&self) -> impl Future<Output = Report> + Send;
}

/// Serves the pages until the future is dropped.
pub async fn serve(listener: TcpListener, monitored: impl Monitored) -> Infallible {
    let started = SystemTime::now();
    let places = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else {
            // Nobody closes it.
            return std::future::pending().await;
        };
        match listener.accept().await {
            Ok((stream, _)) => {
                let monitored = monitored.clone();
                tokio::spawn(async move {
                    // Whoever is too slow is cut, and told nothing.
                    let _ = timeout(REQUEST_TIMEOUT, connection(stream, monitored, started)).await;
                    drop(place);
                });
            }
            Err(error) => {
                tracing::debug!(%error, "a connection to the metrics was not taken");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn connection(stream: TcpStream, monitored: impl Monitored, started: SystemTime) {
    let answer = |request: Request<Incoming>| {
        let monitored = monitored.clone();
        async move { Ok::<_, Infallible>(answer(&request, monitored, started).await) }
    };
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .max_buf_size(MAX_REQUEST_BYTES)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service_fn(answer))
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "a request for the metrics broke");
    }
}

async fn answer(
    request: &Request<Incoming>,
    monitored: impl Monitored,
    started: SystemTime,
) -> Response<Full<Bytes>> {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        return text(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD\n".to_owned());
    }
    let path = request.uri().path();
    if !["/metrics", "/livez", "/readyz"].contains(&path) {
        return text(StatusCode::NOT_FOUND, PAGES.to_owned());
    }
    let Ok(mut report) = timeout(REPORT_TIMEOUT, monitored.report()).await else {
        let why = format!("it did not say within {} s how it is\n", REPORT_TIMEOUT.as_secs());
        return text(StatusCode::SERVICE_UNAVAILABLE, why);
    };
    match path {
        "/metrics" => {
            process(&mut report, started);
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

/// What every process of Prometheus' world says of itself.
fn process(report: &mut Report, started: SystemTime) {
    let started = started.duration_since(UNIX_EPOCH).unwrap_or_default();
    let help = "When the process began to listen, in Unix time.";
    report.gauge("process_start_time_seconds", help, started.as_secs_f64());
    if let Some(figures) = ProcessFigures::of(std::process::id()) {
        let help = "Resident memory.";
        report.gauge(
            "process_resident_memory_bytes",
            help,
            figures.resident_kib as f64 * 1024.0,
        );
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

    /// Answers, or never does.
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
    async fn connections_that_stay_silent_go_and_let_others_in() {
        let address = started(false).await;
        let mut silent = Vec::new();
        for _ in 0..2 * MAX_CONNECTIONS {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        let began = tokio::time::Instant::now();
        assert!(get(address, "/livez").await.contains(" 200 OK"));
        assert!(began.elapsed() >= REQUEST_TIMEOUT, "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_that_does_not_say_how_it_is_does_not_live() {
        let address = started(true).await;
        for path in ["/livez", "/readyz", "/metrics"] {
            assert!(get(address, path).await.contains(" 503 "), "{path}");
        }
        assert!(get(address, "/else").await.contains(" 404 "));
    }
}
