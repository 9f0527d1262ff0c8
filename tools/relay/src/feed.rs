//! Reads the coordinator's feed as a named consumer.

use std::time::Duration;

use covenant_client::{Feed, Reader, Subscription};
use covenant_proto::v1::{AcknowledgeRequest, EventFilter, SubscribeRequest};
use futures_util::FutureExt;
use tokio::time::{sleep, timeout};

use crate::cloudevents::FEED_SOURCE;
use crate::{Batch, Error, Source};

/// How long a call to the coordinator is retried.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Frames that have arrived are merged up to this many events, because each batch costs a forced write.
const BATCH_EVENTS: usize = 1024;
/// How often a slow delivery checks that its subscription is still valid.
const PROBE: Duration = Duration::from_secs(1);

/// The feed as a source. It subscribes again by itself after a restart of the coordinator or a reset.
pub struct FeedSource {
    feed: Feed,
    reader: Reader,
    request: SubscribeRequest,
    stream: Option<Subscription>,
    /// Why the stream ended. It is reported once the events read before are done.
    end: Option<covenant_client::Error>,
    /// The events that were read and are not yet done.
    batch: Batch,
    /// The position at the end of `batch`.
    position: u64,
}

impl FeedSource {
    /// Makes the source without connecting. A new consumer begins at the oldest event that is kept.
    #[must_use]
    pub fn new(feed: Feed, consumer: &str, filter: EventFilter) -> Self {
        let request = SubscribeRequest {
            consumer: consumer.to_owned(),
            filter: Some(filter),
            start: None,
        };
        Self {
            feed,
            reader: Reader::default(),
            request,
            stream: None,
            end: None,
            batch: Batch::default(),
            position: 0,
        }
    }

    async fn acknowledge(&mut self, position: u64) -> Result<(), covenant_client::Error> {
        let request = AcknowledgeRequest {
            consumer: self.request.consumer.clone(),
            subscription: self.batch.subscription,
            position,
        };
        self.feed.acknowledge(&request, CALL_TIMEOUT).await
    }

    /// Reads the stream's final error. Only that tells a take-over by another relay from a coordinator's restart.
    async fn why_ended(&mut self) -> Option<covenant_client::Error> {
        let Some(mut stream) = self.stream.take() else {
            return self.end.take();
        };
        loop {
            if let Err(end) = stream.next().await {
                return Some(end);
            }
        }
    }
}

impl Source for FeedSource {
    fn is_feed(&self) -> bool {
        true
    }

    fn uri(&self) -> String {
        FEED_SOURCE.to_owned()
    }

    async fn next(&mut self) -> Result<Batch, Error> {
        if !self.batch.events.is_empty() {
            return Ok(self.batch.clone());
        }
        let mut stream = match (self.end.take(), self.stream.take()) {
            (Some(end), _) => return Err(end.into()),
            (None, Some(stream)) => stream,
            (None, None) => {
                self.feed
                    .subscribe_as(&mut self.reader, &self.request, CALL_TIMEOUT)
                    .await?
            }
        };
        let mut arrived = Some(Ok(stream.next().await?));
        while let Some(Ok(frame)) = arrived {
            (self.position, self.batch.subscription) = (frame.position, frame.subscription);
            self.batch.events.extend(frame.events);
            let has_room = self.batch.events.len() < BATCH_EVENTS;
            arrived = has_room.then(|| stream.next().now_or_never()).flatten();
        }
        self.end = arrived.and_then(Result::err);
        self.stream = self.end.is_none().then_some(stream);
        Ok(self.batch.clone())
    }

    async fn done(&mut self, finished: &[bool]) -> Result<(), Error> {
        let events = &mut self.batch.events;
        events.drain(..finished.iter().take_while(|is| **is).count());
        let position = events.first().map_or(self.position, |event| event.position - 1);
        let Err(error) = self.acknowledge(position).await else {
            return Ok(());
        };
        self.batch.events.clear();
        let end = timeout(CALL_TIMEOUT, self.why_ended()).await;
        Err(end.ok().flatten().unwrap_or(error).into())
    }

    async fn lost(&mut self) {
        loop {
            sleep(PROBE).await;
            // Acknowledging position 0 changes nothing, so it serves as a probe.
            if let Err(covenant_client::Error::Refused(refusal)) = self.acknowledge(0).await
                && !refusal.is_transient()
            {
                return;
            }
        }
    }
}
