//! AdmissionService: tells an agent who holds its name, and takes what its database remembers of other logs (A23).

use covenant_agent::xa::XaId;
use covenant_codec::ids;
use covenant_losses::{MAX_OTHER_BRANCHES, MAX_OTHER_LOGS, OwnLog, Remains, log_began};
use covenant_net::Peer;
use covenant_proto::v1::admission_service_server::AdmissionService;
use covenant_proto::v1::*;
use covenant_rules as rules;
use tonic::{Request, Response, Status};

use super::agent_service::agent;
use crate::clock::unix_millis;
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
                identity: driver.identity(&name).map(ids::lineage),
                incarnation: driver
                    .machine
                    .highest_start(&name)
                    .map_or(0, |start| start.counter),
            })
        };
        self.0.call(describe).await.map(Response::new)
    }

    async fn report_other_logs(
        &self,
        request: Request<ReportOtherLogsRequest>,
    ) -> Rpc<ReportOtherLogsResponse> {
        let name = agent(&Peer::of(&request), &request.get_ref().database)?;
        let ReportOtherLogsRequest { logs, first, .. } = request.into_inner();
        let branches: usize = logs.iter().map(|one| one.proven.len() + one.prepared.len()).sum();
        if logs.len() > MAX_OTHER_LOGS || branches > MAX_OTHER_BRANCHES {
            let why = format!("give at most {MAX_OTHER_LOGS} logs and {MAX_OTHER_BRANCHES} XA ids");
            return Err(invalid("logs", why));
        }
        let reported = logs.into_iter().map(remains).collect::<Result<_, _>>()?;
        let write = move |driver: &mut Driver| {
            driver.databases.other_logs.note(&name, reported, first);
            compare(driver);
            Ok(driver.storage.journal.wait_durable(driver.feed.changed_at))
        };
        self.0.call(write).await?.await;
        Ok(Response::new(ReportOtherLogsResponse {}))
    }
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

fn compare(driver: &mut Driver) {
    let (machine, archive) = (&driver.machine, &driver.transactions.archive);
    let own = OwnLog {
        began: log_began(machine, unix_millis()),
        former: &machine.durable_state().former,
        has_attempt: &|log, mark| {
            let mut open = machine.durable_state().open.range(std::ops::Bound::Unbounded);
            archive.attempts(log, mark, None).next().is_some()
                || open.any(|(xid, _)| xid.lineage == log && !xid.is_below(mark))
        },
        // An outcome that cannot be read leaves the doubt.
        has_transaction: &|id| {
            machine.find_view(id).is_some() || archive.by_id(id).is_ok_and(|found| found.outcome.is_some())
        },
    };
    for record in driver.databases.other_logs.plan(&driver.feed.losses, &own) {
        // A span stands for the transactions that are listed beside it.
        let is_news = |loss: &&Loss| !record.settled && !record.withdrawn && loss.id.contains('-');
        match record.loss.as_ref().filter(is_news) {
            Some(loss) if loss.database.is_empty() => {
                tracing::error!(code = "LOG_REPLACED", "{}", loss.detail)
            }
            Some(loss) => tracing::error!(code = "COMMITS_LOST", database = loss.database, "{}", loss.detail),
            None => {}
        }
        driver.change_loss(record, None);
    }
}
