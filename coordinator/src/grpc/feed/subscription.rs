//! Streams the feed to one subscriber. A frame is read only when the connection asks for it, so a slow reader costs nothing.

use covenant_proto::log::v1::consumer_record::Change;
use covenant_proto::v1::feed_place::Place;
use covenant_proto::v1::{Event, EventFilter, FeedPlace, SubscribeRequest, SubscribeResponse};
use futures_util::future::{Fuse, FutureExt};
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::driver::{Driver, Handle};
use crate::feed::{Reader, Store};
use crate::grpc::convert::{created, optional_name};
use crate::refusal::{self, invalid};

/// How long expiry waits for a reader that begins at the oldest event.
const HEAD_START: std::time::Duration = std::time::Duration::from_secs(10);

const MAX_FILTER_TYPES: usize = 64;
const MAX_FILTER_TEXT_BYTES: usize = 256;

pub(super) type Frames = BoxStream<'static, Result<SubscribeResponse, Status>>;

struct Subscription {
    handle: Handle,
    number: u64,
    filter: EventFilter,
    position: u64,
    newest: watch::Receiver<u64>,
    _place: OwnedSemaphorePermit,
}

pub(super) fn position(store: &Store, place: FeedPlace) -> Result<u64, Status> {
    Ok(match place.place {
        None => store.start(),
        Some(Place::After(position)) => position.min(store.end()),
        Some(Place::Time(time)) => {
            let time =
                created(Some(time)).map_err(|_| invalid("time", "give a time between 1970 and 9999"))?;
            store.search(|header| Some(header.time) < time)
        }
    })
}

/// Reads the header with which a subscriber identifies its process.
pub(super) fn reader(headers: &MetadataMap) -> Result<Reader, Status> {
    for (key, is_returning) in [
        ("covenant-new-reader", false),
        ("covenant-returning-reader", true),
    ] {
        if let Some(value) = headers.get(key) {
            let started = value.to_str().ok().and_then(|text| text.parse().ok());
            let why = || format!("it is {value:?}; give the reader's start in microseconds since 1970");
            let started = started.ok_or_else(|| invalid(key, why()))?;
            return Ok(Reader {
                started,
                is_returning,
            });
        }
    }
    Ok(Reader::default())
}

pub(super) fn open(
    driver: &mut Driver,
    request: SubscribeRequest,
    reader: Reader,
    handle: Handle,
    place: OwnedSemaphorePermit,
) -> Result<Frames, Status> {
    let (name, filter) = (&request.consumer, request.filter.unwrap_or_default());
    let lengths = filter.types.iter().map(String::len);
    let longest = lengths.fold(filter.subject_prefix.len(), usize::max);
    if filter.types.len() > MAX_FILTER_TYPES || longest > MAX_FILTER_TEXT_BYTES {
        let count = filter.types.len();
        let why = format!(
            "it has {count} types and a text of {longest} bytes; give at most {MAX_FILTER_TYPES} and {MAX_FILTER_TEXT_BYTES}"
        );
        return Err(invalid("filter", why));
    }
    let stored = driver.feed.consumers.get(name).and_then(|one| one.position);
    let position = stored.map_or_else(
        || position(&driver.feed.store, request.start.unwrap_or_default()),
        Ok,
    )?;
    let (mut number, (end, ended)) = (0, oneshot::channel());
    if optional_name("consumer", name)?.is_some() {
        // Random, so that no number survives a restart or restore. 53 bits stay exact in JSON and JavaScript.
        number = getrandom::u64().map_err(|error| Status::internal(error.to_string()))? >> 11 | 1;
        if stored.is_none() {
            driver.feed.consumers.admit(name, &[])?;
            driver
                .appender()
                .change_consumer(name, Change::Position(position), None);
        }
        driver.feed.subscribers.take_over(name, number, reader, end)?;
    }
    if position > 0 && position == driver.feed.store.start() {
        driver.feed.store.give_grace(HEAD_START);
    }
    let subscription = Subscription {
        handle,
        number,
        filter,
        position,
        newest: driver.feed.newest.subscribe(),
        _place: place,
    };
    let first = stream::iter([Ok(subscription.empty_frame())]);
    Ok(first
        .chain(stream::try_unfold((subscription, ended.fuse()), next))
        .boxed())
}

type State = (Subscription, Fuse<oneshot::Receiver<Status>>);

async fn next((mut subscription, mut ended): State) -> Result<Option<(SubscribeResponse, State)>, Status> {
    tokio::select! {
        biased;
        Ok(why) = &mut ended => Err(why),
        frame = subscription.frame() => Ok(Some((frame?, (subscription, ended)))),
    }
}

impl Subscription {
    fn empty_frame(&self) -> SubscribeResponse {
        SubscribeResponse {
            events: Vec::new(),
            position: self.position,
            subscription: self.number,
            newest: *self.newest.borrow(),
        }
    }

    async fn frame(&mut self) -> Result<SubscribeResponse, Status> {
        let stopped = || {
            let why = "the coordinator is shutting down; subscribe again";
            refusal::new(Code::Unavailable, "DRAINING", why)
        };
        let position = self.position;
        self.newest
            .wait_for(|newest| *newest > position)
            .await
            .map_err(|_| stopped())?;
        let place = self.handle.calls.reserve().await.map_err(|_| stopped())?;
        let page = Handle::call_with(place, move |driver| driver.feed.store.page(position)).await?;
        let mut events = page.events(position).await?;
        self.position += events.len() as u64;
        events.retain(|one| one.event.as_ref().is_some_and(|event| self.fits(event)));
        Ok(SubscribeResponse {
            events,
            ..self.empty_frame()
        })
    }

    fn fits(&self, event: &Event) -> bool {
        let types = &self.filter.types;
        (types.is_empty() || types.contains(&event.r#type))
            && event.subject.starts_with(&self.filter.subject_prefix)
    }
}
