//! EventService: subscriptions, positions and dead letters (section 12).
//!
//! An answer waits until every change to a consumer that it made or saw is durable (E5).

use std::sync::Arc;

use bytes::Bytes;
use covenant_codec::MAX_REASON_DETAIL_BYTES;
use covenant_net::{Peer, Role};
use covenant_proto::events::{MAX_EVENT_ID_BYTES, MAX_EVENTS_BYTES};
use covenant_proto::log::v1::consumer_record::Change;
use covenant_proto::v1::event_service_server::{EventService, EventServiceServer};
use covenant_proto::v1::{self, DeadLetter, DeadLetterState};
use prost::Message;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::consumer_admin;
use super::subscription::{self, Frames};
use crate::clock::{timestamp, unix_millis};
use crate::driver::{Driver, Handle, TOO_LONG_MS};
use crate::feed::{MAX_CONSUMERS, id_of};
use crate::grpc::Rpc;
use crate::grpc::convert::name;
use crate::grpc::operators::admin;
use crate::refusal::{self, invalid};

/// Bounds memory: a subscriber that does not read holds about two frames.
const MAX_SUBSCRIPTIONS: usize = 512;

pub(crate) struct EventApi {
    handle: Handle,
    streams: Arc<Semaphore>,
}

pub(crate) fn service(handle: Handle) -> EventServiceServer<EventApi> {
    let streams = Arc::new(Semaphore::new(MAX_SUBSCRIPTIONS));
    EventServiceServer::new(EventApi { handle, streams })
}

impl EventApi {
    /// Runs `work` on the loop, and answers once every consumer change that it made or saw is durable.
    async fn durably<Q: Send + 'static, A: Send + 'static>(
        &self,
        request: Request<Q>,
        work: impl FnOnce(&mut Driver, Q) -> Result<A, Status> + Send + 'static,
    ) -> Rpc<A> {
        let done = self.handle.call(|driver| {
            let answer = work(driver, request.into_inner());
            Ok((
                answer,
                driver.storage.journal.wait_durable(driver.feed.changed_at),
            ))
        });
        let (answer, durable) = done.await?;
        durable.await;
        answer.map(Response::new)
    }
}

#[tonic::async_trait]
impl EventService for EventApi {
    type SubscribeStream = Frames;

    async fn subscribe(&self, request: Request<v1::SubscribeRequest>) -> Rpc<Frames> {
        if !request.get_ref().consumer.is_empty() {
            check_consumer(&request, &request.get_ref().consumer)?;
        }
        let full = |_| {
            let why = "too many subscribers are reading the feed";
            refusal::exhausted("MAX_SUBSCRIPTIONS", MAX_SUBSCRIPTIONS, why)
        };
        let place = Arc::clone(&self.streams).try_acquire_owned().map_err(full)?;
        let handle = self.handle.clone();
        let reader = subscription::reader(request.metadata())?;
        self.durably(request, move |driver, request| {
            subscription::open(driver, request, reader, handle, place)
        })
        .await
    }

    async fn acknowledge(&self, request: Request<v1::AcknowledgeRequest>) -> Rpc<v1::AcknowledgeResponse> {
        check_consumer(&request, &request.get_ref().consumer)?;
        self.durably(request, acknowledge).await
    }

    async fn get_feed(&self, request: Request<v1::GetFeedRequest>) -> Rpc<v1::GetFeedResponse> {
        self.durably(request, |driver, _| {
            Ok(driver.feed.view(unix_millis(), TOO_LONG_MS))
        })
        .await
    }

    async fn update_dead_letters(
        &self,
        mut request: Request<v1::UpdateDeadLettersRequest>,
    ) -> Rpc<v1::UpdateDeadLettersResponse> {
        name("consumer", &request.get_ref().consumer)?;
        check_consumer(&request, &request.get_ref().consumer)?;
        consumer_admin::check_ids("delivered", &request.get_ref().delivered, 0)?;
        consumer_admin::check_ids("put", &request.get_ref().put, 0)?;
        request.get_mut().put.iter_mut().try_for_each(prepare)?;
        let answer = self.durably(request, update).await?;
        self.handle.outlast_hold().await.map(|()| answer)
    }

    async fn list_dead_letters(
        &self,
        request: Request<v1::ListDeadLettersRequest>,
    ) -> Rpc<v1::ListDeadLettersResponse> {
        let consumer = name("consumer", &request.get_ref().consumer)?;
        // An outbox relay's letters are not part of the shared feed, so other consumers may not list them.
        if Peer::of(&request).require(&[Role::Viewer], "").is_err() {
            check_consumer(&request, consumer.as_str())?;
        }
        self.durably(request, move |driver, _| {
            let found = driver.feed.consumers.get(consumer.as_str());
            let letters = found.iter().flat_map(|one| one.letters()).cloned().collect();
            Ok(v1::ListDeadLettersResponse { letters })
        })
        .await
    }

    async fn report_delivery(
        &self,
        request: Request<v1::ReportDeliveryRequest>,
    ) -> Rpc<v1::ReportDeliveryResponse> {
        name("consumer", &request.get_ref().consumer)?;
        check_consumer(&request, &request.get_ref().consumer)?;
        let report = request.into_inner();
        let noted = |driver: &mut Driver| Ok(driver.feed.health.report(report, tokio::time::Instant::now()));
        if !self.handle.call(noted).await? {
            let why = "too many consumers are reporting their status";
            return Err(refusal::exhausted("MAX_CONSUMERS", MAX_CONSUMERS, why));
        }
        Ok(Response::new(v1::ReportDeliveryResponse {}))
    }

    async fn operate_feed(
        &self,
        mut request: Request<v1::OperateFeedRequest>,
    ) -> Rpc<v1::OperateFeedResponse> {
        request.get_mut().actor = admin::actor(&request, &request.get_ref().actor)?;
        self.durably(request, consumer_admin::operate).await
    }
}

/// Only the consumer itself or an operator may act under a consumer's name.
fn check_consumer<T>(request: &Request<T>, consumer: &str) -> Result<(), Status> {
    let peer = Peer::of(request);
    if peer.identities().iter().all(|one| one.role != Role::Operator) {
        peer.require_name(Role::Consumer, consumer)?;
    }
    Ok(())
}

fn acknowledge(
    driver: &mut Driver,
    request: v1::AcknowledgeRequest,
) -> Result<v1::AcknowledgeResponse, Status> {
    let (consumer, position, newest) = (&request.consumer, request.position, driver.feed.store.end());
    name("consumer", consumer)?;
    driver.feed.subscribers.check(consumer, request.subscription)?;
    if position > newest {
        let why = format!(
            "it is {position}, and the newest event is {newest}; give the position from a frame that \
             you received"
        );
        return Err(invalid("position", why));
    }
    if driver.feed.consumers.get(consumer).and_then(|one| one.position) < Some(position) {
        driver
            .appender()
            .change_consumer(consumer, Change::Position(position), None);
    }
    Ok(v1::AcknowledgeResponse {})
}

/// Validates a dead letter and prepares it for storage. Any content is accepted: it may be why delivery failed.
fn prepare(letter: &mut DeadLetter) -> Result<(), Status> {
    let id = id_of(letter);
    if !(1..=MAX_EVENT_ID_BYTES).contains(&id.len()) || id.contains(char::is_control) {
        let why = format!(
            "an event id has {} bytes; give 1 to {MAX_EVENT_ID_BYTES} printable ones",
            id.len()
        );
        return Err(invalid("put", why));
    }
    if letter.state() == DeadLetterState::Unspecified {
        return Err(invalid("put", format!("the dead letter {id} has no state")));
    }
    let bytes = letter.event.as_ref().map_or(0, Message::encoded_len);
    let most = 2 * MAX_EVENTS_BYTES;
    if bytes > most {
        return Err(invalid(
            "put",
            format!("the event {id} has {bytes} bytes; give at most {most}"),
        ));
    }
    // Copies, so that a letter does not keep its whole request in memory.
    letter.reason = letter.reason[..letter.reason.floor_char_boundary(MAX_REASON_DETAIL_BYTES)].to_owned();
    if let Some(event) = letter.event.as_mut().and_then(|one| one.event.as_mut()) {
        event.data = Bytes::copy_from_slice(&event.data);
    }
    letter.since = Some(timestamp(unix_millis()));
    Ok(())
}

fn update(
    driver: &mut Driver,
    request: v1::UpdateDeadLettersRequest,
) -> Result<v1::UpdateDeadLettersResponse, Status> {
    let consumer = &request.consumer;
    if request.subscription != 0 {
        driver.feed.subscribers.check(consumer, request.subscription)?;
    }
    if !request.put.is_empty() {
        driver.check_room()?;
        driver.feed.consumers.admit(consumer, &request.put)?;
    }
    for id in request.delivered {
        let known = driver.feed.consumers.get(consumer);
        if known.is_some_and(|one| one.letter(&id).is_some()) {
            driver
                .appender()
                .change_consumer(consumer, Change::Removed(id), None);
        }
    }
    for letter in request.put {
        driver
            .appender()
            .change_consumer(consumer, Change::Letter(letter), None);
    }
    Ok(v1::UpdateDeadLettersResponse {})
}
