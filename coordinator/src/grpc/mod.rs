//! Assembles the gRPC server: its services, health, reflection, memory limits, and the HTTP API in front of them.
//!
//! A handler validates its request, hands it to the loop and waits. The wire types of transactions are used only here
//! and in the queues of `transactions`.

mod cluster_service;
mod convert;
mod databases;
mod feed;
mod log_service;
mod operators;
mod page;
mod partial_messages;
mod sagas;
mod transactions;
mod turns;
mod unread_pages;
mod watch;

use std::sync::{Arc, Weak};
use std::time::Duration;

use covenant_codec::MAX_FRAME_BYTES;
use covenant_net::limits::{MAX_HEALTH_REQUEST_BYTES, MAX_UNFINISHED_HEALTH_BYTES};
use covenant_net::{Gate, Visitor};
use covenant_proto::v1::action_service_server::ActionServiceServer;
use covenant_proto::v1::admission_service_server::AdmissionServiceServer;
use covenant_proto::v1::agent_service_server::AgentServiceServer;
use covenant_proto::v1::cluster_service_server::ClusterServiceServer;
use covenant_proto::v1::database_service_server::DatabaseServiceServer;
use covenant_proto::v1::definition_service_server::DefinitionServiceServer;
use covenant_proto::v1::evidence_service_server::EvidenceServiceServer;
use covenant_proto::v1::failure_service_server::FailureServiceServer;
use covenant_proto::v1::history_service_server::HistoryServiceServer;
use covenant_proto::v1::inventory_service_server::InventoryServiceServer;
use covenant_proto::v1::key_service_server::KeyServiceServer;
use covenant_proto::v1::lock_service_server::LockServiceServer;
use covenant_proto::v1::log_service_server::LogServiceServer;
use covenant_proto::v1::loss_service_server::LossServiceServer;
use covenant_proto::v1::operator_service_server::OperatorServiceServer;
use covenant_proto::v1::participant_service_server::ParticipantServiceServer;
use covenant_proto::v1::resource_service_server::ResourceServiceServer;
use covenant_proto::v1::saga_service_server::SagaServiceServer;
use covenant_proto::v1::site_backup_service_server::SiteBackupServiceServer;
use covenant_proto::v1::snapshot_service_server::SnapshotServiceServer;
use covenant_proto::v1::stamp_service_server::StampServiceServer;
use covenant_proto::v1::standby_service_server::StandbyServiceServer;
use covenant_proto::v1::step_key_service_server::StepKeyServiceServer;
use covenant_proto::v1::transaction_service_server::TransactionServiceServer;
use futures_util::{FutureExt, TryStreamExt};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, oneshot};
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tower::util::{MapRequestLayer, MapResponseLayer};

use crate::driver::{Handle, Phase};
use crate::transactions::send_queue::max_send_queue_bytes;
use crate::{Config, Error};
use databases::admission_service::AdmissionApi;
use databases::database_service::DatabaseApi;
use databases::inventory_service::InventoryApi;
pub(crate) use databases::local_agents::Arrivals;
use databases::{agent_service, local_agents, lock_service, loss_service};
use feed::event_service;
use operators::operator_service;
use partial_messages::{Budget, MAX_UNFINISHED_BYTES, MESSAGE_TIMEOUT};
use sagas::saga_service;
use transactions::participant_service::ParticipantApi;
use transactions::transaction_service::TransactionApi;
use transactions::{execute_many, key_service};
use unread_pages::{MAX_UNREAD_PAGE_BYTES, Unread};

type Rpc<T> = Result<tonic::Response<T>, tonic::Status>;

/// How long a new stream may take to say Hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// The most requests of one connection at a time.
const MAX_CONCURRENT_STREAMS: u32 = 16_384;

/// The maximum size of a caller's request. It fits 128 branches with the longest operation, so that a request beyond
/// `MAX_EXECUTE_BYTES` gets a refusal with that name. A larger request gets only a transport error.
const MAX_REQUEST_BYTES: usize = 128 * (covenant_codec::MAX_OPERATION_BYTES + 1_024);

/// Serves until `stopped` resolves or its sender is dropped.
pub(crate) async fn serve(
    config: Config,
    gate: Gate,
    listener: TcpListener,
    arrivals: Option<Arrivals>,
    handle: Handle,
    backups: crate::backup::Server,
    stopped: oneshot::Receiver<()>,
) -> Result<(), Error> {
    let (reporter, health) = tonic_health::server::health_reporter();
    report_health(reporter, &handle).await;
    let transactions = transactions(&config, handle.clone());
    let cluster = cluster_service::ClusterApi(handle.clone());
    let snapshots = databases::snapshot_service::SnapshotApi::new(handle.clone());
    let unread = Unread::new(MAX_UNREAD_PAGE_BYTES);
    let sagas = saga_service::SagaApi {
        handle: handle.clone(),
    };
    let agents = agent_service::AgentApi::new(handle.clone(), &config);
    // Both servers use these same services, so that sessions get their ids from one counter.
    let for_agents = Routes::new(participants(&config, handle.clone()))
        .add_service(AgentServiceServer::new(agents))
        .add_service(LockServiceServer::new(lock_service::LockApi(handle.clone())))
        .add_service(InventoryServiceServer::new(InventoryApi(handle.clone())))
        .add_service(AdmissionServiceServer::new(AdmissionApi(handle.clone())))
        .add_service(EvidenceServiceServer::new(AdmissionApi(handle.clone())))
        .add_service(LogServiceServer::new(cluster.clone()))
        .add_service(StampServiceServer::new(snapshots.clone()))
        .add_service(HistoryServiceServer::new(sagas.clone()).max_decoding_message_size(MAX_FRAME_BYTES));
    let operators = operator_service::OperatorApi {
        handle: handle.clone(),
        store: config.store(),
    };
    let (sessions, member, mut open) = (&config.sessions, handle.member.clone(), Open::default());
    let connections = gate
        .incoming_with_http(listener)
        .inspect_ok(|connection| open.add(&connection.visitor()));
    let local = Server::builder()
        .layer(cluster_service::OwnerLayer(member.clone()))
        .add_routes(for_agents.clone())
        .serve_with_incoming(local_agents::Incoming::new(arrivals));
    let server = Server::builder()
        .accept_http1(true)
        .layer(covenant_http::Api::of_coordinator())
        .layer(gate.clone())
        .layer(cluster_service::OwnerLayer(member))
        .layer(MapRequestLayer::new(bound_requests()))
        .layer(MapResponseLayer::new(move |response| unread.bound(response)))
        .http2_keepalive_interval(Some(Duration::from_millis(sessions.keep_alive_interval_ms)))
        .http2_keepalive_timeout(Some(Duration::from_millis(sessions.keep_alive_timeout_ms)))
        .max_concurrent_streams(Some(MAX_CONCURRENT_STREAMS))
        .add_routes(for_agents)
        .add_service(health.max_decoding_message_size(MAX_HEALTH_REQUEST_BYTES))
        .add_service(backups)
        .add_service(ClusterServiceServer::new(cluster.clone()))
        .add_service(StandbyServiceServer::new(cluster))
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?)
        .add_service(transactions)
        .add_service(LossServiceServer::new(loss_service::LossApi(handle.clone())))
        .add_service(KeyServiceServer::new(key_service::KeyApi(handle.clone())))
        .add_service(DatabaseServiceServer::new(DatabaseApi(handle.clone())))
        .add_service(FailureServiceServer::new(DatabaseApi(handle.clone())))
        .add_service(ResourceServiceServer::new(DatabaseApi(handle.clone())))
        .add_service(SiteBackupServiceServer::new(DatabaseApi(handle.clone())))
        .add_service(SnapshotServiceServer::new(snapshots))
        .add_service(SagaServiceServer::new(sagas.clone()))
        .add_service(StepKeyServiceServer::new(sagas.clone()))
        .add_service(DefinitionServiceServer::new(sagas.clone()))
        .add_service(ActionServiceServer::new(sagas).max_decoding_message_size(MAX_FRAME_BYTES))
        .add_service(event_service::service(handle))
        .add_service(OperatorServiceServer::new(operators))
        .serve_with_incoming_shutdown(connections, stopped.map(drop));
    tokio::select! {
        ended = server => Ok(ended?),
        ended = local => Ok(ended?),
    }
}

fn transactions(config: &Config, handle: Handle) -> TransactionServiceServer<TransactionApi> {
    TransactionServiceServer::new(TransactionApi {
        handle,
        limits: Arc::new(config.limits()),
        call_streams: Arc::new(Semaphore::new(execute_many::MAX_CALL_STREAMS)),
    })
    .max_decoding_message_size(MAX_REQUEST_BYTES)
}

fn participants(config: &Config, handle: Handle) -> ParticipantServiceServer<ParticipantApi> {
    ParticipantServiceServer::new(ParticipantApi {
        handle,
        max_send_queue_bytes: max_send_queue_bytes(&config.limits()),
        next_session: 1.into(),
    })
    .max_decoding_message_size(MAX_FRAME_BYTES)
    .max_encoding_message_size(2 * MAX_FRAME_BYTES)
}

fn reflection() -> tonic_reflection::server::Builder<'static> {
    tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(covenant_proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        // Tools such as grpcurl need ErrorInfo to show the details of an error.
        .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
}

/// Cuts a server's connections when it is dropped. tonic leaves those with an open stream, whose clients would wait for ever.
#[derive(Default)]
struct Open(Vec<Weak<Visitor>>);

impl Open {
    fn add(&mut self, visitor: &Arc<Visitor>) {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|visitor| visitor.strong_count() > 0);
            self.0.reserve(self.0.len());
        }
        self.0.push(Arc::downgrade(visitor));
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|visitor| visitor.cut());
    }
}

/// Anybody may call the health service, so it has a budget of its own.
fn bound_requests() -> impl Fn(http::Request<Body>) -> http::Request<Body> + Clone {
    let known = Budget::new(MAX_UNFINISHED_BYTES, MESSAGE_TIMEOUT);
    let health = Budget::new(MAX_UNFINISHED_HEALTH_BYTES, MESSAGE_TIMEOUT);
    move |request| {
        let is_health = request.uri().path().starts_with(covenant_net::roles::HEALTH);
        let budget = if is_health { &health } else { &known };
        request.map(|body| turns::in_turns(budget.bound(body)))
    }
}

async fn report_health(reporter: HealthReporter, handle: &Handle) {
    let mut phase = handle.phase.clone();
    // Set the status before the first connection is accepted, because the reporter starts as SERVING.
    let first = *phase.borrow_and_update();
    set_health(&reporter, first).await;
    tokio::spawn(async move {
        while phase.changed().await.is_ok() {
            let present = *phase.borrow_and_update();
            set_health(&reporter, present).await;
        }
    });
}

async fn set_health(reporter: &HealthReporter, phase: Phase) {
    let owns = if phase == Phase::Standby {
        ServingStatus::NotServing
    } else {
        ServingStatus::Serving
    };
    reporter.set_service_status("owner", owns).await;
    let status = match phase {
        Phase::Serving => ServingStatus::Serving,
        _ => ServingStatus::NotServing,
    };
    for service in [
        "",
        "covenant.v1.TransactionService",
        "covenant.v1.ParticipantService",
        "covenant.v1.OperatorService",
        "covenant.v1.EventService",
        "covenant.v1.SagaService",
        "covenant.v1.DefinitionService",
        "covenant.v1.StepKeyService",
        "covenant.v1.ActionService",
        "covenant.v1.HistoryService",
        "covenant.v1.DatabaseService",
        "covenant.v1.FailureService",
        "covenant.v1.ResourceService",
        "covenant.v1.SnapshotService",
        "covenant.v1.StampService",
        "covenant.v1.AgentService",
        "covenant.v1.LockService",
        "covenant.v1.LossService",
        "covenant.v1.KeyService",
        "covenant.v1.InventoryService",
    ] {
        reporter.set_service_status(service, status).await;
    }
}
