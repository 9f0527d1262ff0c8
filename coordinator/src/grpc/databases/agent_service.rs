//! AgentService: answers the questions of databases' agents, and carries their reports and commands.
//!
//! Each database has one stream, and a newer one replaces it. The result of a command is never refused for a full
//! queue.

use covenant_agent::attestation::ROLE_HEADER;
use covenant_agent::xa::{AWAITED_HEADER, Tag, XaId};
use covenant_agent::{UNCHECKED_HEADER, Undecided, Verdict};
use covenant_codec::ids;
use covenant_net::{Peer, Role};
use covenant_proto::v1::agent_service_server::AgentService;
use covenant_proto::v1::*;
use covenant_rules::coordinator::Refusal;
use covenant_rules::{MAX_ID_BYTES, Name};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::clock::{timestamp, unix_millis};
use crate::databases::{MAX_REPORTED_BRANCHES, Report, Stream};
use crate::driver::{Driver, Handle};
use crate::grpc::HELLO_TIMEOUT;
use crate::grpc::{Rpc, convert};
use crate::refusal::{self, invalid};

/// The most frames that wait for one agent. A frame has one command, or the released branches of one list.
const MAX_QUEUED_FRAMES: usize = 1_024;

/// An agent's texts are cut to this size.
const MAX_TEXT_BYTES: usize = 512;

/// The most absent agents that one answer names.
const MAX_AWAITED: usize = 64;

type Frame = Result<AttendResponse, Status>;

pub(crate) struct AgentApi {
    handle: Handle,
    /// After this long a silence, another agent may have replaced one (A25).
    lease_ms: u64,
}

impl AgentApi {
    pub(crate) fn new(
        handle: Handle,
        crate::Config {
            sessions, cluster, ..
        }: &crate::Config,
    ) -> Self {
        let mut lease_ms = sessions.keep_alive_interval_ms + sessions.keep_alive_timeout_ms;
        if cluster.is_on() {
            lease_ms = lease_ms.min(cluster.lease_ms);
        }
        Self { handle, lease_ms }
    }
}

/// The database that a call is made for. Only its agent may make it.
pub(in crate::grpc) fn agent(peer: &Peer, database: &str) -> Result<Name, Status> {
    let name = convert::name("database", database)?;
    peer.require_name(Role::Participant, name.as_str())?;
    Ok(name)
}

#[tonic::async_trait]
impl AgentService for AgentApi {
    type AttendStream = ReceiverStream<Frame>;

    async fn get_log(&self, request: Request<GetLogRequest>) -> Rpc<GetLogResponse> {
        let name = agent(&Peer::of(&request), &request.get_ref().database)?;
        let role = request.metadata().get(ROLE_HEADER);
        let role = role.and_then(|text| text.to_str().ok()?.parse().ok());
        let describe = move |driver: &mut Driver| {
            if let Some(role) = role {
                driver.databases.agents.note_attesting(&name, role, unix_millis());
            }
            let lost_tail = &mut driver.databases.losses.lost_tail;
            lost_tail.note_agent(&driver.machine, &name);
            let is_unchecked = driver.cold_start.is_unchecked();
            driver.cold_start.expect_proofs(&driver.machine, &name);
            let (machine, sessions) = (&driver.machine, &driver.sessions.open);
            let former = machine.durable_state().former.iter();
            let joined =
                driver.roster().is_connected(&name) || sessions.values().any(|session| session.name == name);
            let awaited = if joined { String::new() } else { awaited(driver) };
            let log = GetLogResponse {
                log: Some(ids::lineage(machine.lineage())),
                former: former.copied().map(ids::lineage).collect(),
                joined,
                now: Some(timestamp(unix_millis())),
                acknowledged: machine.last_acknowledged(&name).map(ids::xid),
                low_water: Some(ids::floor(driver.progress_for(&name).0)),
            };
            Ok((log, awaited, is_unchecked))
        };
        let (log, awaited, is_unchecked) = self.handle.call(describe).await?;
        let mut response = Response::new(log);
        if is_unchecked {
            response.metadata_mut().insert(UNCHECKED_HEADER, 1.into());
        }
        if let Some(tags) = awaited.parse().ok().filter(|_| !awaited.is_empty()) {
            response.metadata_mut().insert(AWAITED_HEADER, tags);
        }
        response
            .metadata_mut()
            .insert(covenant_agent::xa::LEASE_HEADER, self.lease_ms.into());
        Ok(response)
    }

    async fn judge_branch(&self, request: Request<JudgeBranchRequest>) -> Rpc<JudgeBranchResponse> {
        let JudgeBranchRequest {
            database,
            xa_id,
            fence,
        } = request.get_ref();
        let name = agent(&Peer::of(&request), database)?;
        let id = XaId::parse(xa_id).filter(|id| id.tag == Tag::of(name.as_str()));
        let foreign = || invalid("xa_id", format!("it is not the XA id of a branch of {name}"));
        let branch = id.ok_or_else(foreign)?.branch;
        let (asker, asked) = (name.clone(), branch.clone());
        let found = if *fence {
            self.handle
                .call(move |driver| driver.sweep(&asker, &asked))
                .await?
                .wait()
                .await?
        } else {
            self.handle
                .call(move |driver| driver.transaction_of(&asked))
                .await?
        };
        let judge =
            move |driver: &mut Driver| Ok(judged(driver.feed.losses.verdict(&name, &branch, &found.view)));
        self.handle.call(judge).await.map(Response::new)
    }

    async fn get_committed_operation(
        &self,
        request: Request<GetCommittedOperationRequest>,
    ) -> Rpc<GetCommittedOperationResponse> {
        let name = agent(&Peer::of(&request), &request.get_ref().database)?;
        let xid = request.into_inner().xid.map(ids::from_xid);
        let xid = xid.ok_or_else(|| invalid("xid", "it is required: the attempt"))?;
        let mut answer = GetCommittedOperationResponse::default();
        if let Some(view) = self.handle.call(move |driver| driver.committed(xid)).await? {
            let branch = view.branches.iter().find(|one| one.participant == name);
            let operation = branch.and_then(|one| one.operation.0.as_deref());
            answer.transaction_id = view.transaction_id.to_string();
            answer.operation = operation.unwrap_or_default().to_vec().into();
        }
        Ok(Response::new(answer))
    }

    async fn attend(&self, request: Request<Streaming<AttendRequest>>) -> Rpc<Self::AttendStream> {
        if self.handle.phase.borrow().is_starting() {
            return Err(refusal::by_machine(Refusal::Recovering));
        }
        let (handle, (frames, queued)) = (self.handle.clone(), mpsc::channel(MAX_QUEUED_FRAMES + 1));
        // The stream's last status has a place even when the queue is full.
        let last = frames.clone().try_reserve_owned();
        let last = last.expect("a new queue has room");
        // The stream outlives this handler.
        tokio::spawn(async move {
            let ended = run_stream(&handle, &Peer::of(&request), request.into_inner(), frames).await;
            last.send(Err(ended
                .err()
                .unwrap_or_else(|| Status::ok("the agent ended the stream"))));
        });
        Ok(Response::new(ReceiverStream::new(queued)))
    }
}

/// The tags of the absent participants that have unfinished branches. Among many, their agents join first.
fn awaited(driver: &Driver) -> String {
    let machine = &driver.machine;
    let is_owed = |name: &&Name| machine.participant(name).is_some_and(|one| one.in_progress > 0);
    let tags = machine.away().filter(is_owed).take(MAX_AWAITED);
    Vec::from_iter(tags.map(|name| Tag::of(name.as_str()).to_string())).join(" ")
}

fn judged(verdict: Verdict) -> JudgeBranchResponse {
    let (verdict, xid) = match verdict {
        Verdict::Commit(xid) => (BranchVerdict::Commit, Some(ids::xid(xid))),
        Verdict::Rollback => (BranchVerdict::Rollback, None),
        Verdict::InProgress => (BranchVerdict::InProgress, None),
        Verdict::Undecided(Undecided::NotFound) => (BranchVerdict::NotFound, None),
        Verdict::Undecided(Undecided::Unknown) => (BranchVerdict::Unknown, None),
        Verdict::Undecided(Undecided::Expired) => (BranchVerdict::Expired, None),
        Verdict::Undecided(Undecided::OtherLog) => (BranchVerdict::OtherLog, None),
        Verdict::Undecided(Undecided::NoList) => (BranchVerdict::NoList, None),
        Verdict::Undecided(Undecided::Forgotten) => (BranchVerdict::Forgotten, None),
    };
    let verdict = verdict.into();
    JudgeBranchResponse { verdict, xid }
}

/// Registers the stream with its first report, and passes its frames to the loop until it ends.
async fn run_stream(
    handle: &Handle,
    peer: &Peer,
    mut incoming: Streaming<AttendRequest>,
    frames: mpsc::Sender<Frame>,
) -> Result<(), Status> {
    let missing = || {
        invalid(
            "report",
            format!("the first frame must carry it, within {HELLO_TIMEOUT:?}"),
        )
    };
    let first = tokio::time::timeout(HELLO_TIMEOUT, incoming.message()).await;
    let AttendRequest { report, results } = first.map_err(|_| missing())??.unwrap_or_default();
    let report = report.ok_or_else(missing)?;
    let name = agent(peer, report.database.as_ref().map_or("", |one| &one.name))?;
    let (mut report, own, (end, ended)) = (read(&name, report)?, name.clone(), oneshot::channel());
    let register = move |driver: &mut Driver| {
        driver.expose_orphans(&own, &mut report);
        let stream = driver
            .databases
            .agents
            .connect(own.clone(), report, Stream { frames, end })?;
        driver
            .databases
            .agents
            .take(&own, stream, None, results_of(results));
        Ok(stream)
    };
    let stream = handle.call(register).await?;
    let result = tokio::select! {
        result = pass_on(handle, &name, stream, &mut incoming) => result,
        why = ended => Err(why.unwrap_or_else(|_| refusal::stopping())),
    };
    on_loop(handle, move |driver| {
        let has_joined = driver.roster().identity(&name).is_some();
        driver.databases.agents.leave(&name, stream, has_joined);
    })
    .await?;
    result
}

async fn pass_on(
    handle: &Handle,
    name: &Name,
    stream: u64,
    incoming: &mut Streaming<AttendRequest>,
) -> Result<(), Status> {
    while let Some(AttendRequest { report, results }) = incoming.message().await? {
        let (mut report, name) = (report.map(|one| read(name, one)).transpose()?, name.clone());
        let results = results_of(results);
        on_loop(handle, move |driver| {
            if let Some(report) = &mut report {
                driver.expose_orphans(&name, report);
                driver.settle_leftovers(&name, report);
                driver.databases.losses.swept(&name);
            }
            driver.databases.agents.take(&name, stream, report, results);
        })
        .await?;
    }
    Ok(())
}

/// A result or the end of a stream must not be refused, so this waits for a slot in the queue.
pub(super) async fn on_loop(
    handle: &Handle,
    work: impl FnOnce(&mut Driver) + Send + 'static,
) -> Result<(), Status> {
    let place = handle.calls.reserve().await.map_err(|_| refusal::stopping())?;
    let work = |driver: &mut Driver| {
        work(driver);
        Ok(())
    };
    Handle::call_with(place, work).await
}

/// Checks a report and bounds its texts.
fn read(name: &Name, report: AgentReport) -> Result<Report, Status> {
    let (mut summary, mut branches) = (report.database.unwrap_or_default(), report.branches);
    if summary.name != name.as_str() {
        return Err(invalid(
            "report.database.name",
            format!("give {name}, as in the stream's first report"),
        ));
    }
    if branches.len() > MAX_REPORTED_BRANCHES {
        let why = format!(
            "there are {}; give at most {MAX_REPORTED_BRANCHES}",
            branches.len()
        );
        return Err(invalid("report.branches", why));
    }
    (summary.server, summary.problem) = (line(&summary.server), line(&summary.problem));
    summary.reported = Some(timestamp(unix_millis()));
    for one in &mut branches {
        one.database = name.to_string();
        one.xa_id = cut(&one.xa_id, MAX_TEXT_BYTES).to_owned();
        one.transaction_id = cut(&one.transaction_id, MAX_ID_BYTES).to_owned();
        one.detail = line(&one.detail);
    }
    branches.sort_by(|one, other| one.xa_id.cmp(&other.xa_id));
    Ok(Report { summary, branches })
}

fn results_of(mut results: Vec<BranchCommandResult>) -> Vec<BranchCommandResult> {
    for one in &mut results {
        one.error = line(&one.error);
    }
    results
}

fn cut(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}

/// A text for one line of a message or a table.
pub(super) fn line(text: &str) -> String {
    cut(text, MAX_TEXT_BYTES).replace(char::is_control, " ")
}
