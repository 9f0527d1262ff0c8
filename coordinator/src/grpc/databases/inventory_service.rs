//! InventoryService: lets an agent compare its database with the retained commits, and passes lookups on to it.

use std::sync::Arc;
use std::time::Duration;

use covenant_agent::xa::{MAX_WAIT_MS, WAIT_HEADER};
use covenant_codec::ids;
use covenant_losses::{Missing, Report, next_attempts};
use covenant_net::Peer;
use covenant_proto::v1::inventory_service_server::InventoryService;
use covenant_proto::v1::*;
use covenant_rules::{self as rules, Name};
use tonic::{Request, Response, Status};

use super::agent_service::{agent, line};
use crate::driver::{Driver, Handle};
use crate::grpc::Rpc;
use crate::refusal::{self, invalid};

/// The most outcomes that one call on the loop reads, so that the loop is never held up.
const SLICE: usize = 500;

/// The most attempts that such a call considers. Those of other databases may need no reading.
const SCANNED: usize = 8 * SLICE;

/// The most losses that one call on the loop writes. They fill at most a third of the log's backlog.
const MAX_WRITTEN: usize = 10_000;

/// The most missing commits in one report, and the most unfinished ones in one answer.
const MAX_REPORTED: usize = 50_000;

pub(crate) struct InventoryApi(pub(crate) Handle);

fn required(field: &str, lineage: Option<Lineage>) -> Result<rules::Lineage, Status> {
    (lineage.map(ids::from_lineage)).ok_or_else(|| invalid(field, "it is required"))
}

#[tonic::async_trait]
impl InventoryService for InventoryApi {
    async fn list_commits(&self, request: Request<ListCommitsRequest>) -> Rpc<ListCommitsResponse> {
        let name = agent(&Peer::of(&request), &request.get_ref().database)?;
        let list = move |driver: &mut Driver| commits(driver, &name, request.get_ref());
        self.0.call(list).await.map(Response::new)
    }

    async fn report_inventory(
        &self,
        request: Request<ReportInventoryRequest>,
    ) -> Rpc<ReportInventoryResponse> {
        let name = agent(&Peer::of(&request), &request.get_ref().database)?;
        let old_copy = record(&self.0, name, request.into_inner()).await?;
        Ok(Response::new(ReportInventoryResponse { old_copy }))
    }

    async fn list_unfinished(&self, request: Request<ListUnfinishedRequest>) -> Rpc<ListUnfinishedResponse> {
        let name = agent(&Peer::of(&request), &request.get_ref().database)?;
        let list = move |driver: &mut Driver| {
            let open = driver.machine.durable_state().open.values();
            let own = open.filter(|one| one.outcome.branches.iter().any(|one| one.participant == name));
            let ids = own.map(|one| one.outcome.transaction_id.to_string());
            Ok(ids.take(MAX_REPORTED).collect())
        };
        let transaction_ids = self.0.call(list).await?;
        Ok(Response::new(ListUnfinishedResponse { transaction_ids }))
    }

    async fn take_lookup(&self, request: Request<TakeLookupRequest>) -> Rpc<TakeLookupResponse> {
        let name = agent(&Peer::of(&request), &request.get_ref().database)?;
        let wait = request.metadata().get(WAIT_HEADER);
        let wait_ms = wait
            .and_then(|text| text.to_str().ok()?.parse().ok())
            .unwrap_or(0);
        let (waits, own) = (wait_ms > 0, name.clone());
        let take = move |driver: &mut Driver| {
            let lookups = &mut driver.databases.lookups;
            Ok(lookups.take(&own).ok_or_else(|| waits.then(|| lookups.wait(own))))
        };
        let added = match self.0.call(take).await? {
            Err(Some(added)) => added,
            taken => return Ok(Response::new(taken.unwrap_or_default())),
        };
        let _ = tokio::time::timeout(Duration::from_millis(MAX_WAIT_MS.min(wait_ms)), added).await;
        let take = move |driver: &mut Driver| Ok(driver.databases.lookups.take(&name).unwrap_or_default());
        self.0.call(take).await.map(Response::new)
    }

    async fn answer_lookup(&self, request: Request<AnswerLookupRequest>) -> Rpc<AnswerLookupResponse> {
        let (peer, AnswerLookupRequest { number, evidence }) = (Peer::of(&request), request.into_inner());
        let mut evidence = evidence.unwrap_or_default();
        let name = agent(&peer, &evidence.database)?;
        evidence.problem = line(&evidence.problem);
        let pass_on = move |driver: &mut Driver| {
            driver.databases.lookups.answered(&name, number, evidence);
            Ok(AnswerLookupResponse {})
        };
        self.0.call(pass_on).await.map(Response::new)
    }
}

fn commits(
    driver: &mut Driver,
    name: &Name,
    request: &ListCommitsRequest,
) -> Result<ListCommitsResponse, Status> {
    required("identity", request.identity)?;
    let log = required("log", request.log)?;
    let mark = request.low_water.map(ids::from_floor).unwrap_or_default();
    let after = request.after.map(ids::from_xid);
    let archived = driver.transactions.archive.attempts(log, mark, after);
    let mut page = next_attempts(&driver.machine, log, mark, after, archived, SCANNED);
    let end = page.get(SCANNED - 1).copied();
    driver.databases.attempts.keep_possible(name, &mut page);
    let mut answer = ListCommitsResponse {
        next: page.get(SLICE - 1).copied().or(end).map(ids::xid),
        commits: Vec::new(),
    };
    for xid in page.into_iter().take(SLICE) {
        let view = driver.committed(xid)?;
        // One that is running may still commit.
        if view.is_some() || !driver.machine.is_running(xid) {
            let branches = view.iter().flat_map(|view| &view.branches);
            (driver.databases.attempts).note(xid, branches.map(|one| &one.participant));
        }
        let Some(view) = view else { continue };
        if let Some((list, settled)) = driver.feed.losses.to_compare(&view, name) {
            answer.commits.push(ListedCommit {
                xid: Some(ids::xid(xid)),
                transaction_id: view.transaction_id.to_string(),
                operation: list.to_vec().into(),
                settled,
            });
        }
    }
    Ok(answer)
}

/// Looks up the commits that an agent has named. One that has expired meanwhile is left out.
async fn look_up(handle: &Handle, name: &Name, xids: &[Xid]) -> Result<Vec<Missing>, Status> {
    let mut all = Vec::new();
    for slice in xids.chunks(SLICE) {
        let (name, slice) = (name.clone(), slice.to_vec());
        let read = move |driver: &mut Driver| {
            let mut found = Vec::new();
            for xid in slice {
                let view = driver.committed(ids::from_xid(xid))?;
                found.extend(view.and_then(|view| Missing::of(&view, &name)));
            }
            Ok(found)
        };
        all.extend(handle.call(read).await?);
    }
    Ok(all)
}

/// Writes what follows from a report, and returns whether the agent must stay out. An interrupted call is repeated.
async fn record(handle: &Handle, name: Name, request: ReportInventoryRequest) -> Result<bool, Status> {
    let identity = required("identity", request.identity)?;
    if request.missing.len() > MAX_REPORTED {
        let why = format!("there are {}; give at most {MAX_REPORTED}", request.missing.len());
        return Err(invalid("missing", why));
    }
    let report = Arc::new(Report {
        identity,
        low_water: request.low_water.map(ids::from_floor).unwrap_or_default(),
        position: request.position,
        missing: look_up(handle, &name, &request.missing).await?,
        first_omitted: look_up(handle, &name, request.first_omitted.as_slice())
            .await?
            .pop(),
        lacks_newest: request.lacks_newest,
    });
    loop {
        let (name, report) = (name.clone(), report.clone());
        let step = move |driver: &mut Driver| Ok((write(driver, &name, &report)?, driver.losses_durable()));
        let (answer, durable) = handle.call(step).await?;
        durable.await;
        if let Some(is_old_copy) = answer {
            return Ok(is_old_copy);
        }
    }
}

fn write(driver: &mut Driver, name: &Name, report: &Report) -> Result<Option<bool>, Status> {
    (driver.feed.losses).expire(driver.machine.durable_state().retained_since);
    let changes =
        driver.step_losses(|losses, driver| losses.inventory(driver.facts(), name, report, MAX_WRITTEN));
    let changes = changes.ok_or_else(|| {
        let why = format!(
            "this coordinator was restored together with another database {name}; give the URL of that one. To use \
             this one instead, run `covenant participant retire {name}`"
        );
        refusal::new(tonic::Code::FailedPrecondition, "OTHER_SITE", why)
    })?;
    for id in changes.aborts {
        driver.abort_second_claim(name, id);
    }
    if !changes.records.is_empty() {
        driver.check_takes_work()?;
    }
    if let count @ 1.. = changes.records.iter().filter(|one| !one.withdrawn).count() {
        tracing::error!(code = "COMMITS_LOST", database = %name, count, "a database lacks commits");
    }
    for record in changes.records {
        driver.appender().change_loss(record, None);
    }
    Ok(changes.is_old_copy)
}
