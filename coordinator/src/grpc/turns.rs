//! Makes a stream that floods the server take turns with the other connections.
//!
//! Tokio looks at its sockets only when no task is ready, or after some tens of tasks. On one thread, a flood could
//! therefore hide all other connections for seconds, and their keep-alives would end them.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body::{Body as HttpBody, Frame};
use tonic::Status;
use tonic::body::Body;

/// How much of one body is read before the other sockets get their turn. That is about a thousand votes.
const TURN_BYTES: usize = 64 * 1024;

/// Wraps a body so that it pauses after each [`TURN_BYTES`].
pub(super) fn in_turns(body: Body) -> Body {
    Body::new(InTurns {
        body,
        read: 0,
        pause: None,
    })
}

struct InTurns {
    body: Body,
    /// The bytes of this turn.
    read: usize,
    pause: Option<BoxFuture<'static, ()>>,
}

impl HttpBody for InTurns {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.read >= TURN_BYTES {
            // A task that only wakes itself stays ready. This one waits until Tokio has looked at the sockets.
            let pause = self
                .pause
                .get_or_insert_with(|| Box::pin(tokio::task::yield_now()));
            ready!(pause.as_mut().poll(cx));
            (self.read, self.pause) = (0, None);
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(Ok(frame)) = &frame {
            self.read += frame.data_ref().map_or(0, Bytes::len);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::net::UnixStream;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use http_body_util::{BodyExt, StreamBody};

    use super::*;

    #[tokio::test]
    async fn another_socket_is_read_after_one_turn_of_a_flood() {
        const FLOOD_BYTES: usize = 100 * TURN_BYTES;
        let (mut sender, receiver) = UnixStream::pair().unwrap();
        receiver.set_nonblocking(true).unwrap();
        let receiver = tokio::net::UnixStream::from_std(receiver).unwrap();
        let read = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&read);
        let piece = move |_| {
            if counted.fetch_add(1_024, Ordering::Relaxed) == 0 {
                sender.write_all(b"ping").unwrap();
            }
            Ok::<_, Status>(Frame::data(Bytes::from(vec![7; 1_024])))
        };
        let pieces = futures_util::stream::iter((0..FLOOD_BYTES / 1_024).map(piece));
        let other = tokio::spawn(async move {
            receiver.readable().await.unwrap();
            read.load(Ordering::Relaxed)
        });
        let flood = tokio::spawn(in_turns(Body::new(StreamBody::new(pieces))).collect());
        let before_the_ping = other.await.unwrap();
        assert!(before_the_ping <= 2 * TURN_BYTES, "{before_the_ping}");
        assert_eq!(flood.await.unwrap().unwrap().to_bytes().len(), FLOOD_BYTES);
    }
}
