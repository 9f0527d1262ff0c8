//! ClusterService, StandbyService, and the layer that lets only the owner of the log answer (section 14).
//!
//! The layer refuses a call with NOT_OWNER before any handler sees it. Health, reflection and the calls between members
//! are exempt.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use covenant_cluster::Member;
use covenant_codec::Audited;
use covenant_proto::v1::cluster_service_server::ClusterService;
use covenant_proto::v1::standby_service_server::StandbyService;
use covenant_proto::v1::*;
use futures_util::future::{BoxFuture, Either};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use super::Rpc;
use super::operators::admin;
use crate::driver::{Driver, Handle};
use crate::refusal;

/// How long the receiver of a replica's copy may stall.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The calls that a standby answers too.
const FOR_ALL: [&str; 4] = [
    "/AcceptLog",
    "/GetCluster",
    "/ListLackedDatabases",
    "/CopyReplica",
];

#[derive(Clone)]
pub(super) struct ClusterApi(pub(super) Handle);

impl ClusterApi {
    pub(super) fn member(&self) -> Result<Arc<Member>, Status> {
        let why = "this coordinator keeps its log in a directory; a cluster needs `covenant serve --log URL`";
        self.0
            .member
            .clone()
            .ok_or_else(|| refusal::new(Code::FailedPrecondition, "NO_CLUSTER", why))
    }

    async fn begin_hand_over(
        &self,
        request: Request<HandOverRequest>,
        is_forced: bool,
    ) -> Result<ClusterMember, Status> {
        let (member, actor) = (self.member()?, admin::actor(&request, &request.get_ref().actor)?);
        let (request, cluster) = (request.into_inner(), member.cluster());
        let by = admin::operator(&actor, &request.reason)?;
        if request.term != cluster.term {
            return Err(admin::etag_mismatch());
        }
        let is_meant = |one: &ClusterMember| ["", &one.name, &one.address].contains(&&*request.to);
        let Some(successor) = member.standbys().into_iter().find(is_meant) else {
            let why = "no such standby can take over now; see `covenant cluster list`";
            return Err(refusal::new(Code::FailedPrecondition, "NO_STANDBY", why));
        };
        let is_needed = |one: &LackedDatabase| one.address == successor.address && one.owner_reaches;
        if !is_forced && let Some(lacked) = member.lacked_databases().into_iter().find(is_needed) {
            let why = format!(
                "the standby {} lacks the database {}: {}. Correct that, or run `covenant cluster hand-over --force`",
                lacked.standby, lacked.database, lacked.problem
            );
            return Err(refusal::new(
                Code::FailedPrecondition,
                "STANDBY_LACKS_DATABASE",
                why,
            ));
        }
        let entry = Audited {
            at: crate::clock::unix_millis(),
            by: &by,
            order: "HandOver",
            transaction_id: None,
            xid: None,
            participants: &[],
            before: &cluster.answered_by,
            after: &successor.address,
        };
        let (address, entry) = (successor.address.clone(), entry.encode());
        if !request.validate_only {
            self.0
                .call(|driver: &mut Driver| driver.hand_over(address, entry))
                .await?;
        }
        Ok(successor)
    }
}

#[tonic::async_trait]
impl StandbyService for ClusterApi {
    async fn list_lacked_databases(
        &self,
        _: Request<ListLackedDatabasesRequest>,
    ) -> Rpc<ListLackedDatabasesResponse> {
        let databases = self.member()?.lacked_databases();
        Ok(Response::new(ListLackedDatabasesResponse { databases }))
    }

    async fn force_hand_over(&self, request: Request<ForceHandOverRequest>) -> Rpc<ForceHandOverResponse> {
        let request = request.map(|forced| forced.hand_over.unwrap_or_default());
        let successor = Some(self.begin_hand_over(request, true).await?);
        Ok(Response::new(ForceHandOverResponse { successor }))
    }
}

#[tonic::async_trait]
impl ClusterService for ClusterApi {
    type CopyReplicaStream = ReceiverStream<Result<CopyReplicaResponse, Status>>;

    async fn get_cluster(&self, _: Request<GetClusterRequest>) -> Rpc<GetClusterResponse> {
        Ok(Response::new(GetClusterResponse {
            cluster: Some(self.member()?.cluster()),
        }))
    }

    async fn hand_over(&self, request: Request<HandOverRequest>) -> Rpc<HandOverResponse> {
        let successor = Some(self.begin_hand_over(request, false).await?);
        Ok(Response::new(HandOverResponse { successor }))
    }

    async fn copy_replica(&self, _: Request<CopyReplicaRequest>) -> Rpc<Self::CopyReplicaStream> {
        let (member, runtime) = (self.member()?, tokio::runtime::Handle::current());
        let (pieces, stream) = mpsc::channel(2);
        tokio::task::spawn_blocking(move || {
            let send = |piece| runtime.block_on(pieces.send_timeout(piece, READ_TIMEOUT)).is_ok();
            if let Err(error) = member.replica.send_copy(|piece| send(Ok(piece))) {
                send(Err(Status::unavailable(error.to_string())));
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

/// A layer that lets calls through only while this coordinator owns the log. Without a cluster it lets all through.
#[derive(Clone)]
pub(super) struct OwnerLayer(pub(super) Option<Arc<Member>>);

impl<S> tower::Layer<S> for OwnerLayer {
    type Service = OwnerOnly<S>;

    fn layer(&self, services: S) -> OwnerOnly<S> {
        let member = self.0.clone();
        OwnerOnly { services, member }
    }
}

/// The services behind an [`OwnerLayer`].
#[derive(Clone)]
pub(super) struct OwnerOnly<S> {
    services: S,
    member: Option<Arc<Member>>,
}

impl<S, Q, A> tower::Service<http::Request<Q>> for OwnerOnly<S>
where
    S: tower::Service<http::Request<Q>, Response = http::Response<A>, Future: Send> + Clone + Send + 'static,
    Q: Send + 'static,
    A: Default,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.services.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Q>) -> Self::Future {
        let path = request.uri().path();
        let is_for_all = path.starts_with("/grpc.") || FOR_ALL.iter().any(|name| path.ends_with(name));
        let Some(member) = self.member.clone().filter(|_| !is_for_all) else {
            return Either::Left(self.services.call(request));
        };
        // Each outcome of Execute is a durable record, so it needs no ownership check in the store (H6).
        let (is_execute, services) = (path.ends_with("/Execute"), self.services.clone());
        Either::Right(Box::pin(async move {
            if let Some(leadership) = member.tenure()
                && (is_execute || leadership.confirm().await)
            {
                return tower::ServiceExt::oneshot(services, request).await;
            }
            Ok(not_owner(&member).into_http())
        }))
    }
}

pub(super) fn not_owner(member: &Member) -> Status {
    let owner = member.other_owner();
    let why = match (&owner, member.problem()) {
        (Some(owner), _) => format!("this coordinator is a standby; the owner is {owner}"),
        (None, Some((_, problem))) => format!("this coordinator is a standby and knows no owner: {problem}"),
        (None, None) => {
            "this coordinator is a standby, and no coordinator owns the log at the moment; try again"
                .to_owned()
        }
    };
    let accept_at = member.accept_at().filter(|_| owner.is_none());
    let owner = owner.unwrap_or_default();
    let mut values = vec![("owner", &owner as _)];
    values.extend(accept_at.as_ref().map(|at| ("accept_at", at as _)));
    refusal::with_values(Code::Unavailable, "NOT_OWNER", why, &values)
}
