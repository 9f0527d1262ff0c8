//! LockService: takes reports of lock waits, and shows the waits and the recent deadlocks.

use std::cmp::Reverse;

use covenant_net::{Peer, Role};
use covenant_proto::v1::lock_service_server::LockService;
use covenant_proto::v1::*;
use covenant_waits::{MAX_BLOCKERS, MAX_NAME_BYTES, MAX_OWNER_BYTES, MAX_PROBLEM_BYTES, MAX_WAITS};
use futures_util::StreamExt;
use futures_util::stream::{BoxStream, once};
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::agent_service::on_loop;
use crate::driver::{Driver, Handle};
use crate::grpc::HELLO_TIMEOUT;
use crate::grpc::{Rpc, convert, page};
use crate::refusal::invalid;

/// The most frames that wait for one reporter.
const MAX_QUEUED_FRAMES: usize = 256;

/// The most waits and deadlocks in a list, and the most bytes of each kind. Together they fit into a gRPC message.
const MAX_LISTED_WAITS: usize = 1_000;
const MAX_LISTED_DEADLOCKS: usize = 100;
const MAX_LISTED_BYTES: usize = 1 << 20;

pub(crate) struct LockApi(pub(crate) Handle);

#[tonic::async_trait]
impl LockService for LockApi {
    type ReportWaitsStream = BoxStream<'static, Result<ReportWaitsResponse, Status>>;

    async fn report_waits(
        &self,
        request: Request<Streaming<ReportWaitsRequest>>,
    ) -> Rpc<Self::ReportWaitsStream> {
        let (peer, mut incoming) = (Peer::of(&request), request.into_inner());
        let late = || {
            invalid(
                "participant",
                format!("send the first frame within {HELLO_TIMEOUT:?}"),
            )
        };
        let first = tokio::time::timeout(HELLO_TIMEOUT, incoming.message()).await;
        let first = first.map_err(|_| late())??.ok_or_else(late)?;
        let name = convert::name("participant", &first.participant)?;
        peer.require_name(Role::Participant, name.as_str())?;
        let (handle, (frames, queued)) = (self.0.clone(), mpsc::channel(MAX_QUEUED_FRAMES));
        // The stream outlives this handler, and must be withdrawn even if the handler is dropped.
        let reading = tokio::spawn(async move {
            let (name, own) = (name.to_string(), name.clone());
            let open = move |driver: &mut Driver| driver.databases.waits.open(own.as_str(), frames);
            let stream = handle.call(open).await?;
            let result = pass_on(&handle, &name, stream, first, incoming).await;
            let end = move |driver: &mut Driver| {
                if driver.databases.waits.is_open(&name, stream) {
                    driver.databases.waits.end(&name);
                }
            };
            on_loop(&handle, end).await.and(result)
        });
        let last = async move {
            // The loop has dropped the stream. If the reader caused that, it is about to return the reason.
            let read = tokio::time::timeout(std::time::Duration::from_secs(1), reading).await;
            let why = read.ok().and_then(Result::ok).and_then(Result::err);
            Err(why.unwrap_or_else(|| Status::aborted("this stream has ended, or was replaced")))
        };
        let frames = ReceiverStream::new(queued).map(Ok).chain(once(last));
        Ok(Response::new(frames.boxed()))
    }

    async fn list_waits(&self, _: Request<ListWaitsRequest>) -> Rpc<ListWaitsResponse> {
        let list = |driver: &mut Driver| {
            let mut waits = driver.roster().lock_waits();
            waits.sort_by_key(|wait| {
                let waited = wait.waited.map(|waited| (waited.seconds, waited.nanos));
                Reverse((wait.blockers.iter().any(|one| one.in_doubt), waited))
            });
            Ok(ListWaitsResponse {
                total: waits.len() as u64,
                waits: bounded(&waits, MAX_LISTED_WAITS),
                deadlocks: bounded(driver.databases.waits.broken(), MAX_LISTED_DEADLOCKS),
                reporters: driver.databases.waits.graph.reporters().collect(),
            })
        };
        self.0.call(list).await.map(page::answer)
    }

    async fn get_deadlock(&self, request: Request<GetDeadlockRequest>) -> Rpc<GetDeadlockResponse> {
        let id = convert::transaction_id(&request.get_ref().transaction_id)?;
        let find = move |driver: &mut Driver| Ok(driver.databases.waits.of_victim(id.as_str()).cloned());
        let deadlock = self.0.call(find).await?;
        Ok(Response::new(GetDeadlockResponse { deadlock }))
    }
}

fn bounded<'a, T: Message + Clone + 'a>(all: impl IntoIterator<Item = &'a T>, most: usize) -> Vec<T> {
    let mut bytes = 0;
    let fits = |one: &&T| {
        bytes += one.encoded_len();
        bytes <= MAX_LISTED_BYTES
    };
    all.into_iter().take(most).take_while(fits).cloned().collect()
}

async fn pass_on(
    handle: &Handle,
    name: &str,
    stream: u64,
    first: ReportWaitsRequest,
    mut incoming: Streaming<ReportWaitsRequest>,
) -> Result<(), Status> {
    let mut next = Some(first);
    while let Some(mut report) = next {
        check(name, &mut report)?;
        let take = move |driver: &mut Driver| {
            if driver.databases.waits.is_open(&report.participant, stream) {
                driver.take_waits(report);
            }
        };
        on_loop(handle, take).await?;
        next = incoming.message().await?;
    }
    Ok(())
}

/// Checks a report's bounds, and makes its texts fit into one line.
fn check(name: &str, report: &mut ReportWaitsRequest) -> Result<(), Status> {
    let at_most = |field: &str, size: usize, most: usize| match size <= most {
        true => Ok(()),
        false => Err(invalid(
            field,
            format!("its length is {size}; give at most {most}"),
        )),
    };
    let line = |field: &str, text: &mut String, most: usize| {
        if text.contains(char::is_control) {
            *text = text.replace(char::is_control, " ");
        }
        at_most(field, text.len(), most)
    };
    if report.participant != name {
        let why = format!("give {name}, as in the stream's first frame");
        return Err(invalid("participant", why));
    }
    line("problem", &mut report.problem, MAX_PROBLEM_BYTES)?;
    at_most("waits", report.waits.len(), MAX_WAITS)?;
    for wait in &mut report.waits {
        if wait.id.is_empty() || wait.waiter.is_none() {
            return Err(invalid("waits", "each needs an id and a waiter"));
        }
        at_most("waits.id", wait.id.len(), MAX_NAME_BYTES)?;
        at_most("waits.blockers", wait.blockers.len(), MAX_BLOCKERS)?;
        line("waits.table", &mut wait.table, MAX_NAME_BYTES)?;
        for owner in wait.waiter.iter_mut().chain(&mut wait.blockers) {
            if owner.transaction_id.is_empty() && owner.session.is_empty() {
                let why = "each waiter and blocker needs a transaction id or a session";
                return Err(invalid("waits", why));
            }
            line("transaction_id", &mut owner.transaction_id, MAX_OWNER_BYTES)?;
            line("session", &mut owner.session, MAX_OWNER_BYTES)?;
            owner.in_doubt = false;
        }
    }
    Ok(())
}
