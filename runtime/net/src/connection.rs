//! Layers a connection: the byte meter for crash points, TLS if any, and a socket that another task can limit or cut.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use covenant_fault::metered::MeteredStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

use crate::Visitor;
use crate::socket::{Control, Io, pass_writes};

/// The preface of HTTP/2 (RFC 9113, section 3.4). After it, the server's keep-alive finds a silent peer.
const PREFACE_BYTES: usize = 24;

/// How many of an outgoing connection's first bytes are searched for a refusal. A standby sends little but refusals.
const SCANNED_BYTES: usize = 16 * 1024;

/// Replaces rustls's text for a TLS connection that ends abruptly. This is not a refusal: a sent request may have run.
const SERVER_CLOSED: &str = "the server closed the connection: it may have stopped, or this client's certificate or token \
                             has expired or was revoked";

/// A connection with or without TLS. `T` is what a server knows of its peer.
pub struct Connection<T = Arc<Visitor>> {
    stream: MeteredStream<Box<dyn Io>>,
    control: Arc<Control>,
    preface_missing: usize,
    left_to_scan: usize,
    is_outgoing: bool,
    about: T,
}

impl<T> Connection<T> {
    pub(crate) fn new(stream: MeteredStream<Box<dyn Io>>, control: &Arc<Control>, about: T) -> Self {
        Self {
            stream,
            control: Arc::clone(control),
            preface_missing: PREFACE_BYTES,
            left_to_scan: 0,
            is_outgoing: false,
            about,
        }
    }

    fn for_writing(&mut self, _: &Context<'_>) -> io::Result<Pin<&mut MeteredStream<Box<dyn Io>>>> {
        self.control.check().map(|()| Pin::new(&mut self.stream))
    }
}

impl Connection<()> {
    pub(crate) fn outgoing(stream: MeteredStream<Box<dyn Io>>, control: &Arc<Control>) -> Self {
        let mut connection = Self::new(stream, control, ());
        connection.left_to_scan = SCANNED_BYTES;
        connection.is_outgoing = true;
        connection
    }
}

impl Connection {
    /// The peer at the other end.
    #[must_use]
    pub fn visitor(&self) -> Arc<Visitor> {
        Arc::clone(&self.about)
    }
}

impl Connected for Connection {
    type ConnectInfo = Arc<Visitor>;

    fn connect_info(&self) -> Arc<Visitor> {
        self.visitor()
    }
}

impl<T: Unpin> AsyncRead for Connection<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer)).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof if self.is_outgoing => io::Error::new(error.kind(), SERVER_CLOSED),
            _ => error,
        })?;
        self.control.was_heard.store(true, Ordering::Relaxed);
        let read = &buffer.filled()[before..];
        if self.left_to_scan > 0 && has_refusal(read) {
            self.left_to_scan = 0;
            self.control.doubted.notify_one();
        }
        self.left_to_scan = self.left_to_scan.saturating_sub(read.len());
        if self.preface_missing > 0 {
            self.preface_missing = self
                .preface_missing
                .saturating_sub(buffer.filled().len() - before);
            self.control
                .has_spoken
                .store(self.preface_missing == 0, Ordering::Release);
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: Unpin> AsyncWrite for Connection<T> {
    pass_writes!();
}

/// Whether the bytes seem to hold a refusal, which a `Channel` does not expose: a HEADERS frame that ends its stream
/// and begins with `:status 200` (RFC 9113, section 6.2; RFC 7541, appendix A). A false match costs one health check.
fn has_refusal(bytes: &[u8]) -> bool {
    bytes
        .windows(7)
        .any(|frame| matches!(frame, [0x01, 0x05, _, _, _, _, 0x88]))
}
