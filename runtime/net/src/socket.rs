//! A TCP socket that another task can limit or cut.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::credentials::Trust;
use crate::limits::MAX_STRANGER_BYTES;
use crate::{Credentials, Denied};

/// The maximum wait between two checks for expiry, because the wall clock can jump.
const RECHECK_SECONDS: i64 = 60;

/// Controls a socket from outside the task that uses it.
#[derive(Default, Debug)]
pub(crate) struct Control {
    is_admitted: AtomicBool,
    pub(crate) has_spoken: AtomicBool,
    /// Once it has ended: why this process has cut it, or `None` if it has just closed.
    ended: OnceLock<Option<String>>,
    reader: AtomicWaker,
    writer: AtomicWaker,
    /// Wakes the task that supervises the connection.
    pub(crate) changed: Notify,
    /// Signals for the task that follows the owner: the connection has ended, may be a standby's, or received bytes.
    pub(crate) closed: Notify,
    pub(crate) doubted: Notify,
    pub(crate) was_heard: AtomicBool,
    /// It has answered NOT_OWNER since the owner was last found, or the owner is known to be elsewhere.
    pub(crate) is_standby: AtomicBool,
}

impl Control {
    /// Lifts the limits of an unknown peer.
    pub(crate) fn admit(&self) {
        self.is_admitted.store(true, Ordering::Release);
        self.reader.wake();
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.is_admitted.load(Ordering::Acquire)
    }

    pub(crate) fn has_spoken(&self) -> bool {
        self.has_spoken.load(Ordering::Acquire)
    }

    /// Makes every read and write fail from now on.
    pub(crate) fn cut(&self, why: impl ToString) {
        self.end(Some(why.to_string()));
    }

    pub(crate) fn end(&self, why: Option<String>) {
        self.ended.get_or_init(|| why);
        self.reader.wake();
        self.writer.wake();
        self.changed.notify_one();
        self.closed.notify_one();
    }

    /// Why this process cut the connection; `None` if it is open, or just ended.
    pub(crate) fn why_cut(&self) -> Option<&str> {
        self.ended.get()?.as_deref()
    }

    /// Fails after a cut. The error is never a `Denied`, because a request sent before the cut may have run.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.ended.get().map_or(Ok(()), |why| {
            let why = why.as_deref().unwrap_or("closed");
            Err(io::Error::new(io::ErrorKind::ConnectionAborted, why))
        })
    }

    /// Runs `check` whenever the files change or the time that it returned has passed, until it fails or the connection ends.
    pub(crate) async fn supervise(
        &self,
        credentials: &Credentials,
        check: impl Fn(&Trust) -> Result<i64, Denied>,
    ) -> Result<(), Denied> {
        let mut changes = credentials.changes();
        while self.check().is_ok() {
            let trust = Arc::clone(&changes.borrow_and_update());
            let until = check(&trust).inspect_err(|denied| self.cut(denied))?;
            let seconds = until.saturating_sub(crate::now()).clamp(1, RECHECK_SECONDS);
            tokio::select! {
                _ = changes.changed() => {}
                () = self.changed.notified() => {}
                () = tokio::time::sleep(Duration::from_secs(seconds.unsigned_abs())) => {}
            }
        }
        Ok(())
    }
}

pub(crate) struct Socket {
    tcp: TcpStream,
    control: Arc<Control>,
    bytes_read: usize,
}

impl Socket {
    pub(crate) fn new(tcp: TcpStream, control: &Arc<Control>) -> Self {
        Self {
            tcp,
            control: Arc::clone(control),
            bytes_read: 0,
        }
    }

    fn for_writing(&mut self, cx: &Context<'_>) -> io::Result<Pin<&mut TcpStream>> {
        self.control.writer.register(cx.waker());
        self.control.check().map(|()| Pin::new(&mut self.tcp))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.control.end(None);
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.control.reader.register(cx.waker());
        self.control.check()?;
        if self.control.is_admitted() {
            return Pin::new(&mut self.tcp).poll_read(cx, buffer);
        }
        // At the limit, wait instead of failing: a large first request can arrive before its token has been checked.
        let left = MAX_STRANGER_BYTES - self.bytes_read;
        if left == 0 {
            return Poll::Pending;
        }
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(left.min(buffer.remaining())));
        ready!(Pin::new(&mut self.tcp).poll_read(cx, &mut part))?;
        let read = part.filled().len();
        buffer.advance(read);
        self.bytes_read += read;
        Poll::Ready(Ok(()))
    }
}

pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Passes every write to what `for_writing` returns.
macro_rules! pass_writes {
    () => {
        fn poll_write(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.for_writing(cx)?.poll_write(cx, bytes)
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            slices: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            self.for_writing(cx)?.poll_write_vectored(cx, slices)
        }

        fn is_write_vectored(&self) -> bool {
            true
        }

        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.for_writing(cx)?.poll_flush(cx)
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.for_writing(cx)?.poll_shutdown(cx)
        }
    };
}

pub(crate) use pass_writes;

impl AsyncWrite for Socket {
    pass_writes!();
}
