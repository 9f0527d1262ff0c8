//! A scripted coordinator. Messages are text, such as `prepare 1 +5, commit 2` and `YES 1, ack 2`.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use covenant_codec::frame::{self, Welcome};
use covenant_participant::rules::{
    Hello, Incarnation, Lineage, Name, ToCoordinator, ToParticipant, TransactionId, Vote, Xid,
};
use covenant_participant::{Config, Handle, JoinState, Participant};
use covenant_proto::v1::participant_service_server::{ParticipantService, ParticipantServiceServer};
use covenant_proto::v1::{Floor, JoinRequest, JoinResponse};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::shelf::Shelf;

/// The timeout for everything that a test expects.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) const HOME: Lineage = Lineage(42);
pub(crate) const START: Incarnation = Incarnation { counter: 3, bits: 33 };

pub(crate) fn xid(seq: u64) -> Xid {
    Xid {
        lineage: HOME,
        incarnation: START,
        seq,
    }
}

pub(crate) async fn soon<T>(awaited: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, awaited).await.unwrap()
}

pub(crate) fn config(url: &str) -> Config {
    Config::new(Name::new("shelf-1").unwrap(), url)
}

/// Waits until the participant is disconnected, which must be for this reason.
pub(crate) async fn disconnected(handle: &Handle, words: &str) {
    let is_disconnected = |state: &JoinState| matches!(state, JoinState::Away { reason: Some(_) });
    let state = format!(
        "{:?}",
        *soon(handle.joined().wait_for(is_disconnected)).await.unwrap()
    );
    assert!(state.contains(words), "{state}");
}

/// Reads `VERB SEQ [OPERATION [TRANSACTION]]`.
fn parse(text: &str) -> ToParticipant {
    let words: Vec<&str> = text.split(' ').collect();
    let xid = xid(words[1].parse().unwrap());
    match words[0] {
        "prepare" => ToParticipant::Prepare {
            xid,
            transaction_id: TransactionId::new(words.get(3).unwrap_or(&&*format!("T{}", xid.seq))).unwrap(),
            operation: words[2].as_bytes().into(),
            trace: covenant_rules::Trace::default(),
        },
        "commit" => ToParticipant::Commit(xid),
        "abort" => ToParticipant::Abort(xid),
        "pending" => ToParticipant::Pending(xid),
        "unknown" => ToParticipant::Unknown(xid),
        "forget" => ToParticipant::Forget(xid),
        verb => panic!("{verb}"),
    }
}

fn show(message: ToCoordinator) -> String {
    match message {
        ToCoordinator::Vote(xid, Vote::Yes) => format!("YES {}", xid.seq),
        ToCoordinator::Vote(xid, Vote::ReadOnly) => format!("READ_ONLY {}", xid.seq),
        ToCoordinator::Vote(xid, Vote::No(reason)) => format!("{} {}", reason.code, xid.seq),
        ToCoordinator::Ack(xid) => format!("ack {}", xid.seq),
        ToCoordinator::LostState(xid) => format!("lost {}", xid.seq),
        ToCoordinator::Inquire(xid) => format!("inquire {}", xid.seq),
        ToCoordinator::Report(xid, what) => format!("report {} {what:?}", xid.seq),
        ToCoordinator::ForgetAck(xid) => format!("forgot {}", xid.seq),
    }
}

/// How connection attempts are answered, and when they came.
#[derive(Default)]
pub(crate) struct Script {
    pub(crate) refusal: Option<&'static str>,
    /// Changes the frame with the Welcome.
    pub(crate) spoil: Option<fn(&mut JoinResponse)>,
    pub(crate) attempts: Vec<Instant>,
}

struct Service(Arc<Mutex<Script>>, mpsc::UnboundedSender<Session>);

type Frames = ReceiverStream<Result<JoinResponse, Status>>;

#[tonic::async_trait]
impl ParticipantService for Service {
    type JoinStream = Frames;

    async fn join(&self, request: Request<Streaming<JoinRequest>>) -> Result<Response<Frames>, Status> {
        let mut inbound = request.into_inner();
        let hello = inbound.message().await?.unwrap().hello.unwrap();
        let (hello, version) = frame::from_hello(&hello).unwrap();
        let mut script = self.0.lock().unwrap();
        script.attempts.push(Instant::now());
        if let Some(refusal) = script.refusal {
            return Err(Status::unavailable(refusal));
        }
        let mut first = JoinResponse {
            welcome: Some(frame::welcome(&Welcome {
                version,
                lineage: HOME,
                incarnation: START,
                max_frame_bytes: 1 << 20,
            })),
            ..JoinResponse::default()
        };
        script.spoil.inspect(|spoil| spoil(&mut first));
        let (outbound, frames) = mpsc::channel(64);
        outbound.try_send(Ok(first)).unwrap();
        // This fails only when the test is over.
        let _ = self.1.send(Session {
            hello,
            inbound,
            outbound,
            floor: None,
            waiting: VecDeque::new(),
            released: Vec::new(),
        });
        Ok(Response::new(ReceiverStream::new(frames)))
    }
}

/// The coordinator's end of one session.
pub(crate) struct Session {
    pub(crate) hello: Hello,
    pub(crate) inbound: Streaming<JoinRequest>,
    outbound: mpsc::Sender<Result<JoinResponse, Status>>,
    /// Sent with every frame.
    pub(crate) floor: Option<u64>,
    waiting: VecDeque<String>,
    /// The attempts whose abort was confirmed in the frames read so far.
    pub(crate) released: Vec<u64>,
}

impl Session {
    /// Sends one frame; false if the session is gone.
    pub(crate) async fn send(&mut self, messages: &str) -> bool {
        let messages = messages.split_terminator(", ").map(parse);
        let frame = JoinResponse {
            messages: messages.map(|one| frame::to_participant(&one)).collect(),
            floor: self.floor.map(|seq| Floor { counter: 3, seq }),
            position: 5,
            ..JoinResponse::default()
        };
        self.outbound.send(Ok(frame)).await.is_ok()
    }

    /// Reads one frame; `None` when the session has ended.
    pub(crate) async fn read_frame(&mut self) -> Option<()> {
        let request = soon(self.inbound.message()).await.ok()??;
        self.released.extend(request.released.iter().map(|xid| xid.seq));
        for message in request.messages {
            self.waiting
                .push_back(show(frame::from_participant(message).unwrap()));
        }
        Some(())
    }

    /// The participant's next message; `None` when the session has ended.
    pub(crate) async fn next(&mut self) -> Option<String> {
        while self.waiting.is_empty() {
            self.read_frame().await?;
        }
        self.waiting.pop_front()
    }

    /// Expects these messages, or `end`. Unexpected inquiries and reports are skipped, because a timer repeats them.
    pub(crate) async fn hears(&mut self, expected: &str) {
        let until = Instant::now() + TIMEOUT;
        for expected in expected.split(", ") {
            while let said = self.next().await.unwrap_or("end".into())
                && said != expected
            {
                let is_repeated = said.starts_with("inquire") || said.starts_with("report");
                assert!(is_repeated && Instant::now() < until, "{said}, not {expected}");
            }
        }
    }

    pub(crate) async fn asks(&mut self, messages: &str, expected: &str) {
        assert!(self.send(messages).await);
        self.hears(expected).await;
    }
}

pub(crate) struct Coordinator {
    pub(crate) url: String,
    script: Arc<Mutex<Script>>,
    sessions: mpsc::UnboundedReceiver<Session>,
}

impl Coordinator {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (script, (joined, sessions)) = (Arc::default(), mpsc::unbounded_channel());
        let service = ParticipantServiceServer::new(Service(Arc::clone(&script), joined));
        let server = tonic::transport::Server::builder().add_service(service);
        tokio::spawn(server.serve_with_incoming(covenant_fault::metered::incoming(listener)));
        Self {
            url,
            script,
            sessions,
        }
    }

    pub(crate) fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().unwrap()
    }

    /// The next session that is welcomed.
    pub(crate) async fn session(&mut self) -> Session {
        soon(self.sessions.recv()).await.unwrap()
    }

    pub(crate) async fn participant(&self, shelf: &Arc<Shelf>) -> Handle {
        let started = Participant::start(config(&self.url), Arc::clone(shelf));
        started.await.unwrap()
    }
}

/// A participant on this shelf that has joined a coordinator.
pub(crate) async fn joined(shelf: Shelf) -> (Arc<Shelf>, Handle, Session, Coordinator) {
    let (shelf, mut coordinator) = (Arc::new(shelf), Coordinator::start().await);
    let handle = coordinator.participant(&shelf).await;
    (shelf, handle, coordinator.session().await, coordinator)
}
