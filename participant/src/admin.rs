//! Serves `covenant.v1.ParticipantAdminService`, with which an operator lists branches in doubt and decides them.
//!
//! It works while the coordinator is down. Add it to your own gRPC server:
//! `Server::builder().add_service(ParticipantAdminServiceServer::new(AdminService::new(name, handle)))`.
//! Off loopback, put a [`Gate`](crate::Gate) in front of it; otherwise anybody can decide a branch.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::SystemTime;

use covenant_codec::{MAX_OPERATOR_WHO_BYTES, MAX_OPERATOR_WHY_BYTES, ids, words};
use covenant_net::Peer;
use covenant_proto::v1::participant_admin_service_server::ParticipantAdminService;
use covenant_proto::v1::{
    self, ForgetBranchRequest, ForgetBranchResponse, ListBranchesRequest, ListBranchesResponse, LocalBranch,
    ResolveBranchRequest, ResolveBranchResponse,
};
use covenant_rules::{BranchState, Decision, Name, Operator, Xid};
use tonic::{Code, Request, Response, Status};
use tonic_types::{ErrorDetails, StatusExt};

use crate::handle::{AgedBranch, Handle, JoinState};
use crate::{Error, Refusal};

const MAX_PAGE_SIZE: usize = 1_000;

const DEFAULT_PAGE_SIZE: usize = 100;

/// The admin service of one participant.
#[derive(Clone, Debug)]
pub struct AdminService {
    name: Name,
    handle: Handle,
}

impl AdminService {
    /// Creates the service for the participant that runs behind `handle` and joins as `name`.
    #[must_use]
    pub fn new(name: Name, handle: Handle) -> Self {
        Self { name, handle }
    }

    /// Finds the branch if it is waiting for a decision or for FORGET.
    async fn branch(&self, xid: Xid) -> Result<Option<AgedBranch>, Status> {
        let page = self.handle.branches(Some(xid), 1).await.map_err(status)?;
        Ok(page.branches.into_iter().find(|found| found.branch.xid == xid))
    }

    /// Validates the xid, and checks that the branch still has the etag that the operator saw.
    async fn as_seen(&self, xid: Option<v1::Xid>, seen: &str, validate_only: bool) -> Result<Xid, Status> {
        let xid = xid.map(ids::from_xid);
        let xid = xid.ok_or_else(|| invalid("xid", "it is required; give the xid of the attempt"))?;
        if seen.is_empty() && !validate_only {
            return Err(invalid(
                "etag",
                "it is required; give the etag that was listed with the branch",
            ));
        }
        let found = self.branch(xid).await?;
        let present = found.map(|found| etag(&found)).unwrap_or_default();
        let is_as_seen = seen == present || (validate_only && seen.is_empty());
        // An unknown branch passes here, because the state machine refuses it with a better message.
        if !is_as_seen && !present.is_empty() {
            let why = "the branch's state changed since you read it (etag mismatch), so nothing was done; read it again";
            return Err(refusal(Code::FailedPrecondition, "OTHER_STATE", why));
        }
        Ok(xid)
    }
}

#[tonic::async_trait]
impl ParticipantAdminService for AdminService {
    async fn list_branches(
        &self,
        request: Request<ListBranchesRequest>,
    ) -> Result<Response<ListBranchesResponse>, Status> {
        let request = request.into_inner();
        let limit = match usize::try_from(request.page_size).unwrap_or(usize::MAX) {
            0 => DEFAULT_PAGE_SIZE,
            asked => asked.min(MAX_PAGE_SIZE),
        };
        let from = match &*request.page_token {
            "" => None,
            token => Some(unhex(token).ok_or_else(|| {
                invalid(
                    "page_token",
                    "it was not issued by this server; leave it empty for the first page",
                )
            })?),
        };
        let page = self.handle.branches(from, limit).await.map_err(status)?;
        let (joined, away) = match &*self.handle.joined().borrow() {
            JoinState::Joined { .. } => (true, String::new()),
            JoinState::Away { reason } => (false, reason.as_deref().unwrap_or_default().to_owned()),
            JoinState::Ended { reason } => (false, reason.to_string()),
        };
        Ok(Response::new(ListBranchesResponse {
            participant: self.name.as_str().to_owned(),
            joined,
            away,
            branches: page.branches.iter().map(local_branch).collect(),
            next_page_token: page.next.map(hex).unwrap_or_default(),
        }))
    }

    async fn resolve_branch(
        &self,
        request: Request<ResolveBranchRequest>,
    ) -> Result<Response<ResolveBranchResponse>, Status> {
        let (peer, request) = (Peer::of(&request), request.into_inner());
        let by = operator(&peer, &request.actor, &request.reason)?;
        let decision = words::from_decision("decision", request.decision);
        let decision = decision.map_err(|why| invalid("decision", &why.to_string()))?;
        let xid = self
            .as_seen(request.xid, &request.etag, request.validate_only)
            .await?;
        let result = if request.validate_only {
            self.handle.may_resolve(xid, decision).await
        } else {
            self.handle.resolve(xid, decision, by).await
        };
        result.map_err(status)?;
        Ok(Response::new(ResolveBranchResponse {
            what: consequence(decision).to_owned(),
        }))
    }

    async fn forget_branch(
        &self,
        request: Request<ForgetBranchRequest>,
    ) -> Result<Response<ForgetBranchResponse>, Status> {
        let (peer, request) = (Peer::of(&request), request.into_inner());
        let by = operator(&peer, &request.actor, &request.reason)?;
        let xid = self
            .as_seen(request.xid, &request.etag, request.validate_only)
            .await?;
        let by = (!request.validate_only).then_some(by);
        let result = self.handle.forget(xid, by).await;
        result.map_err(status)?;
        Ok(Response::new(ForgetBranchResponse {
            what: "the participant stops reporting that the branch was decided manually; its effect does not change"
                .to_owned(),
        }))
    }
}

fn consequence(decision: Decision) -> &'static str {
    match decision {
        Decision::Commit => {
            "the branch commits and frees its holds; if the decision was ABORT, that is a heuristic mismatch"
        }
        Decision::Abort => {
            "the branch aborts and frees its holds; if the decision was COMMIT, that is a heuristic mismatch"
        }
    }
}

fn local_branch(found: &AgedBranch) -> LocalBranch {
    let state = match found.branch.state {
        BranchState::HeuristicCommit => v1::BranchState::HeuristicCommit,
        BranchState::HeuristicAbort => v1::BranchState::HeuristicAbort,
        BranchState::Resolving => v1::BranchState::Resolving,
        _ => v1::BranchState::Prepared,
    };
    LocalBranch {
        xid: Some(ids::xid(found.branch.xid)),
        transaction_id: found.branch.transaction_id.as_str().to_owned(),
        state: state.into(),
        since: SystemTime::now().checked_sub(found.age).map(Into::into),
        attempts: found.branch.attempts,
        etag: etag(found),
    }
}

/// The state serves as the etag: nothing else that matters to an operator can change.
fn etag(found: &AgedBranch) -> String {
    format!("{:?}", found.branch.state)
}

fn operator(peer: &Peer, typed: &str, reason: &str) -> Result<Operator, Status> {
    let actor = covenant_codec::actor(peer.operator(), typed).map_err(|why| invalid("actor", why))?;
    Ok(Operator {
        who: text("actor", &actor, MAX_OPERATOR_WHO_BYTES)?,
        why: text("reason", reason, MAX_OPERATOR_WHY_BYTES)?,
    })
}

fn text(field: &str, text: &str, max: usize) -> Result<Arc<str>, Status> {
    if text.trim().is_empty() || text.len() > max {
        let why = format!(
            "it has {} bytes; give 1 to {max} bytes that are not all blank",
            text.len()
        );
        return Err(invalid(field, &why));
    }
    Ok(Arc::from(text))
}

fn invalid(field: &str, why: &str) -> Status {
    let why = format!("{field}: {why}");
    refusal(Code::InvalidArgument, "INVALID_ARGUMENT", &why)
}

/// Every refusal has an ErrorInfo with a stable reason.
fn refusal(code: Code, reason: &str, message: &str) -> Status {
    let details = ErrorDetails::with_error_info(reason, "covenant", HashMap::new());
    Status::with_error_details(code, message, details)
}

fn status(error: Error) -> Status {
    let Error::Refused(refused) = &error else {
        // No ErrorInfo, because the admin command may have been carried out.
        return Status::unavailable(error.to_string());
    };
    match (refused.denial(), refused) {
        (Some(denial), _) => refusal(Code::FailedPrecondition, denial.code, &error.to_string()),
        (None, Refusal::TooManyQuestions) => {
            refusal(Code::ResourceExhausted, "BOUND_REACHED", &error.to_string())
        }
        (None, _) => refusal(Code::FailedPrecondition, "NOT_RESOLVED", &error.to_string()),
    }
}

fn hex(xid: Xid) -> String {
    xid.to_bytes().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(token: &str) -> Option<Xid> {
    let mut bytes = [0; 40];
    if token.len() != 2 * bytes.len() || !token.is_ascii() {
        return None;
    }
    for (at, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&token[2 * at..2 * at + 2], 16).ok()?;
    }
    Some(Xid::from_bytes(&bytes))
}
