//! A queue that batches outgoing messages into the frames of a gRPC stream.
//!
//! Producers add messages under a lock and never wait. The socket takes whatever is queued when it has room, so an idle
//! socket gets small frames at once and a busy one gets few large frames. A [`Source`] defines the frames and the bounds.

use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use tonic::codegen::tokio_stream::Stream;

/// The queued messages of one stream.
pub trait Source {
    /// What the stream yields.
    type Frame;

    /// Takes the next frame: `Pending` if there is none yet, `None` at the end of the stream.
    fn next_frame(&mut self) -> Poll<Option<Self::Frame>>;

    /// Called when the connection is gone, so that nothing piles up for it.
    fn disconnected(&mut self) {}
}

/// The producers' end of a queue; clones share it.
#[derive(Default)]
pub struct FrameQueue<S>(Arc<Mutex<Locked<S>>>);

impl<S> Clone for FrameQueue<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: Source> FrameQueue<S> {
    /// Gives access to the source. Call [`Locked::wake`] after a change that may yield a frame.
    pub fn lock(&self) -> MutexGuard<'_, Locked<S>> {
        // A panic under the lock ends the stream anyway.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The socket's end; take it once.
    #[must_use]
    pub fn stream(&self) -> FrameStream<S> {
        FrameStream(self.clone())
    }
}

/// A source, and the task that waits for its next frame.
#[derive(Default)]
pub struct Locked<S> {
    source: S,
    waker: Option<Waker>,
}

impl<S> Locked<S> {
    /// Makes the socket ask for a frame again.
    pub fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl<S> Deref for Locked<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.source
    }
}

impl<S> DerefMut for Locked<S> {
    fn deref_mut(&mut self) -> &mut S {
        &mut self.source
    }
}

/// The socket's end of a queue.
pub struct FrameStream<S: Source>(FrameQueue<S>);

impl<S: Source> Stream for FrameStream<S> {
    type Item = S::Frame;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<S::Frame>> {
        let mut locked = self.0.lock();
        let frame = locked.next_frame();
        if frame.is_pending() {
            locked.waker = Some(context.waker().clone());
        }
        frame
    }
}

impl<S: Source> Drop for FrameStream<S> {
    fn drop(&mut self) {
        self.0.lock().disconnected();
    }
}

/// How many messages of these sizes fit into a frame of `max_bytes`, and their bytes. The first one is always taken.
pub fn fitting(sizes: impl Iterator<Item = usize>, max_bytes: usize) -> (usize, usize) {
    let (mut count, mut bytes) = (0, 0);
    for size in sizes {
        if count > 0 && bytes + size > max_bytes {
            break;
        }
        count += 1;
        bytes += size;
    }
    (count, bytes)
}
