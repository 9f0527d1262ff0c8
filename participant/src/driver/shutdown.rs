//! Shuts a participant down within a deadline: calls complete, their messages are sent, the session ends.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::Stream;
use tokio::time::Sleep;

use crate::Error;
use crate::config::LINGER_MS;
use crate::handle::Reply;
use crate::session::Session;

pub(crate) struct Shutdown {
    deadline_ms: u64,
    deadline: Pin<Box<Sleep>>,
    /// Runs once our side of the session is closed.
    linger: Option<Pin<Box<Sleep>>>,
    reply: Option<Reply>,
    /// Messages that were still queued when the session was lost.
    unsent: usize,
}

impl Shutdown {
    pub(crate) fn new(deadline: Duration, reply: Option<Reply>) -> Self {
        let deadline_ms = u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX);
        Self {
            deadline_ms,
            deadline: Box::pin(tokio::time::sleep(deadline)),
            linger: None,
            reply,
            unsent: 0,
        }
    }

    /// Ready when the shutdown is complete or, if `work` remains, when the deadline has passed.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        session: Option<&mut Session>,
        work: usize,
    ) -> Poll<()> {
        if self.deadline.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        if work > 0 {
            return Poll::Pending;
        }
        let Some(session) = session else {
            return Poll::Ready(());
        };
        let linger = self.linger.get_or_insert_with(|| {
            session.outbound.close();
            Box::pin(tokio::time::sleep(Duration::from_millis(LINGER_MS)))
        });
        loop {
            match Pin::new(&mut session.inbound).poll_next(cx) {
                // Ignore new work; the coordinator sends it again after the next join.
                Poll::Ready(Some(Ok(_))) => {}
                Poll::Ready(Some(Err(_)) | None) => return Poll::Ready(()),
                Poll::Pending => return linger.as_mut().poll(cx),
            }
        }
    }

    /// Counts messages that were still queued when the session ended.
    pub(crate) fn lost(&mut self, messages: usize) {
        self.unsent += messages;
    }

    /// Replies to the caller of `shutdown`, with an error if calls or messages were left over.
    pub(crate) fn done(self, calls: usize, waiting: usize) {
        if let Some(reply) = self.reply {
            let (deadline_ms, messages) = (self.deadline_ms, self.unsent + waiting);
            let result = if calls == 0 && messages == 0 {
                Ok(())
            } else {
                Err(Error::Leaving {
                    calls,
                    messages,
                    deadline_ms,
                })
            };
            // The caller may have gone away.
            let _ = reply.send(result);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn messages_lost_with_the_session_count_as_unsent() {
        let (reply, answer) = tokio::sync::oneshot::channel();
        let mut shutdown = Shutdown::new(Duration::ZERO, Some(reply));
        shutdown.lost(4);
        shutdown.done(0, 3);
        assert!(matches!(
            answer.await,
            Ok(Err(Error::Leaving { messages: 7, .. }))
        ));
    }
}
