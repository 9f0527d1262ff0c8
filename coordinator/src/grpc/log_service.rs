//! LogService: goes on with a log in PostgreSQL whose end is in doubt (H12 to H14).

use covenant_agent::MAX_EXPLAINED;
use covenant_agent::xa::{Tag, XaId};
use covenant_cluster::Acceptance;
use covenant_codec::Audited;
use covenant_net::Peer;
use covenant_proto::v1::log_service_server::LogService;
use covenant_proto::v1::*;
use covenant_rules::Operator;
use tonic::{Code, Request, Response, Status};

use super::Rpc;
use super::cluster_service::{ClusterApi, not_owner};
use super::databases::agent_service::agent;
use super::operators::admin;
use crate::driver::Driver;
use crate::refusal::{self, invalid};

fn entry(by: &Operator, doubt: LogDoubt, log: &str) -> Vec<u8> {
    Audited {
        at: crate::clock::unix_millis(),
        by,
        order: "AcceptLog",
        transaction_id: None,
        xid: None,
        participants: &[],
        before: doubt.as_str_name().trim_start_matches("LOG_DOUBT_"),
        after: log,
    }
    .encode()
}

fn doubt(accepted: Acceptance) -> LogDoubt {
    match accepted {
        Acceptance::Moved => LogDoubt::Moved,
        Acceptance::WentBack => LogDoubt::WentBack,
    }
}

#[tonic::async_trait]
impl LogService for ClusterApi {
    async fn accept_log(&self, request: Request<AcceptLogRequest>) -> Rpc<AcceptLogResponse> {
        let actor = admin::actor(&request, &request.get_ref().actor)?;
        let cluster = self.member().map(|member| member.cluster()).unwrap_or_default();
        let request = request.into_inner();
        let (by, is_real) = (admin::operator(&actor, &request.reason)?, !request.validate_only);
        if request.term != cluster.term {
            return Err(admin::etag_mismatch());
        }
        let found = if request.without_proofs {
            if let Some(member) = self.member().ok().filter(|member| member.tenure().is_none()) {
                return Err(not_owner(&member));
            }
            let entry = entry(&by, LogDoubt::Unchecked, &cluster.log);
            let audit = move |driver: &mut Driver| {
                let waits = driver.cold_start.why_fences_wait(&driver.machine).is_some()
                    && !driver.machine.is_suspect();
                Ok((waits, (waits && is_real).then(|| driver.appender().audit(entry))))
            };
            let (waits, durable) = self.0.call(audit).await?;
            if let Some(durable) = durable {
                durable.await;
                self.0
                    .call(|driver| Ok(driver.cold_start.end.clone()))
                    .await?
                    .mark_checked();
            }
            waits.then_some(LogDoubt::Unchecked)
        } else {
            let audit = |accepted| is_real.then(|| entry(&by, doubt(accepted), &cluster.log));
            let refused = |why: String| refusal::new(Code::FailedPrecondition, "NOT_ACCEPTED", why);
            self.member()?.accept(audit).map_err(refused)?.map(doubt)
        };
        let doubt = found.unwrap_or(LogDoubt::None).into();
        Ok(Response::new(AcceptLogResponse { doubt }))
    }

    async fn explain_proofs(&self, request: Request<ExplainProofsRequest>) -> Rpc<ExplainProofsResponse> {
        let name = agent(&Peer::of(&request), &request.get_ref().database)?;
        let (request, tag) = (request.into_inner(), Tag::of(name.as_str()));
        let read = |text: &String| Some(XaId::parse(text).filter(|id| id.tag == tag)?.branch);
        let proofs: Option<Vec<_>> = request.xa_ids.iter().map(read).collect();
        let wrong = || -> Status {
            invalid(
                "xa_ids",
                format!("give at most {MAX_EXPLAINED} XA ids of branches of {name}"),
            )
        };
        let proofs = proofs
            .filter(|all| all.len() <= MAX_EXPLAINED)
            .ok_or_else(wrong)?;
        let explain = move |driver: &mut Driver| driver.explain_proofs(&name, &proofs, request.last);
        self.0.call(explain).await?;
        Ok(Response::new(ExplainProofsResponse {}))
    }
}
