//! DatabaseService and FailureService: describe and list databases, pass released branches on to their agents, and take
//! the libraries' reports.

use std::sync::Arc;

use covenant_agent::xa::{Tag, XaId};
use covenant_agent::{BranchId, Undecided, Verdict};
use covenant_codec::{MAX_BRANCHES, ids};
use covenant_net::{Peer, Visitor};
use covenant_proto::v1::database_service_server::DatabaseService;
use covenant_proto::v1::failure_service_server::FailureService;
use covenant_proto::v1::*;
use covenant_rules::Name;
use tonic::{Code, Request, Response, Status};

use super::{branch_admin, branch_lists};
use crate::clock::{timestamp, unix_millis};
use crate::databases::Report;
use crate::driver::{Driver, Handle, name_in_use};
use crate::grpc::operators::admin;
use crate::grpc::{Rpc, convert, page};
use crate::refusal::{self, invalid};

const MAX_CODE_BYTES: usize = 32;

/// How much of a program's name is shown.
const MAX_PROGRAM_BYTES: usize = 128;

pub(crate) struct DatabaseApi(pub(crate) Handle);

#[tonic::async_trait]
impl DatabaseService for DatabaseApi {
    async fn get_database(&self, request: Request<GetDatabaseRequest>) -> Rpc<GetDatabaseResponse> {
        let peer = Peer::of(&request);
        let name = convert::name("database", &request.get_ref().database)?;
        peer.require_database(name.as_str())?;
        let describe = move |driver: &mut Driver| {
            if driver.machine.is_resource(&name) {
                return Err(name_in_use(&name, "an XA resource"));
            }
            let identity = driver
                .roster()
                .identity(&name)
                .ok_or_else(|| driver.databases.agents.unknown(&name))?;
            let role = driver.databases.agents.attesting(&name, unix_millis());
            driver.databases.agents.used.insert(name);
            let answer = GetDatabaseResponse {
                log: Some(ids::lineage(driver.machine.lineage())),
                identity: Some(ids::lineage(identity)),
                now: Some(timestamp(unix_millis())),
            };
            Ok((answer, role))
        };
        let (answer, role) = self.0.call(describe).await?;
        let mut response = Response::new(answer);
        if let Some(role) = role {
            (response.metadata_mut()).insert(covenant_agent::attestation::ROLE_HEADER, role.into());
        }
        Ok(response)
    }

    async fn release_branches(
        &self,
        request: Request<ReleaseBranchesRequest>,
    ) -> Rpc<ReleaseBranchesResponse> {
        let (peer, request) = (Peer::of(&request), request.into_inner());
        let id = convert::transaction_id(&request.transaction_id)?;
        if request.branches.len() > MAX_BRANCHES {
            let why = format!(
                "there are {}; give at most {MAX_BRANCHES}",
                request.branches.len()
            );
            return Err(invalid("branches", why));
        }
        let read = |branch: &Branch| {
            let name = convert::name("participant", &branch.participant)?;
            peer.require_database(name.as_str())?;
            branch_lists::read(&id, &name, &branch.operation).map(|list| (name, list))
        };
        let lists = request.branches.iter().map(read).collect::<Result<_, Status>>()?;
        self.0.call(|driver| release(driver, lists)).await?;
        Ok(Response::new(ReleaseBranchesResponse {}))
    }

    async fn abandon_transaction(
        &self,
        request: Request<AbandonTransactionRequest>,
    ) -> Rpc<AbandonTransactionResponse> {
        let id = convert::transaction_id(&request.get_ref().transaction_id)?;
        let note = move |driver: &mut Driver| {
            driver.databases.abandoned.note(id);
            Ok(AbandonTransactionResponse {})
        };
        self.0.call(note).await.map(Response::new)
    }

    async fn list_databases(&self, _: Request<ListDatabasesRequest>) -> Rpc<ListDatabasesResponse> {
        let list = |driver: &mut Driver| {
            let database = |(name, report): (&Name, &Report)| Database {
                connected: driver.roster().is_attended(name),
                problem: driver
                    .roster()
                    .database_problem(name)
                    .unwrap_or_default()
                    .to_owned(),
                ..report.summary.clone()
            };
            Ok(driver.databases.agents.reports_from(None).map(database).collect())
        };
        let databases = self.0.call(list).await?;
        Ok(page::answer(ListDatabasesResponse { databases }))
    }

    async fn list_database_branches(
        &self,
        request: Request<ListDatabaseBranchesRequest>,
    ) -> Rpc<ListDatabaseBranchesResponse> {
        let list = |driver: &mut Driver| branches(driver, &request.into_inner());
        self.0.call(list).await.map(page::answer)
    }

    async fn resolve_database_branch(
        &self,
        mut request: Request<ResolveDatabaseBranchRequest>,
    ) -> Rpc<ResolveDatabaseBranchResponse> {
        request.get_mut().actor = admin::actor(&request, &request.get_ref().actor)?;
        let what = branch_admin::resolve(&self.0, request.into_inner()).await?;
        Ok(Response::new(ResolveDatabaseBranchResponse { what }))
    }
}

#[tonic::async_trait]
impl FailureService for DatabaseApi {
    async fn report_failure(&self, request: Request<ReportFailureRequest>) -> Rpc<ReportFailureResponse> {
        let client = client_of(&request);
        let (peer, ReportFailureRequest { database, code }) = (Peer::of(&request), request.into_inner());
        let name = convert::name("database", &database)?;
        peer.require_database(name.as_str())?;
        let is_plain = |c: u8| c.is_ascii_uppercase() || c.is_ascii_digit() || c == b'_';
        if !(1..=MAX_CODE_BYTES).contains(&code.len()) || !code.bytes().all(is_plain) {
            let why = format!("give 1 to {MAX_CODE_BYTES} capital letters, digits and underscores");
            return Err(invalid("code", why));
        }
        let note = move |driver: &mut Driver| {
            if driver.roster().is_connected(&name) {
                let now = tokio::time::Instant::now();
                let failures = &mut driver.operators.tally.failures;
                failures.report(&name, &client, &code, now);
            }
            Ok(ReportFailureResponse {})
        };
        self.0.call(note).await.map(Response::new)
    }
}

/// Names a caller by what it says of itself, by its address, and by its certificate or token.
fn client_of<T>(request: &Request<T>) -> String {
    let program = request.metadata().get("covenant-program");
    let program = program.and_then(|value| value.to_str().ok());
    let program = program.map(|name| format!("{name:.MAX_PROGRAM_BYTES$}").replace('\t', " "));
    let visitor = request.extensions().get::<Arc<Visitor>>();
    let address = visitor.map(|visitor| format!("at {}", visitor.address().ip()));
    let identity = Peer::of(request).operator().map(|(name, _)| format!("as {name}"));
    Vec::from_iter([program, address, identity].into_iter().flatten()).join(" ")
}

/// Passes on the branches that no commit has named (A11). The agent would roll back whatever it is given, so a branch
/// whose transaction is running, or whose decision may be lost, is left to the sweep.
fn release(driver: &mut Driver, lists: Vec<(Name, Vec<BranchId>)>) -> Result<(), Status> {
    let (log, mut released) = (driver.machine.lineage(), Vec::new());
    for (name, list) in lists.into_iter().filter(|(_, list)| list[0].log == log) {
        let (view, tag) = (driver.transaction_of(&list[0])?.view, Tag::of(name.as_str()));
        let may_be_lost = driver
            .check_may_abort(&list[0].transaction_id, Some(list[0].created))
            .is_err();
        let mut xa_ids = Vec::new();
        for branch in list {
            match Verdict::of_listed(&branch, &view, &name) {
                Verdict::Undecided(Undecided::NotFound) if may_be_lost => {}
                Verdict::Rollback | Verdict::Undecided(Undecided::NotFound) => {
                    xa_ids.push(XaId { branch, tag }.to_string());
                }
                Verdict::Commit(_) => {
                    let why = format!(
                        "the transaction committed with a branch in {name} that this call names, and nothing was \
                         released; release only the branches of a receipt that was left out of the commit"
                    );
                    return Err(refusal::new(
                        Code::FailedPrecondition,
                        "COORDINATOR_SAYS_COMMIT",
                        why,
                    ));
                }
                Verdict::InProgress | Verdict::Undecided(_) => {}
            }
        }
        released.push((name, xa_ids));
    }
    for (name, xa_ids) in released.into_iter().filter(|(_, xa_ids)| !xa_ids.is_empty()) {
        driver.databases.agents.release(&name, xa_ids);
    }
    Ok(())
}

fn branches(
    driver: &Driver,
    request: &ListDatabaseBranchesRequest,
) -> Result<ListDatabaseBranchesResponse, Status> {
    let only = convert::optional_name("database", &request.database)?;
    if let Some(name) = &only
        && driver.databases.agents.report(name).is_none()
        && driver.roster().identity(name).is_none()
    {
        return Err(driver.databases.agents.unknown(name));
    }
    // A name has no space, so the first one ends it.
    let after = page::decode(&request.page_token, |token| {
        let (name, xa_id) = token.split_once(' ')?;
        Some((Name::new(name).ok()?, xa_id.to_owned()))
    })?;
    let is_later = |one: &&DatabaseBranch| {
        let after = after.as_ref();
        after.is_none_or(|(name, xa_id)| (&*one.database, &one.xa_id) > (name.as_str(), xa_id))
    };
    let id = &request.transaction_id;
    let reports = driver
        .databases
        .agents
        .reports_from(after.as_ref().map(|(name, _)| name));
    let found = reports
        .filter(|(name, _)| only.as_ref().is_none_or(|only| only == *name))
        .flat_map(|(_, report)| &report.branches)
        .filter(is_later)
        .filter(|one| id.is_empty() || one.transaction_id == *id);
    let token = |one: &DatabaseBranch| format!("{} {}", one.database, one.xa_id);
    let (branches, next_page_token) = page::take(found.cloned(), request.page_size, token);
    Ok(ListDatabaseBranchesResponse {
        branches,
        next_page_token,
    })
}
