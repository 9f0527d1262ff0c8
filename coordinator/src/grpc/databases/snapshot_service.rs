//! SnapshotService and StampService: lead a reader through a hold, and ask the agents for their stamps (section 18).
//!
//! The machine ends a hold by itself, so a handler that is dropped or hangs delays no commit beyond the bound.

use std::sync::Arc;
use std::time::Duration;

use covenant_codec::Audited;
use covenant_net::Peer;
use covenant_proto::v1::snapshot_service_server::SnapshotService;
use covenant_proto::v1::stamp_service_server::StampService;
use covenant_proto::v1::*;
use covenant_rules::coordinator::MAX_HOLD_MS;
use covenant_rules::{Millis, Name};
use covenant_trace::new_span_id;
use futures_util::future::try_join_all;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::agent_service::{agent, line};
use crate::clock::{timestamp, unix_millis};
use crate::databases::Stamper;
use crate::databases::not_whole;
use crate::driver::{Driver, Handle, hold_broken};
use crate::grpc::operators::admin;
use crate::grpc::{HELLO_TIMEOUT, Rpc, convert};
use crate::refusal::{self, invalid};

const DEFAULT_HOLD_MS: Millis = 1_000;

const MAX_DATABASES: usize = 128;

/// How long a reader waits for its turn. The longest hold and the gap after it take less.
const TURN_TIMEOUT: Duration = Duration::from_secs(15);

/// How often the first reader in line asks whether its turn has come.
const TURN_PERIOD: Duration = Duration::from_millis(5);

/// How long an agent may take for its answer after the release, when no commit waits for it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The most prepared branches that one call on the loop looks up.
const SLICE: usize = 500;

#[derive(Clone)]
pub(crate) struct SnapshotApi {
    handle: Handle,
    /// Readers get their turns in the order of their arrival.
    line: Arc<Mutex<()>>,
}

#[tonic::async_trait]
impl SnapshotService for SnapshotApi {
    async fn hold_commits(&self, request: Request<HoldCommitsRequest>) -> Rpc<HoldCommitsResponse> {
        let asked = request.get_ref();
        let by = admin::operator(&admin::actor(&request, &asked.actor)?, &asked.reason)?;
        let (names, limit_ms, id) = (names(&asked.databases)?, limit_ms(asked.max_hold)?, new_span_id());
        let busy = |_| {
            let why = "too many readers are waiting for a hold; try again later";
            refusal::new(Code::ResourceExhausted, "HOLD_BUSY", why)
        };
        let _turn = timeout(TURN_TIMEOUT, self.turn(&names)).await.map_err(busy)??;
        let entry = Audited {
            at: unix_millis(),
            by: &by,
            order: "HoldCommits",
            transaction_id: None,
            xid: None,
            participants: &names,
            before: "Open",
            after: &format!("Held for at most {limit_ms} ms"),
        }
        .encode();
        self.handle
            .call(|driver| Ok(driver.appender().audit(entry)))
            .await?
            .await;
        let until = Instant::now() + Duration::from_millis(limit_ms);
        let begin = move |driver: &mut Driver| {
            Ok((
                driver.roster().stampers(&names)?,
                driver.begin_hold(id, &names, limit_ms)?,
            ))
        };
        let (stampers, drained) = self.handle.call(begin).await?;
        let stamps = match drained.await {
            Ok(()) => try_join_all(stampers.iter().map(|one| self.stamp(id, one, until))).await,
            Err(_) => Err(hold_broken(
                "a database has not finished its commits; see `covenant in-doubt`",
            )),
        };
        if stamps.is_err() {
            drop(self.handle.call(move |driver| driver.release_hold(id)).await);
        }
        Ok(Response::new(HoldCommitsResponse {
            hold_id: format!("{id:016x}"),
            stamps: stamps?,
            moment: Some(timestamp(unix_millis())),
        }))
    }

    async fn release_commits(&self, request: Request<ReleaseCommitsRequest>) -> Rpc<ReleaseCommitsResponse> {
        let id = u64::from_str_radix(&request.get_ref().hold_id, 16);
        let id = id.map_err(|_| invalid("hold_id", "give the id that the hold was answered with"))?;
        let release = move |driver: &mut Driver| {
            driver
                .release_hold(id)
                .and_then(|names| driver.roster().stampers(&names))
        };
        let (stampers, until) = (self.handle.call(release).await?, Instant::now() + ANSWER_TIMEOUT);
        // N7: only now has every commit that the snapshots can show left its trace.
        let answers = try_join_all(stampers.iter().map(|one| ask(one, 0, until))).await?;
        match stampers.iter().zip(answers).find(|(_, answer)| answer.shared) {
            Some(((name, _), _)) => Err(not_whole(&format!(
                "another coordinator has worked in {name} within the last minute, and this one cannot hold its commits"
            ))),
            None => Ok(Response::new(ReleaseCommitsResponse {})),
        }
    }
}

impl SnapshotApi {
    pub(crate) fn new(handle: Handle) -> Self {
        Self {
            handle,
            line: Arc::default(),
        }
    }

    /// Waits until a hold may begin. No other one begins while the result is kept.
    async fn turn(&self, names: &[Name]) -> Result<tokio::sync::MutexGuard<'_, ()>, Status> {
        let first = self.line.lock().await;
        loop {
            let names = names.to_vec();
            if self.handle.call(move |driver| driver.may_hold(&names)).await? {
                return Ok(first);
            }
            sleep(TURN_PERIOD).await;
        }
    }

    /// N4, N5: has an agent write a stamp, and judges the branches that it finds prepared.
    async fn stamp(&self, id: u64, agent: &(Name, Stamper), until: Instant) -> Result<Stamp, Status> {
        // Always 19 digits, so that no dump has them by chance.
        let value = (new_span_id() >> 1 | 1 << 62).cast_signed();
        for slice in ask(agent, value, until).await?.prepared.chunks(SLICE) {
            let (name, slice) = (agent.0.clone(), slice.to_vec());
            // After the hold's end, such a branch may have committed in the ordinary way.
            let judge = move |driver: &mut Driver| match driver.check_prepared(&name, &slice) {
                _ if driver.machine.hold() != Some(id) => driver.release_hold(id).map(drop),
                judged => judged,
            };
            self.handle.call(judge).await?;
        }
        let database = agent.0.to_string();
        Ok(Stamp { database, value })
    }
}

async fn ask(
    (name, stamper): &(Name, Stamper),
    stamp: i64,
    until: Instant,
) -> Result<ServeStampsRequest, Status> {
    let (place, answer) = oneshot::channel();
    let asked = async {
        stamper.send((stamp, place)).await.ok()?;
        answer.await.ok()
    };
    let why = match timeout_at(until, asked).await {
        Ok(Some(answer)) if answer.problem.is_empty() => return Ok(answer),
        Ok(Some(answer)) => format!("reports: {}", line(&answer.problem)),
        Ok(None) => "has lost its session".into(),
        Err(_) => "did not answer in time; try again, or allow a longer hold".into(),
    };
    Err(hold_broken(&format!("the agent of {name} {why}")))
}

fn names(given: &[String]) -> Result<Vec<Name>, Status> {
    if !(1..=MAX_DATABASES).contains(&given.len()) {
        return Err(invalid(
            "databases",
            format!("there are {}; give 1 to {MAX_DATABASES}", given.len()),
        ));
    }
    let read = |(at, text): (usize, &String)| match convert::name("databases", text)? {
        name if given[..at].contains(text) => Err(invalid("databases", format!("{name} is named twice"))),
        name => Ok(name),
    };
    given.iter().enumerate().map(read).collect()
}

fn limit_ms(given: Option<prost_types::Duration>) -> Result<Millis, Status> {
    let millis = |given| Duration::try_from(given).ok()?.as_millis().try_into().ok();
    let limit = given.map_or(Some(DEFAULT_HOLD_MS), millis);
    let allowed = limit.filter(|limit| (1..=MAX_HOLD_MS).contains(limit));
    allowed.ok_or_else(|| invalid("max_hold", format!("give 1 to {MAX_HOLD_MS} ms")))
}

#[tonic::async_trait]
impl StampService for SnapshotApi {
    type ServeStampsStream = ReceiverStream<Result<ServeStampsResponse, Status>>;

    async fn serve_stamps(
        &self,
        request: Request<Streaming<ServeStampsRequest>>,
    ) -> Rpc<Self::ServeStampsStream> {
        let (peer, mut answers) = (Peer::of(&request), request.into_inner());
        let first = timeout(HELLO_TIMEOUT, answers.message())
            .await
            .unwrap_or(Ok(None))?;
        let name = agent(&peer, &first.unwrap_or_default().database)?;
        let ((stamper, mut asked), (questions, stream)) = (mpsc::channel(1), mpsc::channel(1));
        let register = move |driver: &mut Driver| {
            driver
                .roster()
                .identity(&name)
                .ok_or_else(|| driver.databases.agents.unknown(&name))?;
            let stampers = &mut driver.databases.holds.stampers;
            stampers.retain(|_, one| !one.is_closed());
            stampers.insert(name, stamper);
            Ok(())
        };
        self.handle.call(register).await?;
        // It ends with the agent's stream, or when the loop drops the stamper.
        tokio::spawn(async move {
            while let Some((stamp, place)) =
                tokio::select! { next = asked.recv() => next, _ = answers.message() => None }
            {
                let now = Some(timestamp(unix_millis()));
                questions
                    .send(Ok(ServeStampsResponse { stamp, now }))
                    .await
                    .ok()?;
                drop(place.send(answers.message().await.ok()??));
            }
            Some(())
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}
