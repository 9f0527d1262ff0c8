//! InventoryService: lets an agent compare its database with the retained commits, and passes lookups on to it.

use covenant_codec::ids;
use covenant_losses::{Inventory, Missing, attempts_to_compare, listed_operation};
use covenant_net::Peer;
use covenant_proto::v1::inventory_service_server::InventoryService;
use covenant_proto::v1::*;
use covenant_rules::coordinator::DurableState;
use covenant_rules::{self as rules, Name};
use tonic::{Request, Response, Status};

use super::agent_service::{agent, line};
use crate::driver::{Driver, Handle};
use crate::grpc::Rpc;
use crate::refusal::{self, invalid};

/// The most outcomes that one call on the loop reads or writes, so that the loop is never held up.
const SLICE: usize = 500;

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
        let take = move |driver: &mut Driver| Ok(driver.databases.lookups.take(&name).unwrap_or_default());
        self.0.call(take).await.map(Response::new)
    }

    async fn answer_lookup(&self, request: Request<AnswerLookupRequest>) -> Rpc<AnswerLookupResponse> {
        let (peer, AnswerLookupRequest { number, evidence }) = (Peer::of(&request), request.into_inner());
        let mut evidence = evidence.unwrap_or_default();
        agent(&peer, &evidence.database)?;
        evidence.problem = line(&evidence.problem);
        let pass_on = move |driver: &mut Driver| {
            driver.databases.lookups.answered(number, evidence);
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
    let (identity, log) = (
        required("identity", request.identity)?,
        required("log", request.log)?,
    );
    let mark = request.low_water.map(ids::from_floor).unwrap_or_default();
    let after = request.after.map(ids::from_xid);
    let archived = driver.transactions.archive.attempts(log, mark, after);
    let page = attempts_to_compare(
        &driver.machine,
        (name, identity),
        (log, mark, after),
        archived,
        SLICE,
    );
    let mut answer = ListCommitsResponse {
        next: page.get(SLICE - 1).copied().map(ids::xid),
        commits: Vec::new(),
    };
    for xid in page {
        let Some(view) = driver.committed(xid)? else {
            continue;
        };
        if let Some(list) = listed_operation(&view, name) {
            answer.commits.push(ListedCommit {
                xid: Some(ids::xid(xid)),
                transaction_id: view.transaction_id.to_string(),
                operation: list.to_vec().into(),
                settled: driver.feed.losses.is_settled(view.transaction_id.as_str(), name),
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
    let missing = look_up(handle, &name, &request.missing).await?;
    let omitted = look_up(handle, &name, request.first_omitted.as_slice()).await?;
    let (database, low_water) = (
        name.clone(),
        request.low_water.map(ids::from_floor).unwrap_or_default(),
    );
    let plan = move |driver: &mut Driver| {
        check_not_original(driver, &database, identity, low_water)?;
        missing
            .iter()
            .for_each(|one| driver.abort_second_claim(&database, &one.loss));
        let inventory = Inventory::new(
            &driver.machine,
            (database.clone(), identity),
            (low_water, request.position, driver.known_since(low_water)),
            (missing, omitted.first()),
            request.lacks_newest,
        );
        if driver
            .identity(&database)
            .is_some_and(|holder| holder != identity)
        {
            match inventory.is_whole() {
                true => driver.databases.whole_copies.insert(database, identity),
                false => driver.databases.whole_copies.remove(&database),
            };
        }
        (driver.feed.losses).expire(driver.machine.durable_state().retained_since);
        // An earlier call may have made the same changes, and not have waited for them.
        let durable = driver.storage.journal.wait_durable(driver.feed.changed_at);
        Ok((driver.feed.losses.plan(&inventory), durable))
    };
    let ((changes, is_old_copy), durable) = handle.call(plan).await?;
    durable.await;
    if let count @ 1.. = changes.iter().filter(|one| !one.withdrawn).count() {
        tracing::error!(code = "COMMITS_LOST", database = %name, count, "a database lacks commits");
    }
    for slice in changes.chunks(SLICE) {
        let (name, slice) = (name.clone(), slice.to_vec());
        let write = move |driver: &mut Driver| {
            driver.check_takes_work()?;
            for record in slice {
                if let Some(loss) = record.loss.as_ref().filter(|_| !record.withdrawn) {
                    driver.abort_second_claim(&name, loss);
                }
                driver.change_loss(record, None);
            }
            Ok(driver.storage.journal.wait_durable(driver.feed.changed_at))
        };
        handle.call(write).await?.await;
    }
    Ok(is_old_copy)
}

/// N9: keeps the coordinator of a restored site out of the original's databases, before its agent writes anything there.
fn check_not_original(
    driver: &Driver,
    name: &Name,
    identity: rules::Lineage,
    low_water: rules::Floor,
) -> Result<(), Status> {
    let cleared = driver.machine.durable_state().cleared.as_ref();
    let is_restored_site = cleared.is_some_and(|cleared| cleared.position == DurableState::NOTHING_LOST);
    let is_other = driver.identity(name).is_some_and(|holder| holder != identity);
    if is_restored_site && is_other && low_water == rules::Floor::default() {
        let why = format!(
            "this coordinator was restored together with another database {name}; give the URL of that one. To use \
             this one instead, run `covenant participant retire {name}`"
        );
        return Err(refusal::new(tonic::Code::FailedPrecondition, "OTHER_SITE", why));
    }
    Ok(())
}
