//! Test helpers: an in-process coordinator, and participants whose messages the test sends itself.

use std::collections::VecDeque;
pub(crate) use std::time::Duration;
use std::time::SystemTime;

use covenant_codec::{frame, ids};
pub(crate) use covenant_coordinator::Config;
use covenant_coordinator::{Error, Listeners, Ready, Setup, serve_with};
use covenant_proto::v1::participant_service_client::ParticipantServiceClient;
use covenant_proto::v1::transaction_service_client::TransactionServiceClient;
pub(crate) use covenant_proto::v1::*;
pub(crate) use covenant_rules::{ToCoordinator, ToParticipant, Vote, Xid};
use futures_util::FutureExt;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
pub(crate) use tonic::{Code, Status, Streaming};
use tonic_types::StatusExt;

/// A checkpoint is taken after so many records.
pub(crate) const CHECKPOINT_RECORDS: u64 = 40;

pub(crate) async fn in_time<T>(future: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(Duration::from_secs(20), future).await;
    result.expect("it took too long")
}

/// A new coordinator, and its participant `a`.
pub(crate) async fn start() -> (Coordinator, Played) {
    let coordinator = Coordinator::start(TempDir::new().unwrap()).await;
    let a = coordinator.join("a", 1).await;
    (coordinator, a)
}

pub(crate) struct Coordinator {
    pub(crate) channel: Channel,
    pub(crate) ready: Ready,
    local: mpsc::Sender<DuplexStream>,
    stop: oneshot::Sender<()>,
    ended: JoinHandle<Result<(), Error>>,
    dir: TempDir,
}

impl Coordinator {
    pub(crate) async fn start(dir: TempDir) -> Self {
        Self::start_with(dir, |_| {}).await
    }

    pub(crate) async fn start_with(dir: TempDir, configure: impl FnOnce(&mut Config)) -> Self {
        let mut config = Config {
            data_dir: dir.path().to_owned(),
            ..Config::default()
        };
        config.log.checkpoint_records = CHECKPOINT_RECORDS;
        config.sessions.drain_ms = 100;
        // These tests expect one message after the other, so no timer may repeat a COMMIT between them.
        (
            config.transactions.retry_base_ms,
            config.transactions.retry_cap_ms,
        ) = (600_000, 600_000);
        configure(&mut config);
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (grpc, metrics) = (bind().await, Some(bind().await));
        let (mut setup, (local, arrivals)) = (Setup::default(), mpsc::channel(1));
        setup.local = Some(arrivals);
        let (sender, is_ready) = oneshot::channel();
        let (stop, stopped) = oneshot::channel();
        let on_ready = |ready| sender.send(ready).unwrap();
        let server = serve_with(
            config,
            Listeners { grpc, metrics },
            setup,
            on_ready,
            stopped.map(drop),
        );
        let ended = tokio::spawn(server.map(|left| left.map(drop)));
        let Ok(ready) = in_time(is_ready).await else {
            panic!("the server ended in its start: {:?}", ended.await);
        };
        let endpoint = Channel::from_shared(format!("http://{}", ready.listen));
        Self {
            channel: endpoint.unwrap().connect_lazy(),
            ready,
            local,
            stop,
            ended,
            dir,
        }
    }

    pub(crate) async fn stop(self) -> TempDir {
        self.stop.send(()).unwrap();
        in_time(self.ended).await.unwrap().unwrap();
        self.dir
    }

    pub(crate) async fn restart(self) -> Self {
        Self::start(self.stop().await).await
    }

    /// A connection as an agent in the coordinator's process has it.
    pub(crate) async fn local_channel(&self) -> Channel {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        self.local.send(theirs).await.unwrap();
        let mut ours = Some(hyper_util::rt::TokioIo::new(ours));
        let once = tower::service_fn(move |_| std::future::ready(ours.take().ok_or("it has ended")));
        let endpoint = Channel::from_static("http://localhost");
        endpoint.connect_with_connector(once).await.unwrap()
    }

    pub(crate) async fn metrics(&self) -> String {
        let mut socket = TcpStream::connect(self.ready.metrics_listen.unwrap())
            .await
            .unwrap();
        socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await.unwrap();
        let mut page = String::new();
        in_time(socket.read_to_string(&mut page)).await.unwrap();
        page
    }

    pub(crate) fn caller(&self) -> TransactionServiceClient<Channel> {
        TransactionServiceClient::new(self.channel.clone())
    }

    /// Sends Execute at once; the answer can be awaited later.
    pub(crate) fn send<R>(&self, request: R) -> impl Future<Output = Result<Transaction, Status>> + use<R>
    where
        R: tonic::IntoRequest<ExecuteRequest> + Send + 'static,
    {
        let mut caller = self.caller();
        let call = tokio::spawn(async move { caller.execute(request).await });
        call.map(|answer| Ok(answer.unwrap()?.into_inner().transaction.unwrap()))
    }

    /// Runs a transaction of one branch up to its decision.
    pub(crate) async fn decide(&self, id: &str, played: &mut Played, vote: Vote) -> (Xid, Transaction) {
        let answer = self.send(request(id, &[&played.name]));
        (played.vote(vote).await, answer.await.unwrap())
    }

    /// Runs a transaction of one branch to its end.
    pub(crate) async fn commit(&self, id: &str, played: &mut Played) {
        let (xid, told) = self.decide(id, played, Vote::Yes).await;
        assert_eq!(told.outcome(), Outcome::Committed);
        played.commit(xid).await;
    }

    pub(crate) async fn get(&self, id: &str) -> Transaction {
        let request = GetTransactionRequest {
            transaction_id: id.to_owned(),
            created: None,
        };
        let answer = self.caller().get_transaction(request).await;
        answer.unwrap().into_inner().transaction.unwrap()
    }

    /// Aborts, retrying until the transaction has room for another caller.
    pub(crate) async fn abort(&self, id: &str) -> Transaction {
        let request = AbortTransactionRequest {
            transaction_id: id.to_owned(),
            created: None,
        };
        loop {
            match self.caller().abort_transaction(request.clone()).await {
                Ok(answer) => return answer.into_inner().transaction.unwrap(),
                Err(refused) => assert_eq!(refused.code(), Code::ResourceExhausted),
            }
        }
    }

    /// Lists all pages.
    pub(crate) async fn list(&self, state: StateFilter, page_size: u32, prefix: &str) -> Vec<Transaction> {
        let mut request = ListTransactionsRequest {
            state: state.into(),
            page_size,
            id_prefix: prefix.to_owned(),
            ..Default::default()
        };
        let mut all = Vec::new();
        loop {
            let page = self.caller().list_transactions(request.clone()).await;
            let page = page.unwrap().into_inner();
            all.extend(page.transactions);
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                return all;
            }
        }
    }

    /// The first frame of a participant that has lost nothing, and does not confirm aborts.
    pub(crate) fn hello(&self, name: &str, connection: u64) -> JoinRequest {
        let log = u128::from_str_radix(&self.ready.lineage.replace('-', ""), 16).unwrap();
        let seen = SeenPosition {
            lineage: Some(ids::lineage(covenant_rules::Lineage(log))),
            position: 0,
            promised: Some(Floor {
                counter: u64::MAX,
                seq: 0,
            }),
        };
        let hello = Some(Hello {
            protocol_versions: vec![1],
            name: name.to_owned(),
            lineage: Some(ids::lineage(covenant_rules::Lineage(name.len() as u128))),
            incarnation: Some(Incarnation { counter: 1, bits: 1 }),
            connection,
            positions: vec![seen],
        });
        JoinRequest {
            hello,
            ..Default::default()
        }
    }

    pub(crate) async fn join(&self, name: &str, connection: u64) -> Played {
        self.join_with(self.hello(name, connection)).await.unwrap()
    }

    pub(crate) async fn join_with(&self, first: JoinRequest) -> Result<Played, Status> {
        let endpoint = Channel::from_shared(format!("http://{}", self.ready.listen));
        Played::join(endpoint.unwrap().connect().await.unwrap(), first).await
    }
}

#[derive(Debug)]
pub(crate) struct Played {
    name: String,
    pub(crate) out: mpsc::Sender<JoinRequest>,
    pub(crate) frames: Streaming<JoinResponse>,
    waiting: VecDeque<CoordinatorMessage>,
}

impl Played {
    pub(crate) async fn join(channel: Channel, first: JoinRequest) -> Result<Self, Status> {
        let name = first.hello.clone().unwrap_or_default().name;
        let mut client = ParticipantServiceClient::new(channel);
        let (out, requests) = mpsc::channel(64);
        out.send(first).await.unwrap();
        let joined = client.join(ReceiverStream::new(requests)).await?;
        let mut frames = joined.into_inner();
        let first = frames.message().await?.unwrap();
        assert!(first.welcome.is_some());
        Ok(Self {
            name,
            out,
            frames,
            waiting: first.messages.into(),
        })
    }

    pub(crate) async fn next(&mut self) -> ToParticipant {
        while self.waiting.is_empty() {
            let frame = in_time(self.frames.message()).await;
            self.waiting = frame.unwrap().unwrap().messages.into();
        }
        frame::from_coordinator(self.waiting.pop_front().unwrap()).unwrap()
    }

    /// The next PREPARE. A COMMIT may be repeated at any time before it.
    pub(crate) async fn prepare(&mut self) -> Xid {
        loop {
            match self.next().await {
                ToParticipant::Prepare { xid, .. } => return xid,
                other => assert!(matches!(other, ToParticipant::Commit(_)), "{other:?}"),
            }
        }
    }

    /// Votes on the next PREPARE.
    pub(crate) async fn vote(&mut self, vote: Vote) -> Xid {
        let xid = self.prepare().await;
        self.say(ToCoordinator::Vote(xid, vote)).await;
        xid
    }

    /// Expects COMMIT, and acknowledges it.
    pub(crate) async fn commit(&mut self, xid: Xid) {
        assert_eq!(self.next().await, ToParticipant::Commit(xid));
        self.say(ToCoordinator::Ack(xid)).await;
    }

    pub(crate) async fn say(&self, message: ToCoordinator) {
        let mut request = JoinRequest::default();
        request.messages.push(frame::to_coordinator(&message));
        self.out.send(request).await.unwrap();
    }
}

pub(crate) fn no() -> Vote {
    Vote::No(covenant_rules::NoReason::new("NOT_TODAY", "closed"))
}

pub(crate) fn request(id: &str, participants: &[&str]) -> ExecuteRequest {
    let branch = |name: &&str| Branch {
        participant: name.to_string(),
        operation: "x".into(),
    };
    ExecuteRequest {
        transaction_id: id.to_owned(),
        created: Some(SystemTime::now().into()),
        branches: participants.iter().map(branch).collect(),
        timeout: Duration::from_secs(60).try_into().ok(),
        ..Default::default()
    }
}

/// Without a `reason` there must be no ErrorInfo, which would say that the call ran nothing (section 7).
pub(crate) fn assert_status(status: &Status, code: Code, reason: Option<&str>) {
    let said = status.get_details_error_info().map(|info| info.reason);
    assert_eq!((status.code(), said.as_deref()), (code, reason), "{status:?}");
}
