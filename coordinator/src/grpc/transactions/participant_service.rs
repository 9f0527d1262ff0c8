//! ParticipantService: the participant connects and keeps one stream.
//!
//! Nothing reaches the loop before a valid Hello with a name that the peer may use. The loop is told when a session
//! that has joined ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use covenant_agent::xa::EARLY_HEADER;
use covenant_codec::{frame, ids};
use covenant_net::{Peer, Role, Visitor};
use covenant_proto::frames::FrameStream;
use covenant_proto::v1::participant_service_server::ParticipantService;
use covenant_proto::v1::{JoinRequest, participant_message::Content};
use covenant_rules::Lineage;
use covenant_rules::coordinator::{JoinRefusal, SessionId};
use tonic::{Code, Request, Response, Status, Streaming};

use crate::clock::unix_millis;
use crate::driver::Handle;
use crate::grpc::HELLO_TIMEOUT;
use crate::grpc::Rpc;
use crate::refusal::{self, invalid};
use crate::transactions::send_queue::{self, SendQueue};
use crate::transactions::sessions::{FromSession, Session};

/// The most attempts that one frame releases.
const MAX_RELEASED: usize = 1_024;

pub(crate) struct ParticipantApi {
    pub(crate) handle: Handle,
    pub(crate) max_send_queue_bytes: usize,
    pub(crate) next_session: AtomicU64,
}

#[tonic::async_trait]
impl ParticipantService for ParticipantApi {
    type JoinStream = FrameStream<send_queue::State>;

    async fn join(&self, request: Request<Streaming<JoinRequest>>) -> Rpc<Self::JoinStream> {
        if self.handle.phase.borrow().is_starting() {
            return Err(refusal::of_join(JoinRefusal::Recovering));
        }
        let reader = Reader {
            peer: Peer::of(&request),
            handle: self.handle.clone(),
            session: self.next_session.fetch_add(1, Ordering::Relaxed),
            send_queue: SendQueue::new(self.max_send_queue_bytes),
            visitor: request.extensions().get::<Arc<Visitor>>().cloned(),
        };
        let stream = reader.send_queue.stream();
        // The session outlives this handler.
        tokio::spawn(reader.run(request.into_inner()));
        let mut response = Response::new(stream);
        response.metadata_mut().insert(EARLY_HEADER, 1.into());
        Ok(response)
    }
}

/// Reads the frames of one session and passes them to the loop.
struct Reader {
    peer: Peer,
    handle: Handle,
    session: SessionId,
    send_queue: SendQueue,
    visitor: Option<Arc<Visitor>>,
}

impl Reader {
    async fn run(self, mut stream: Streaming<JoinRequest>) {
        let late = |_| {
            let why = format!("no Hello came within HELLO_TIMEOUT {HELLO_TIMEOUT:?}; send it first");
            Err(refusal::new(Code::DeadlineExceeded, "NO_HELLO", why))
        };
        let joined = tokio::time::timeout(HELLO_TIMEOUT, self.hello(&mut stream)).await;
        if let Err(status) = joined.unwrap_or_else(late) {
            return self.send_queue.end(status);
        }
        let error = self.frames(&mut stream).await.err();
        // HTTP/2 reports a connection that this server has cut like any other that broke.
        let cut = self.visitor.as_ref().and_then(|visitor| visitor.why_cut());
        let error = cut.map(Status::unavailable).or(error);
        let left = || Status::ok("the participant ended the session");
        self.send_queue.end(error.clone().unwrap_or_else(left));
        // The loop is gone only at the end of the process.
        let _ = self.pass_on(FromSession::Left(error)).await;
    }

    async fn pass_on(&self, input: FromSession) -> Result<(), Status> {
        let sent = self.handle.frames.send((self.session, input)).await;
        sent.map_err(|_| Status::unavailable("the coordinator is shutting down"))
    }

    async fn hello(&self, stream: &mut Streaming<JoinRequest>) -> Result<(), Status> {
        let first = stream.message().await?.unwrap_or_default();
        let missing = || invalid("hello", "the first frame of a session must carry it");
        let (hello, version) = frame::from_hello(&first.hello.ok_or_else(missing)?).map_err(bad_frame)?;
        self.peer.require_name(Role::Participant, hello.name.as_str())?;
        if hello.incarnation.counter == 0 {
            let why = "it is 0; the counter of a lineage begins at 1";
            return Err(invalid("hello.incarnation.counter", why));
        }
        if hello.lineage == Lineage(0) {
            let why = "it is zero; give the random UUID of the data directory";
            return Err(invalid("hello.lineage", why));
        }
        let session = Session {
            name: hello.name.clone(),
            lineage: hello.lineage,
            version,
            confirms_aborts: first.confirms_aborts,
            joined_at: unix_millis(),
            send_queue: self.send_queue.clone(),
            meter: self.visitor.as_ref().map(|visitor| Arc::clone(&visitor.meter)),
            sends: Vec::new(),
        };
        self.pass_on(FromSession::Joined(Box::new((hello, session))))
            .await
    }

    async fn frames(&self, stream: &mut Streaming<JoinRequest>) -> Result<(), Status> {
        // A participant that goes on sending on an ended session must not keep the loop busy.
        while let Some(request) = stream.message().await?
            && !self.send_queue.has_ended()
        {
            if request.hello.is_some() {
                return Err(invalid("hello", "send it only once per session"));
            }
            let messages = request.messages.into_iter().map(|mut message| {
                let events = match &mut message.content {
                    Some(Content::Vote(vote)) => std::mem::take(&mut vote.events),
                    _ => Vec::new(),
                };
                Ok((frame::from_participant(message)?, events))
            });
            let messages = messages.collect::<Result<_, _>>().map_err(bad_frame)?;
            if request.released.len() > MAX_RELEASED {
                let count = request.released.len();
                return Err(invalid(
                    "released",
                    format!("it has {count}; the bound is {MAX_RELEASED}"),
                ));
            }
            let released = request.released.into_iter().map(ids::from_xid).collect();
            self.pass_on(FromSession::Frame(messages, released)).await?;
        }
        Ok(())
    }
}

fn bad_frame(why: covenant_codec::Error) -> Status {
    match why {
        covenant_codec::Error::Version { .. } => {
            refusal::new(Code::FailedPrecondition, "PROTOCOL_VERSION", why)
        }
        _ => refusal::new(Code::InvalidArgument, "INVALID_FRAME", why),
    }
}
