//! Accepts the participant's gRPC sessions and queues them for the runner.

use covenant_codec::MAX_FRAME_BYTES;
use covenant_fault::metered;
use covenant_proto::v1::participant_service_server::{ParticipantService, ParticipantServiceServer};
use covenant_proto::v1::{JoinRequest, JoinResponse};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

/// The capacity of the queue of sessions, and of each session's queue of outgoing frames.
const MAX_QUEUED: usize = 64;

pub(crate) struct Session {
    pub(crate) frames: Streaming<JoinRequest>,
    pub(crate) out: mpsc::Sender<Result<JoinResponse, Status>>,
}

struct Service(mpsc::Sender<Session>);

#[tonic::async_trait]
impl ParticipantService for Service {
    type JoinStream = ReceiverStream<Result<JoinResponse, Status>>;

    async fn join(
        &self,
        request: Request<Streaming<JoinRequest>>,
    ) -> Result<Response<Self::JoinStream>, Status> {
        let (out, outgoing) = mpsc::channel(MAX_QUEUED);
        let frames = request.into_inner();
        let full = |_| Status::unavailable(format!("{MAX_QUEUED} sessions are already waiting; try again"));
        self.0.try_send(Session { frames, out }).map_err(full)?;
        Ok(Response::new(outgoing.into()))
    }
}

/// Serves until the receiver is dropped.
pub(crate) fn accept(listener: TcpListener) -> mpsc::Receiver<Session> {
    let (sender, sessions) = mpsc::channel(MAX_QUEUED);
    let service = ParticipantServiceServer::new(Service(sender.clone()))
        .max_decoding_message_size(MAX_FRAME_BYTES)
        .max_encoding_message_size(2 * MAX_FRAME_BYTES);
    let dropped = async move { sender.closed().await };
    let server = Server::builder().add_service(service);
    tokio::spawn(server.serve_with_incoming_shutdown(metered::incoming(listener), dropped));
    sessions
}
