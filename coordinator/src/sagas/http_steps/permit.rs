//! Keeps a request from leaving once the right to send it has run out (G17).
//!
//! A check before the request is handed to the HTTP client is not enough: the request then waits for a connection, and for
//! that connection's task to run, and the process may be paused meanwhile. That task asks a request's body for its length
//! and its data right before it writes the first byte, and writes nothing if the body fails. So the body makes the check.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use reqwest::Method;

/// The right to send the requests of one try.
pub(super) struct Permit {
    is_owner: Box<dyn Fn() -> bool + Send + Sync>,
    until: Instant,
    /// The monotonic clock stands still while a machine is suspended, and this one does not.
    until_by_wall: SystemTime,
    has_held_back: AtomicBool,
}

impl Permit {
    /// It lasts for the `timeout` of the try, and while this process owns the log.
    pub(super) fn new(timeout: Duration, is_owner: impl Fn() -> bool + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            is_owner: Box::new(is_owner),
            until: Instant::now() + timeout,
            until_by_wall: SystemTime::now() + timeout,
            has_held_back: AtomicBool::new(false),
        })
    }

    pub(super) fn time_left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    /// Whether a request was stopped before its first byte.
    pub(super) fn has_held_back(&self) -> bool {
        self.has_held_back.load(Ordering::SeqCst)
    }

    /// The body of a request with this method. The request must have no `Content-Length` of its own.
    pub(super) fn body(self: &Arc<Self>, method: &Method, data: String) -> reqwest::Body {
        reqwest::Body::wrap(Checked {
            permit: Arc::clone(self),
            data: data.into(),
            // Some servers refuse other methods without `Content-Length: 0`, which an absent body would not get.
            is_over: method == Method::GET,
            was_read: false,
        })
    }

    fn lasts(&self) -> bool {
        let is_late = Instant::now() >= self.until || SystemTime::now() >= self.until_by_wall;
        if is_late || !(self.is_owner)() {
            // Once it has ended it never resumes, even if the clock is set back.
            self.has_held_back.store(true, Ordering::SeqCst);
        }
        !self.has_held_back()
    }
}

struct Checked {
    permit: Arc<Permit>,
    data: Bytes,
    is_over: bool,
    was_read: bool,
}

impl Body for Checked {
    type Data = Bytes;
    type Error = &'static str;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if self.permit.has_held_back() {
            return Poll::Ready(Some(Err("the right to send has run out")));
        }
        self.was_read = true;
        let was_over = std::mem::replace(&mut self.is_over, true);
        Poll::Ready((!was_over).then(|| Ok(Frame::data(std::mem::take(&mut self.data)))))
    }

    fn is_end_stream(&self) -> bool {
        // After its data was taken, the request leaves, and must not be reported as held back.
        self.is_over && (self.was_read || self.permit.lasts())
    }

    /// A body without a permit claims a length, so that it is read, and fails.
    fn size_hint(&self) -> SizeHint {
        let least = u64::from(!self.was_read && !self.permit.lasts());
        SizeHint::with_exact(least.max(self.data.len() as u64))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// The runtime has one thread, so the connection's task runs only when the test waits.
    #[tokio::test]
    async fn g17_a_request_that_is_queued_on_a_connection_does_not_leave_after_the_permit_has_ended() {
        for (method, data, length) in [
            (Method::GET, "", None),
            (Method::DELETE, "", Some("0")),
            (Method::POST, "", Some("0")),
            (Method::POST, "{}", Some("2")),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}", listener.local_addr().unwrap())
                .parse()
                .unwrap();
            let client = covenant_net::outbound::client_for(&url, None)
                .unwrap()
                .build()
                .unwrap();
            let is_owner = Arc::new(AtomicBool::new(true));
            let send = || {
                let is_owner = Arc::clone(&is_owner);
                let permit = Permit::new(Duration::from_secs(60), move || is_owner.load(Ordering::SeqCst));
                let body = permit.body(&method, data.into());
                (
                    client.request(method.clone(), url.clone()).body(body).send(),
                    permit,
                )
            };
            let serve = async {
                let (mut connection, mut request) = (listener.accept().await.unwrap().0, String::new());
                while !request.ends_with(&format!("\r\n\r\n{data}")) {
                    request.push(connection.read_u8().await.unwrap().into());
                }
                connection.write_all(b"HTTP/1.1 204 Done\r\n\r\n").await.unwrap();
                (connection, request)
            };
            let (first, permit) = send();
            let (response, (mut connection, request)) = tokio::join!(first, serve);
            assert!(response.is_ok() && !permit.has_held_back());
            let mut lines = request.lines();
            assert_eq!(
                lines.find_map(|line| line.strip_prefix("content-length: ")),
                length
            );

            tokio::task::yield_now().await;
            let (second, permit) = send();
            let mut second = Box::pin(second);
            assert!((&mut second).now_or_never().is_none());
            is_owner.store(false, Ordering::SeqCst);
            let mut byte = [0];
            let (response, read) = tokio::join!(
                second,
                connection
                    .read(&mut byte)
                    .map(|read| assert_eq!(read.unwrap(), 0))
            );
            assert!(response.is_err() && permit.has_held_back(), "{method}: {read:?}");
        }
    }
}
