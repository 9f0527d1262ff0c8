//! Calls the coordinator, over the network or inside its own process.
//!
//! Every call has a timeout, and a refusal is told apart from a coordinator that is away.

use std::time::Duration;

use covenant_agent::attestation::ROLE_HEADER;
use covenant_agent::progress::Release;
use covenant_agent::xa::{self, Tag, XaId};
use covenant_agent::{BranchId, Undecided, Verdict};
use covenant_client::{Link, Refusal, RefusalKind};
use covenant_codec::ids;
use covenant_losses::partners;
use covenant_participant::waits::{self, LockWaits};
use covenant_proto::TOO_OLD;
use covenant_proto::v1::admission_service_client::AdmissionServiceClient;
use covenant_proto::v1::agent_service_client::AgentServiceClient;
use covenant_proto::v1::evidence_service_client::EvidenceServiceClient;
use covenant_proto::v1::history_service_client::HistoryServiceClient;
use covenant_proto::v1::inventory_service_client::InventoryServiceClient;
use covenant_proto::v1::log_service_client::LogServiceClient;
use covenant_proto::v1::participant_service_client::ParticipantServiceClient;
use covenant_proto::v1::stamp_service_client::StampServiceClient;
use covenant_proto::v1::{self, BranchVerdict};
use covenant_rules::{Floor, Lineage, Name, UnixMillis, Xid};
use hyper_util::rt::TokioIo;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status, Streaming};

use crate::Error;

/// How long a call may take. For a stream, this is the time until it opens.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a call over the network waits for a lookup. That is below the timeouts that proxies have by default.
const REMOTE_WAIT_MS: u64 = 12_000;

/// The lease if the coordinator names none.
const DEFAULT_LEASE_MS: u64 = 5_000;

/// The buffer of a connection inside the coordinator's process, in bytes.
const LOCAL_BUFFER_BYTES: usize = 256 << 10;

/// How an agent reaches its coordinator.
#[derive(Clone)]
pub enum Route {
    /// Over the network, as a participant with the agent's name.
    Remote(Box<Link>),
    /// Inside the coordinator's process, which serves every stream that it receives from this channel.
    Local(mpsc::Sender<DuplexStream>),
}

/// The coordinator's log, as `GetLog` describes it.
pub(crate) struct Log {
    /// The log's random name.
    pub(crate) lineage: Lineage,
    /// The logs from whose backups it was restored.
    pub(crate) former: Vec<Lineage>,
    /// Whether some agent has a session under this name.
    pub(crate) is_joined: bool,
    /// The coordinator's clock, which decides all deadlines.
    pub(crate) now: UnixMillis,
    /// The highest attempt that was acknowledged under this name.
    pub(crate) acknowledged: Option<Xid>,
    /// Every commit below this mark is acknowledged, and the agent may store that. It is the lowest possible one while
    /// this database has a recent lost commit that is not settled.
    pub(crate) low_water: Floor,
    /// How long the database lets the agent be silent while it holds locks (A25).
    pub(crate) max_silence: Duration,
    /// The absent agents that a transaction waits for. Only an agent that has no session is told.
    pub(crate) awaited: Vec<Tag>,
    /// Whether the log may have lost its end, so that the agent must show which branches have committed before it joins
    /// (H13).
    pub(crate) is_unchecked: bool,
}

pub(crate) struct Coordinator {
    pub(crate) name: Name,
    channel: Channel,
    link: Option<Box<Link>>,
}

impl Coordinator {
    pub(crate) fn new(name: Name, route: Route) -> Self {
        let (channel, link) = match route {
            Route::Remote(link) => (link.channel(), Some(link)),
            Route::Local(listener) => {
                let connect = tower::service_fn(move |_| {
                    let (near, far) = tokio::io::duplex(LOCAL_BUFFER_BYTES);
                    let sent = listener
                        .try_send(far)
                        .map_err(|_| std::io::Error::other("it does not serve"));
                    std::future::ready(sent.map(|()| TokioIo::new(near)))
                });
                let local = Endpoint::from_static("http://local");
                (local.connect_with_connector_lazy(connect), None)
            }
        };
        Self { name, channel, link }
    }

    pub(crate) fn is_local(&self) -> bool {
        self.link.is_none()
    }

    fn request<T>(&self, message: T) -> Request<T> {
        match &self.link {
            Some(link) => link.request(message),
            None => Request::new(message),
        }
    }

    fn service(&self) -> AgentServiceClient<Channel> {
        AgentServiceClient::new(self.channel.clone())
    }

    async fn call<T>(&self, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Error> {
        self.call_within(CALL_TIMEOUT, call).await
    }

    async fn call_within<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Error> {
        let late = |_| Err(Status::unavailable(format!("it did not answer within {limit:?}")));
        let answer = Box::pin(tokio::time::timeout(limit, call))
            .await
            .unwrap_or_else(late);
        answer
            .map(Response::into_inner)
            .map_err(|status| self.failed(&status))
    }

    /// The pause after the coordinator was not available: `usual`, or less if a standby may be taking over.
    pub(crate) fn pause(&self, usual: Duration) -> Duration {
        let link = self.link.as_ref();
        link.map_or(usual, |link| link.pause_after(&Status::unavailable(""), usual))
    }

    /// Classifies a failed call, and lets the link look for another owner.
    pub(crate) fn failed(&self, status: &Status) -> Error {
        if let Some(link) = &self.link {
            let _ = link.pause_after(status, Duration::ZERO);
        }
        let cause = std::iter::successors(std::error::Error::source(status), |cause| cause.source()).last();
        match Refusal::from_status(status) {
            Some(refusal) if refusal.reason == "SESSION_OUTDATED" => Error::Replaced,
            Some(refusal) if refusal.kind != RefusalKind::Unavailable => Error::of_refusal(&refusal),
            _ if status.code() == Code::Unimplemented => Error::Refused(
                format!("it is another kind of server, or {TOO_OLD}"),
                v1::Outage::Server,
            ),
            _ => Error::Coordinator(cause.map_or_else(|| status.message().into(), ToString::to_string)),
        }
    }

    pub(crate) async fn log(&self) -> Result<Log, Error> {
        self.log_as(None).await
    }

    /// Asks about the log. Giving the agent's `role` also tells the coordinator, for a few seconds, that the agent may
    /// vote on a library's word.
    pub(crate) async fn log_as(&self, role: Option<u32>) -> Result<Log, Error> {
        let database = self.name.to_string();
        let ask = async {
            let mut request = self.request(v1::GetLogRequest { database });
            if let Some(role) = role {
                request.metadata_mut().insert(ROLE_HEADER, role.into());
            }
            let response = self.service().get_log(request).await?;
            let headers = response.metadata().clone();
            Ok(response.map(|log| (log, headers)))
        };
        let (log, headers) = self.call(ask).await?;
        let header = |name| {
            headers
                .get(name)
                .and_then(|text| text.to_str().ok())
                .unwrap_or_default()
        };
        let lease_ms = header(xa::LEASE_HEADER).parse().unwrap_or(DEFAULT_LEASE_MS);
        let now = log.now.as_ref().and_then(covenant_client::from_timestamp);
        let (Some(lineage), Some(now)) = (log.log, now) else {
            return Err(Error::Coordinator("its answer lacks the log or the time".into()));
        };
        Ok(Log {
            lineage: ids::from_lineage(lineage),
            former: log.former.into_iter().map(ids::from_lineage).collect(),
            is_joined: log.joined,
            now,
            acknowledged: log.acknowledged.map(ids::from_xid),
            low_water: log.low_water.map(ids::from_floor).unwrap_or_default(),
            // The rest of the lease is for the statement that is running. MySQL counts in whole seconds.
            max_silence: Duration::from_secs((lease_ms / 1_000 * 3 / 5).max(1)),
            awaited: header(xa::AWAITED_HEADER)
                .split(' ')
                .filter_map(Tag::parse)
                .collect(),
            is_unchecked: headers.contains_key(covenant_agent::UNCHECKED_HEADER),
        })
    }

    /// Asks what may be done with a branch. With `fence`, an undecided transaction is aborted first.
    pub(crate) async fn judge(&self, id: &XaId, fence: bool) -> Result<Verdict, Error> {
        let request = v1::JudgeBranchRequest {
            database: self.name.to_string(),
            xa_id: id.to_string(),
            fence,
        };
        let answer = self
            .call(self.service().judge_branch(self.request(request)))
            .await?;
        Ok(Verdict::Undecided(match (answer.verdict(), answer.xid) {
            (BranchVerdict::Commit, Some(xid)) => return Ok(Verdict::Commit(ids::from_xid(xid))),
            (BranchVerdict::Rollback, _) => return Ok(Verdict::Rollback),
            (BranchVerdict::InProgress, _) => return Ok(Verdict::InProgress),
            (BranchVerdict::NotFound, _) => Undecided::NotFound,
            (BranchVerdict::Expired, _) => Undecided::Expired,
            (BranchVerdict::OtherLog, _) => Undecided::OtherLog,
            (BranchVerdict::NoList, _) => Undecided::NoList,
            (BranchVerdict::Forgotten, _) => Undecided::Forgotten,
            (BranchVerdict::Commit | BranchVerdict::Unknown | BranchVerdict::Unspecified, _) => {
                Undecided::Unknown
            }
        }))
    }

    /// The branches that the durable COMMIT of this attempt names in the agent's database.
    pub(crate) async fn committed_branches(&self, xid: Xid) -> Result<Option<Vec<BranchId>>, Error> {
        let request = v1::GetCommittedOperationRequest {
            database: self.name.to_string(),
            xid: Some(ids::xid(xid)),
        };
        let answer = self
            .call(self.service().get_committed_operation(self.request(request)))
            .await?;
        Ok(xa::read_list(&answer.transaction_id, &answer.operation))
    }

    fn inventory(&self) -> InventoryServiceClient<Channel> {
        InventoryServiceClient::new(self.channel.clone())
    }

    /// Opens the stream on which the coordinator asks for the writes that date a snapshot.
    pub(crate) async fn serve_stamps(
        &self,
        answers: mpsc::Receiver<v1::ServeStampsRequest>,
    ) -> Result<Streaming<v1::ServeStampsResponse>, Error> {
        let mut service = StampServiceClient::new(self.channel.clone());
        let call = service.serve_stamps(self.request(ReceiverStream::new(answers)));
        self.call(call).await
    }

    /// The database that holds the agent's name.
    pub(crate) async fn holder(&self) -> Result<v1::GetHolderResponse, Error> {
        let mut service = AdmissionServiceClient::new(self.channel.clone());
        let database = self.name.to_string();
        let call = service.get_holder(self.request(v1::GetHolderRequest { database }));
        self.call(call).await
    }

    /// Reports what the database remembers of other logs than `own`. `first` says that it has no marks of `own`.
    pub(crate) async fn compare_logs(
        &self,
        own: Lineage,
        logs: Vec<v1::OtherLog>,
        evidence: Vec<v1::LogEvidence>,
        first: bool,
        superseded: bool,
    ) -> Result<v1::CompareLogsResponse, Error> {
        let database = self.name.to_string();
        let report = v1::ReportOtherLogsRequest {
            database,
            logs,
            first,
        };
        let mut service = EvidenceServiceClient::new(self.channel.clone());
        let (report, log) = (Some(report), Some(ids::lineage(own)));
        let call = service.compare_logs(self.request(v1::CompareLogsRequest {
            report,
            evidence,
            log,
            superseded,
        }));
        self.call(call).await
    }

    /// Names committed branches to a coordinator whose log may have lost their commits. `last` says that no more
    /// follow.
    pub(crate) async fn explain(&self, proofs: &[XaId], last: bool) -> Result<(), Error> {
        let request = v1::ExplainProofsRequest {
            database: self.name.to_string(),
            xa_ids: proofs.iter().map(ToString::to_string).collect(),
            last,
        };
        let mut service = LogServiceClient::new(self.channel.clone());
        self.call(service.explain_proofs(self.request(request)))
            .await
            .map(drop)
    }

    /// Asks which proofs of these committed branches may be deleted, now that the database has `stored` this low-water
    /// mark.
    pub(crate) async fn release(&self, stored: Floor, proofs: &[XaId]) -> Result<Release, Error> {
        let request = v1::ReleaseProofsRequest {
            database: self.name.to_string(),
            low_water: Some(ids::floor(stored)),
            xa_ids: proofs.iter().map(ToString::to_string).collect(),
        };
        let mut service = EvidenceServiceClient::new(self.channel.clone());
        let answer = self.call(service.release_proofs(self.request(request))).await?;
        Ok(partners::read_release(&answer, proofs.len()))
    }

    /// Has the coordinator list commits that a new trigger may have missed.
    pub(crate) async fn report_untriggered(&self, branches: &[XaId]) -> Result<(), Error> {
        let request = v1::ReportUntriggeredRequest {
            database: self.name.to_string(),
            xa_ids: branches.iter().map(ToString::to_string).collect(),
        };
        let mut service = EvidenceServiceClient::new(self.channel.clone());
        self.call(service.report_untriggered(self.request(request)))
            .await
            .map(drop)
    }

    /// One page of the commits that the database must have.
    pub(crate) async fn commits(
        &self,
        request: v1::ListCommitsRequest,
    ) -> Result<v1::ListCommitsResponse, Error> {
        self.call(self.inventory().list_commits(self.request(request)))
            .await
    }

    /// Reports what the database lacks, and returns whether it is an old copy.
    pub(crate) async fn report_inventory(&self, report: v1::ReportInventoryRequest) -> Result<bool, Error> {
        let mut service = self.inventory();
        let answer = self.call(service.report_inventory(self.request(report)));
        Ok(answer.await?.old_copy)
    }

    /// The number of commits that some participant has not acknowledged.
    pub(crate) async fn unfinished(&self) -> Result<usize, Error> {
        let (mut service, database) = (self.inventory(), self.name.to_string());
        let call = service.list_unfinished(self.request(v1::ListUnfinishedRequest { database }));
        let answer = self.call(call).await?;
        Ok(answer.transaction_ids.len())
    }

    /// Waits some seconds for an operator's question about the database.
    pub(crate) async fn take_lookup(&self) -> Result<Option<v1::TakeLookupResponse>, Error> {
        let (mut service, database) = (self.inventory(), self.name.to_string());
        let mut request = self.request(v1::TakeLookupRequest { database });
        let wait_ms = if self.is_local() {
            xa::MAX_WAIT_MS
        } else {
            REMOTE_WAIT_MS
        };
        request.metadata_mut().insert(xa::WAIT_HEADER, wait_ms.into());
        let limit = CALL_TIMEOUT + Duration::from_millis(wait_ms);
        let lookup = self.call_within(limit, service.take_lookup(request)).await?;
        Ok((lookup.number != 0).then_some(lookup))
    }

    pub(crate) async fn answer_lookup(
        &self,
        number: u64,
        evidence: v1::DatabaseEvidence,
    ) -> Result<(), Error> {
        let database = self.name.to_string();
        let evidence = Some(v1::DatabaseEvidence { database, ..evidence });
        let answer = self.request(v1::AnswerLookupRequest { number, evidence });
        self.call(self.inventory().answer_lookup(answer)).await.map(drop)
    }

    /// Says that the agent remembers no step of a saga, because a saga cannot have a branch in its database.
    pub(crate) async fn answer_history(&self, number: u64) -> Result<(), Error> {
        let answer = v1::AnswerHistoryRequest {
            participant: self.name.to_string(),
            number,
            ..v1::AnswerHistoryRequest::default()
        };
        let mut service = HistoryServiceClient::new(self.channel.clone());
        self.call(service.answer_history(self.request(answer)))
            .await
            .map(drop)
    }

    /// Opens the session's stream. Also returns whether the coordinator may answer callers before the proofs are read.
    pub(crate) async fn join(
        &self,
        frames: mpsc::Receiver<v1::JoinRequest>,
    ) -> Result<(Streaming<v1::JoinResponse>, bool), Error> {
        let mut service = ParticipantServiceClient::new(self.channel.clone());
        let join = async {
            let response = service.join(self.request(ReceiverStream::new(frames))).await?;
            let answers_early = response.metadata().contains_key(xa::EARLY_HEADER);
            Ok(response.map(|stream| (stream, answers_early)))
        };
        self.call(join).await
    }

    /// Opens the stream for reports and commands.
    pub(crate) async fn attend(
        &self,
        frames: mpsc::Receiver<v1::AttendRequest>,
    ) -> Result<Streaming<v1::AttendResponse>, Error> {
        self.call(self.service().attend(self.request(ReceiverStream::new(frames))))
            .await
    }

    /// Reports lock waits until it is dropped.
    pub(crate) async fn report_waits(&self, locks: Box<dyn LockWaits>) {
        let (name, channel) = (self.name.clone(), self.channel.clone());
        waits::report(name, locks, channel, |frames| self.request(frames)).await;
    }

    /// The next frame of a stream. The stream's end is an error too.
    pub(crate) async fn next<T>(&self, stream: &mut Streaming<T>) -> Result<T, Error> {
        let frame = stream.message().await.map_err(|status| self.failed(&status))?;
        frame.ok_or_else(|| Error::Coordinator("it ended the session".into()))
    }
}
