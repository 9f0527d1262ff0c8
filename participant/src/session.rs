//! Opens one session with a coordinator (section 8), and converts between its frames and the machine's messages.
//!
//! A session is one connection with one `Join` stream. Dropping it drops its frames, so no frame of a replaced session
//! can reach the machine.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use covenant_codec::frame;
use covenant_codec::{FRAME_OVERHEAD_BYTES, MAX_FRAME_BYTES, frame::Welcome};
use covenant_fault::metered::{Meter, frame_bytes};
use covenant_net::Dialer;
use covenant_proto::frames::fitting;
use covenant_proto::v1::participant_service_client::ParticipantServiceClient;
use covenant_proto::v1::{self, JoinRequest, JoinResponse, participant_message::Content};
use covenant_rules::participant::Event;
use covenant_rules::{Hello, Name, ToCoordinator, Xid};
use prost::Message;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::PollSender;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

use crate::Error;
use crate::config::{DIAL_TIMEOUT_MS, OUTGOING_FRAMES};
use crate::waits::{self, LockWaits};

/// The maximum number of aborts confirmed per frame, and the maximum size of each.
const MAX_RELEASED: usize = 1_024;
const RELEASED_BYTES: usize = 64;

/// A message, and the events that go with it if it is a YES.
pub(crate) type Outgoing = (ToCoordinator, Vec<v1::Event>);

/// The maximum bytes of tags and lengths that an event adds to a frame.
const EVENT_OVERHEAD_BYTES: usize = 8;

/// A session that is up.
pub(crate) struct Session {
    pub(crate) welcome: Welcome,
    takes_events: bool,
    /// The frame with the Welcome, which may also carry messages.
    pub(crate) first: Option<JoinResponse>,
    pub(crate) inbound: Streaming<JoinResponse>,
    pub(crate) outbound: PollSender<JoinRequest>,
    pub(crate) since: Instant,
    pub(crate) history: crate::history::Answerer,
    connection: (Name, Channel, Dialer),
    /// Reports the lock waits for as long as the session lasts.
    reporting: JoinSet<()>,
    meter: Option<Arc<Meter>>,
    /// Bytes of frames given to the connection since it began.
    handed_over: u64,
}

/// Connects, says Hello and waits for Welcome, all within [`DIAL_TIMEOUT_MS`].
pub(crate) async fn connect(endpoint: Endpoint, dialer: Dialer, hello: Hello) -> Result<Session, Error> {
    let timeout = Duration::from_millis(DIAL_TIMEOUT_MS);
    match tokio::time::timeout(timeout, join(endpoint, dialer, hello)).await {
        Ok(joined) => joined,
        Err(_) => Err(Error::Welcome(DIAL_TIMEOUT_MS)),
    }
}

async fn join(endpoint: Endpoint, dialer: Dialer, hello: Hello) -> Result<Session, Error> {
    let channel = endpoint
        .connect_with_connector(dialer.clone())
        .await
        .map_err(Error::Connect)?;
    let history = crate::history::Answerer::new(hello.name.clone(), channel.clone(), dialer.clone());
    let connection = (hello.name.clone(), channel.clone(), dialer.clone());
    let (outbound, frames) = mpsc::channel(OUTGOING_FRAMES);
    let hello = JoinRequest {
        hello: Some(frame::hello(&hello)),
        confirms_aborts: true,
        ..JoinRequest::default()
    };
    let handed_over = frame_bytes(hello.encoded_len());
    outbound.send(hello).await.map_err(|_| Error::Ended)?;
    let mut client = ParticipantServiceClient::new(channel)
        .max_decoding_message_size(MAX_FRAME_BYTES)
        .max_encoding_message_size(MAX_FRAME_BYTES);
    let joined = client.join(dialer.request(ReceiverStream::new(frames))).await;
    let mut inbound = joined.map_err(Error::Status)?.into_inner();
    let first = inbound.message().await.map_err(Error::Status)?;
    let first = first.ok_or(Error::Ended)?;
    let welcome = first.welcome.as_ref().ok_or(Error::NoWelcome)?;
    let takes_events = welcome.takes_events;
    let welcome = frame::from_welcome(welcome).map_err(Error::Frame)?;
    let meter = dialer.meter();
    Ok(Session {
        welcome,
        takes_events,
        first: Some(first),
        inbound,
        outbound: PollSender::new(outbound),
        since: Instant::now(),
        history,
        connection,
        reporting: JoinSet::new(),
        meter,
        handed_over,
    })
}

impl Session {
    pub(crate) fn report_waits(&mut self, locks: Box<dyn LockWaits>) {
        let (name, channel, dialer) = self.connection.clone();
        let authorize = move |frames| dialer.request(frames);
        self.reporting
            .spawn(waits::report(name, locks, channel, authorize));
    }

    /// Queues a frame on the connection. The caller must have reserved a slot in `outbound`.
    pub(crate) fn send(&mut self, frame: JoinRequest) -> Result<(), Error> {
        self.handed_over += frame_bytes(frame.encoded_len());
        self.outbound.send_item(frame).map_err(|_| Error::Ended)
    }

    pub(crate) fn can_send(&self, events: &[v1::Event]) -> Result<(), String> {
        if !events.is_empty() && !self.takes_events {
            return Err("the coordinator is too old to publish events; upgrade it".to_owned());
        }
        covenant_proto::events::check(events)
    }

    /// Takes as many messages off the queue as fit into one frame, but none after one for which `ends` is true.
    pub(crate) fn next_frame(
        &self,
        queue: &mut VecDeque<Outgoing>,
        mut ends: impl FnMut(&ToCoordinator) -> bool,
    ) -> JoinRequest {
        let sizes = queue.iter().map(|(message, events)| {
            let events = events.iter().map(|one| one.encoded_len() + EVENT_OVERHEAD_BYTES);
            frame::to_coordinator_bytes(message) + events.sum::<usize>()
        });
        let (fit, _) = fitting(sizes, self.room());
        let last = queue.iter().take(fit).position(|(message, _)| ends(message));
        let count = last.map_or(fit, |last| last + 1);
        let messages = queue.drain(..count).map(|(message, events)| {
            let mut wire = frame::to_coordinator(&message);
            if let Some(Content::Vote(vote)) = &mut wire.content {
                vote.events = events;
            }
            wire
        });
        JoinRequest {
            messages: messages.collect(),
            ..JoinRequest::default()
        }
    }

    /// Confirms as many of these aborts as fit into one frame. The caller must have reserved a slot in `outbound`.
    pub(crate) fn confirm(&mut self, released: impl Iterator<Item = Xid>) -> Result<(), Error> {
        let released = released.take((self.room() / RELEASED_BYTES).clamp(1, MAX_RELEASED));
        self.send(JoinRequest {
            released: released.map(covenant_codec::ids::xid).collect(),
            ..JoinRequest::default()
        })
    }

    /// The bytes available for messages in one frame.
    fn room(&self) -> usize {
        let bound = MAX_FRAME_BYTES.min(self.welcome.max_frame_bytes as usize);
        bound.saturating_sub(FRAME_OVERHEAD_BYTES)
    }

    /// Completes when every frame given to the connection has left through its socket, or the socket is gone.
    pub(crate) fn left_the_socket(&self) -> impl Future<Output = ()> + Send + use<> {
        let (meter, bytes) = (self.meter.clone(), self.handed_over);
        async move {
            if let Some(meter) = meter {
                meter.wait_data_written(bytes).await;
            }
        }
    }
}

/// Decodes a frame. It came on the same stream as the Welcome, so its low-water mark and position belong to the
/// lineage that the Welcome named.
pub(crate) fn event(frame: JoinResponse) -> Result<Event, Error> {
    let decoded = frame.messages.into_iter().map(frame::from_coordinator);
    let messages = decoded.collect::<Result<_, _>>().map_err(Error::Frame)?;
    let floor = frame.floor.map(covenant_codec::ids::from_floor);
    Ok(Event::Frame {
        messages,
        floor,
        position: frame.position,
    })
}
