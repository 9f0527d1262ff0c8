//! Reads the feed of events, and keeps a consumer's position and dead letters (protocol.md, section 12).

use std::time::{Duration, UNIX_EPOCH};

use covenant_proto::v1::event_service_client::EventServiceClient;
use covenant_proto::v1::{
    AcknowledgeRequest, DeadLetter, FeedChange, GetFeedRequest, GetFeedResponse, ListDeadLettersRequest,
    OperateFeedRequest, ReportDeliveryRequest, SubscribeRequest, SubscribeResponse, UpdateDeadLettersRequest,
};
use tonic::{Status, Streaming};

use crate::{Error, Link, bounded};

/// The feed of one coordinator. Cheap to clone. Calls fail as [`Link::ask`] does, after at most `timeout`.
#[derive(Clone)]
pub struct Feed {
    pub(crate) link: Link,
}

/// An open stream of the feed.
pub struct Subscription {
    link: Link,
    stream: Streaming<SubscribeResponse>,
}

/// One process that reads as a named consumer, across its subscriptions.
#[derive(Debug)]
pub struct Reader {
    /// When it started, in microseconds since 1970. This also tells it from other readers.
    started: u64,
    has_subscribed: bool,
}

impl Default for Reader {
    fn default() -> Self {
        Self {
            started: UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64,
            has_subscribed: false,
        }
    }
}

impl Feed {
    /// Opens a stream, which ends any earlier subscription with the same consumer name.
    pub async fn subscribe(
        &self,
        request: &SubscribeRequest,
        timeout: Duration,
    ) -> Result<Subscription, Error> {
        self.open(request, None, timeout).await
    }

    /// Like [`Feed::subscribe`] the first time. Later calls are refused with `CONSUMER_TAKEN_OVER` while a newer reader
    /// has the name, so a reader that was frozen or disconnected does not end its successor.
    pub async fn subscribe_as(
        &self,
        reader: &mut Reader,
        request: &SubscribeRequest,
        timeout: Duration,
    ) -> Result<Subscription, Error> {
        let key = match reader.has_subscribed {
            false => "covenant-new-reader",
            true => "covenant-returning-reader",
        };
        let subscription = self.open(request, Some((key, reader.started)), timeout).await?;
        reader.has_subscribed = true;
        Ok(subscription)
    }

    async fn open(
        &self,
        request: &SubscribeRequest,
        header: Option<(&'static str, u64)>,
        timeout: Duration,
    ) -> Result<Subscription, Error> {
        // The request has no deadline: the stream lasts as long as it is read.
        let call = async |to, _| {
            let mut request = self.link.request(request.clone());
            if let Some((key, value)) = header {
                request.metadata_mut().insert(key, value.into());
            }
            EventServiceClient::new(to).subscribe(request).await
        };
        Ok(Subscription {
            stream: self.link.ask(timeout, call).await?.into_inner(),
            link: self.link.clone(),
        })
    }

    /// Moves the consumer's position, durably.
    pub async fn acknowledge(&self, request: &AcknowledgeRequest, timeout: Duration) -> Result<(), Error> {
        let call = async |to, until| {
            let request = bounded(request.clone(), until);
            EventServiceClient::new(to).acknowledge(request).await
        };
        self.link.ask(timeout, call).await.map(drop)
    }

    /// Returns the feed's range, size and consumers.
    pub async fn get(&self, timeout: Duration) -> Result<GetFeedResponse, Error> {
        let call = async |to, until| {
            let request = bounded(GetFeedRequest {}, until);
            EventServiceClient::new(to).get_feed(request).await
        };
        Ok(self.link.ask(timeout, call).await?.into_inner())
    }

    /// Stores and removes dead letters, durably. After an error, list them to see which there are.
    pub async fn update_dead_letters(
        &self,
        request: &UpdateDeadLettersRequest,
        timeout: Duration,
    ) -> Result<(), Error> {
        let call = async |to, until| {
            let request = bounded(request.clone(), until);
            EventServiceClient::new(to).update_dead_letters(request).await
        };
        self.link.ask(timeout, call).await.map(drop)
    }

    /// All dead letters of a consumer, oldest first.
    pub async fn dead_letters(&self, consumer: &str, timeout: Duration) -> Result<Vec<DeadLetter>, Error> {
        let call = async |to, until| {
            let consumer = consumer.to_owned();
            let request = bounded(ListDeadLettersRequest { consumer }, until);
            EventServiceClient::new(to).list_dead_letters(request).await
        };
        Ok(self.link.ask(timeout, call).await?.into_inner().letters)
    }

    /// Tells the coordinator whether this consumer can deliver.
    pub async fn report_delivery(
        &self,
        request: &ReportDeliveryRequest,
        timeout: Duration,
    ) -> Result<(), Error> {
        let call = async |to, until| {
            let request = bounded(request.clone(), until);
            EventServiceClient::new(to).report_delivery(request).await
        };
        self.link.ask(timeout, call).await.map(drop)
    }

    /// Runs an admin command. It fails as [`Link::order`] does.
    pub async fn operate(
        &self,
        request: &OperateFeedRequest,
        timeout: Duration,
    ) -> Result<Vec<FeedChange>, Error> {
        let call = async |to, until| {
            let request = bounded(request.clone(), until);
            EventServiceClient::new(to).operate_feed(request).await
        };
        Ok(self.link.order(timeout, call).await?.into_inner().changes)
    }
}

impl Subscription {
    /// The next frame. Dropping the future loses nothing.
    ///
    /// # Errors
    /// The stream has ended. Subscribe again after [`Error::Unanswered`] and after a refusal that is transient.
    pub async fn next(&mut self) -> Result<SubscribeResponse, Error> {
        let ended = || Err(Status::unavailable("the coordinator ended the stream"));
        let frame = self.stream.message().await.transpose().unwrap_or_else(ended);
        frame.map_err(|status| self.link.stream_failed(status))
    }
}
