//! AdmissionService and EvidenceService: tell an agent who holds its name and which proofs may go, and take what its
//! database remembers of other logs (A10, A23).

use covenant_agent::BranchId;
use covenant_agent::progress::MAX_RELEASED;
use covenant_agent::xa::{Tag, XaId};
use covenant_codec::ids;
use covenant_losses::{
    Evidence, Kind, LogsReport, LossRecord, MAX_DATABASES, MAX_OTHER_BRANCHES, MAX_OTHER_LOGS, Remains,
    partners,
};
use covenant_net::Peer;
use covenant_proto::v1::admission_service_server::AdmissionService;
use covenant_proto::v1::evidence_service_server::EvidenceService;
use covenant_proto::v1::*;
use covenant_rules as rules;
use tonic::{Request, Response, Status};

use super::agent_service::agent;
use crate::databases::millis;
use crate::driver::{Driver, Handle};
use crate::grpc::Rpc;
use crate::refusal::invalid;

pub(crate) struct AdmissionApi(pub(crate) Handle);

#[tonic::async_trait]
impl AdmissionService for AdmissionApi {
    async fn get_holder(&self, request: Request<GetHolderRequest>) -> Rpc<GetHolderResponse> {
        let name = agent(&Peer::of(&request), &request.get_ref().database)?;
        let describe = move |driver: &mut Driver| {
            Ok(GetHolderResponse {
                identity: driver.roster().identity(&name).map(ids::lineage),
                incarnation: driver
                    .machine
                    .highest_start(&name)
                    .map_or(0, |start| start.counter),
            })
        };
        self.0.call(describe).await.map(Response::new)
    }

    async fn report_other_logs(&self, _: Request<ReportOtherLogsRequest>) -> Rpc<ReportOtherLogsResponse> {
        // Such an agent would take UNIMPLEMENTED as leave to go on without the comparison.
        let why = format!("this agent {}", covenant_proto::TOO_OLD);
        Err(crate::refusal::new(
            tonic::Code::FailedPrecondition,
            "PEER_TOO_OLD",
            why,
        ))
    }
}

#[tonic::async_trait]
impl EvidenceService for AdmissionApi {
    async fn compare_logs(&self, request: Request<CompareLogsRequest>) -> Rpc<CompareLogsResponse> {
        let (peer, request) = (Peer::of(&request), request.into_inner());
        let (report, given) = (request.report.unwrap_or_default(), request.evidence);
        if given.len() != report.logs.len() || given.iter().any(|one| one.partners.len() > MAX_DATABASES) {
            let why = format!("give one for each log, with at most {MAX_DATABASES} partners");
            return Err(invalid("evidence", why));
        }
        let log = ids::from_lineage(request.log.unwrap_or_default());
        if request.superseded {
            let name = agent(&peer, &report.database)?;
            self.0
                .call(move |driver| note_superseded(driver, &name, log))
                .await?;
        }
        self.compare(peer, report, log, given).await.map(Response::new)
    }

    async fn release_proofs(&self, request: Request<ReleaseProofsRequest>) -> Rpc<ReleaseProofsResponse> {
        let name = agent(&Peer::of(&request), &request.get_ref().database)?;
        let request = request.into_inner();
        let branches = own_branches(&name, &request.xa_ids)?;
        let judge = move |driver: &mut Driver| {
            let mut proofs = Vec::new();
            let mark = request.low_water.map(ids::from_floor).unwrap_or_default();
            for branch in branches {
                let view = driver.retained(&branch.transaction_id)?;
                proofs.push((branch, view));
            }
            Ok(driver.step_losses(|losses, driver| losses.release(driver.facts(), &name, mark, &proofs)))
        };
        Ok(Response::new(partners::write_release(&self.0.call(judge).await?)))
    }

    async fn report_untriggered(
        &self,
        request: Request<ReportUntriggeredRequest>,
    ) -> Rpc<ReportUntriggeredResponse> {
        let name = agent(&Peer::of(&request), &request.get_ref().database)?;
        let branches = own_branches(&name, &request.get_ref().xa_ids)?;
        let list = move |driver: &mut Driver| {
            for branch in branches {
                let view = driver.retained(&branch.transaction_id)?;
                if let Some(record) =
                    view.and_then(|view| driver.feed.losses.untriggered(&view, &name, &branch))
                {
                    write(driver, record);
                }
            }
            Ok(driver.losses_durable())
        };
        self.0.call(list).await?.await;
        Ok(Response::new(ReportUntriggeredResponse {}))
    }
}

fn own_branches(name: &rules::Name, xa_ids: &[String]) -> Result<Vec<BranchId>, Status> {
    let tag = Tag::of(name.as_str());
    let read = |text: &String| Some(XaId::parse(text).filter(|id| id.tag == tag)?.branch);
    let branches: Option<Vec<_>> = xa_ids.iter().map(read).collect();
    let wrong = || {
        invalid(
            "xa_ids",
            format!("give at most {MAX_RELEASED} XA ids of branches of {name}"),
        )
    };
    branches.filter(|all| all.len() <= MAX_RELEASED).ok_or_else(wrong)
}

impl AdmissionApi {
    /// Answers once all that follows from the report is durable.
    async fn compare(
        &self,
        peer: Peer,
        report: ReportOtherLogsRequest,
        joining: rules::Lineage,
        given: Vec<LogEvidence>,
    ) -> Result<CompareLogsResponse, Status> {
        let (name, logs) = (agent(&peer, &report.database)?, report.logs);
        let branches: usize = logs.iter().map(|one| one.proven.len() + one.prepared.len()).sum();
        if logs.len() > MAX_OTHER_LOGS || branches > MAX_OTHER_BRANCHES {
            let why = format!("give at most {MAX_OTHER_LOGS} logs and {MAX_OTHER_BRANCHES} XA ids");
            return Err(invalid("logs", why));
        }
        let logs: Vec<_> = logs.into_iter().map(remains).collect::<Result<_, _>>()?;
        let pairs = logs.iter().zip(given);
        let evidence = pairs.map(|((log, _), one)| (*log, evidence(one))).collect();
        let report = LogsReport {
            logs,
            evidence,
            joining,
            is_first: report.first,
        };
        let take = move |driver: &mut Driver| {
            driver
                .databases
                .losses
                .lost_tail
                .note_agent(&driver.machine, &name);
            driver.cold_start.expect_proofs(&driver.machine, &name);
            let records =
                driver.step_losses(|losses, driver| losses.compare_logs(driver.facts(), &name, report));
            let records = records.ok_or_else(replaced)?;
            records.into_iter().for_each(|record| write(driver, record));
            let closed = driver.databases.losses.closed_logs(driver.facts());
            let answer = CompareLogsResponse {
                closed: closed.into_iter().map(ids::lineage).collect(),
                start: Some(ids::incarnation(driver.machine.incarnation())),
            };
            Ok((answer, driver.losses_durable()))
        };
        let (answer, durable) = self.0.call(take).await?;
        durable.await;
        Ok(answer)
    }
}

/// The database has a commit that this log lacks, so the agent's Hello makes it SUSPECT (A29).
fn note_superseded(driver: &mut Driver, name: &rules::Name, log: rules::Lineage) -> Result<(), Status> {
    if log != driver.machine.lineage() {
        return Err(replaced());
    }
    if driver.databases.losses.lost_tail.note_unexplained_proof(name) {
        tracing::error!(
            code = "SUSPECT",
            database = %name,
            "a log that was restored from this one has committed in the database since; start the coordinator on that log"
        );
    }
    Ok(())
}

fn replaced() -> Status {
    Status::unavailable("the log was replaced since the agent asked for it")
}

fn remains(one: OtherLog) -> Result<(rules::Lineage, Remains), Status> {
    let log = one.log.ok_or_else(|| invalid("log", "it is required"))?;
    let branches = |ids: &[String]| {
        let read = |text: &String| XaId::parse(text).map(|id| id.branch);
        let all = ids.iter().map(read).collect::<Option<_>>();
        all.ok_or_else(|| invalid("logs", "an entry is not an XA id of Covenant"))
    };
    let remains = Remains {
        low_water: one.low_water.map(ids::from_floor).unwrap_or_default(),
        stored: millis(one.stored),
        has_commits: one.has_commits,
        proven: branches(&one.proven)?,
        prepared: branches(&one.prepared)?,
    };
    Ok((ids::from_lineage(log), remains))
}

fn evidence(one: LogEvidence) -> Evidence {
    Evidence {
        since: one.partners_since.map(ids::from_floor),
        partners: partners::read(&one.partners),
        is_closed: one.closed,
        is_shared: one.shared,
    }
}

fn write(driver: &mut Driver, record: LossRecord) {
    let is_open = !record.settled && !record.withdrawn;
    if let Some(loss) = record.loss.as_ref().filter(|_| is_open) {
        match Kind::of(loss) {
            Kind::Replaced(_) => tracing::error!(code = "LOG_REPLACED", "{}", loss.detail),
            Kind::Behind(_) | Kind::Untriggered => {
                tracing::error!(code = "COMMITS_LOST", database = loss.database, "{}", loss.detail)
            }
            // The line about the time range stands for the commits that are listed beside it.
            _ => {}
        }
    }
    driver.appender().change_loss(record, None);
}
