//! The baseline's coordinator: it sends PREPARE, forces a record when the votes are in, answers, and sends COMMIT.

use std::collections::HashMap;
use std::io::{Write, stdout};

use covenant_codec::MAX_FRAME_BYTES;
use covenant_fault::metered;
use covenant_proto::v1::coordinator_message::Content;
use covenant_proto::v1::participant_service_server::{ParticipantService, ParticipantServiceServer};
use covenant_proto::v1::transaction_service_server::{TransactionService, TransactionServiceServer};
use covenant_proto::v1::*;
use futures_util::stream::{self, BoxStream};
use tokio::sync::mpsc;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use super::log::Log;

/// The maximum number of inputs of one kind per round, as in the real coordinator's loop.
const MAX_ROUND: usize = 256;

/// The maximum number of calls or frames queued for the loop.
const MAX_QUEUED: usize = 4_096;

/// A fixed lineage that encodes to the size of a real one.
const LINEAGE: Lineage = Lineage {
    high: 0x0123_4567_89ab_cdef,
    low: 0xfedc_ba98_7654_3210,
};

type Frames<T> = BoxStream<'static, Result<T, Status>>;
type Reply<T> = Result<Response<T>, Status>;

struct Call {
    number: u64,
    request: ExecuteRequest,
    answers: mpsc::UnboundedSender<NumberedAnswer>,
    /// How many votes and acknowledgements have come.
    replies: usize,
}

enum FromSession {
    Joined(String, Session),
    Messages(Vec<ParticipantMessage>),
}

/// A ledger's session: this round's messages, and the channel to its stream.
///
/// The channel needs no bound, because the callers limit the number of running transfers.
struct Session {
    round: Vec<CoordinatorMessage>,
    outgoing: mpsc::UnboundedSender<Vec<CoordinatorMessage>>,
}

struct Baseline {
    /// A durable COMMIT releases its sequence number.
    log: Log<u64>,
    sessions: HashMap<String, Session>,
    running: HashMap<u64, Call>,
    last_seq: u64,
}

#[derive(Clone)]
struct Service {
    calls: mpsc::Sender<Call>,
    frames: mpsc::Sender<FromSession>,
}

pub(super) async fn run(log: Log<u64>) -> anyhow::Result<()> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let listen = listener.local_addr()?;
    let (calls, calls_in) = mpsc::channel(MAX_QUEUED);
    let (frames, frames_in) = mpsc::channel(MAX_QUEUED);
    let service = Service { calls, frames };
    let server = Server::builder()
        .max_concurrent_streams(Some(8_192))
        .add_service(TransactionServiceServer::new(service.clone()))
        .add_service(ParticipantServiceServer::new(service).max_encoding_message_size(2 * MAX_FRAME_BYTES))
        .serve_with_incoming(metered::incoming(listener));
    let baseline = Baseline {
        log,
        sessions: HashMap::new(),
        running: HashMap::new(),
        last_seq: 0,
    };
    writeln!(stdout(), r#"{{"ready":true,"listen":"{listen}"}}"#)?;
    tokio::select! {
        ended = server => Ok(ended?),
        ended = tokio::spawn(baseline.run(calls_in, frames_in)) => ended?,
    }
}

impl Baseline {
    async fn run(
        mut self,
        mut calls_in: mpsc::Receiver<Call>,
        mut frames_in: mpsc::Receiver<FromSession>,
    ) -> anyhow::Result<()> {
        let (mut calls, mut frames) = (Vec::new(), Vec::new());
        loop {
            tokio::select! {
                changed = self.log.durable.changed() => changed.map(|()| self.commit())?,
                _ = frames_in.recv_many(&mut frames, MAX_ROUND) => {}
                _ = calls_in.recv_many(&mut calls, MAX_ROUND) => {}
            }
            calls.drain(..).for_each(|call| self.prepare(call));
            for input in frames.drain(..) {
                match input {
                    FromSession::Joined(name, session) => drop(self.sessions.insert(name, session)),
                    FromSession::Messages(all) => all.iter().for_each(|one| self.count_reply(one)),
                }
            }
            self.log.append()?;
            for session in self.sessions.values_mut().filter(|one| !one.round.is_empty()) {
                let _ = session.outgoing.send(std::mem::take(&mut session.round));
            }
        }
    }

    fn prepare(&mut self, call: Call) {
        self.last_seq += 1;
        for branch in &call.request.branches {
            let prepare = Content::Prepare(Prepare {
                transaction_id: call.request.transaction_id.clone(),
                operation: branch.operation.clone(),
                trace: None,
            });
            send(&mut self.sessions, branch, self.last_seq, prepare);
        }
        self.running.insert(self.last_seq, call);
    }

    fn count_reply(&mut self, message: &ParticipantMessage) {
        let seq = message.xid.map_or(0, |xid| xid.seq);
        let Some(call) = self.running.get_mut(&seq) else {
            return;
        };
        let (id, branches) = (&call.request.transaction_id, call.request.branches.len());
        call.replies += 1;
        if call.replies == branches {
            self.log.push(xid(seq), Some(id), Some(seq));
        } else if call.replies == 2 * branches {
            self.log.push(xid(seq), None, None);
            self.running.remove(&seq);
        }
    }

    fn commit(&mut self) {
        for seq in self.log.released() {
            let call = &self.running[&seq];
            let _ = call.answers.send(NumberedAnswer {
                number: call.number,
                answer: Some(numbered_answer::Answer::Transaction(decided(seq, &call.request))),
            });
            for branch in &call.request.branches {
                send(&mut self.sessions, branch, seq, Content::Commit(Commit {}));
            }
        }
    }
}

/// A stream that packs all queued items, up to `most`, into one frame.
fn batched<T: Send + 'static, F: 'static>(
    mut waiting: mpsc::UnboundedReceiver<T>,
    most: usize,
    frame: fn(&mut Vec<T>) -> F,
) -> Reply<Frames<F>> {
    let mut taken = Vec::new();
    Ok(Response::new(Box::pin(stream::poll_fn(move |cx| {
        let count = waiting.poll_recv_many(cx, &mut taken, most);
        count.map(|count| (count > 0).then(|| Ok(frame(&mut taken))))
    }))))
}

fn send(sessions: &mut HashMap<String, Session>, to: &Branch, seq: u64, content: Content) {
    if let Some(session) = sessions.get_mut(&to.participant) {
        session.round.push(CoordinatorMessage {
            xid: Some(xid(seq)),
            content: Some(content),
        });
    }
}

fn xid(seq: u64) -> Xid {
    Xid {
        lineage_high: LINEAGE.high,
        lineage_low: LINEAGE.low,
        counter: 1,
        bits: LINEAGE.high,
        seq,
    }
}

/// An answer with the fields that a real one has.
fn decided(seq: u64, request: &ExecuteRequest) -> Transaction {
    let branch = |branch: &Branch| BranchStatus {
        participant: branch.participant.clone(),
        state: BranchState::Committing.into(),
        deliveries: 1,
        lineage: Some(LINEAGE),
        ..BranchStatus::default()
    };
    Transaction {
        transaction_id: request.transaction_id.clone(),
        xid: Some(xid(seq)),
        outcome: Outcome::Committed.into(),
        state: TransactionState::Committing.into(),
        branches: request.branches.iter().map(branch).collect(),
        created: request.created,
        decided: request.created,
        retained_since: request.created,
        in_doubt: 2,
        ..Transaction::default()
    }
}

#[tonic::async_trait]
impl ParticipantService for Service {
    type JoinStream = Frames<JoinResponse>;

    async fn join(&self, request: Request<Streaming<JoinRequest>>) -> Reply<Frames<JoinResponse>> {
        let mut incoming = request.into_inner();
        let frames = self.frames.clone();
        let (outgoing, waiting) = mpsc::unbounded_channel();
        let hello = incoming.message().await?.and_then(|first| first.hello);
        let (name, round) = (hello.unwrap_or_default().name, Vec::new());
        let joined = FromSession::Joined(name, Session { round, outgoing });
        let _ = frames.send(joined).await;
        tokio::spawn(async move {
            while let Ok(Some(frame)) = incoming.message().await {
                let _ = frames.send(FromSession::Messages(frame.messages)).await;
            }
        });
        batched(waiting, MAX_ROUND, |rounds| JoinResponse {
            messages: rounds.drain(..).flatten().collect(),
            floor: Some(covenant_proto::v1::Floor { counter: 1, seq: 1 }),
            position: 1,
            ..JoinResponse::default()
        })
    }
}

#[tonic::async_trait]
impl TransactionService for Service {
    type ExecuteManyStream = Frames<ExecuteManyResponse>;
    type WatchTransactionsStream = Frames<WatchTransactionsResponse>;

    async fn execute_many(
        &self,
        request: Request<Streaming<ExecuteManyRequest>>,
    ) -> Reply<Frames<ExecuteManyResponse>> {
        let mut incoming = request.into_inner();
        let calls = self.calls.clone();
        // The channel needs no bound, because the callers limit the number of running transfers.
        let (answers, waiting) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Ok(Some(frame)) = incoming.message().await {
                for NumberedCall { number, execute } in frame.calls {
                    let call = Call {
                        number,
                        request: execute.unwrap_or_default(),
                        answers: answers.clone(),
                        replies: 0,
                    };
                    // The loop ends with the process.
                    let _ = calls.send(call).await;
                }
            }
        });
        batched(waiting, MAX_QUEUED, |answers| ExecuteManyResponse {
            answers: std::mem::take(answers),
        })
    }

    async fn execute(&self, _: Request<ExecuteRequest>) -> Reply<ExecuteResponse> {
        Err(Status::unimplemented("the baseline only executes streams"))
    }

    async fn get_transaction(&self, _: Request<GetTransactionRequest>) -> Reply<GetTransactionResponse> {
        Err(Status::unimplemented("the baseline only executes"))
    }

    async fn list_transactions(
        &self,
        _: Request<ListTransactionsRequest>,
    ) -> Reply<ListTransactionsResponse> {
        Err(Status::unimplemented("the baseline only executes"))
    }

    async fn watch_transactions(
        &self,
        _: Request<WatchTransactionsRequest>,
    ) -> Reply<Self::WatchTransactionsStream> {
        Err(Status::unimplemented("the baseline only executes"))
    }

    async fn abort_transaction(
        &self,
        _: Request<AbortTransactionRequest>,
    ) -> Reply<AbortTransactionResponse> {
        Err(Status::unimplemented("the baseline only executes"))
    }
}
