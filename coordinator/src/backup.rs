//! `covenant.v1.BackupService`: streams a backup of a running journal, for the coordinator and the ledger alike.
//!
//! The journal defines the file's content and makes it consistent (`Journal::backup`).

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use covenant_journal::{Backup, Error, Journal};
use covenant_proto::v1::backup_service_server::{BackupService, BackupServiceServer};
use covenant_proto::v1::{BackupRequest, BackupResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Timeout for a caller that stops reading. Only one backup runs at a time, so a stalled one would block the next.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The service, ready to add to a gRPC router.
pub type Server = BackupServiceServer<Service>;

type Piece = Result<BackupResponse, Status>;

/// The journal that a server offers for backups, for as long as this value lives.
#[derive(Default)]
pub struct Source(Arc<OnceLock<Journal>>);

impl Source {
    /// Offers the journal; before this, calls are refused.
    pub fn offer(&self, journal: &Journal) {
        self.0.get_or_init(|| journal.clone());
    }

    /// The service. It does not keep the journal open.
    #[must_use]
    pub fn service(&self) -> Server {
        BackupServiceServer::new(Service(Arc::downgrade(&self.0)))
    }
}

/// See [`Source::service`].
pub struct Service(Weak<OnceLock<Journal>>);

#[tonic::async_trait]
impl BackupService for Service {
    type BackupStream = ReceiverStream<Piece>;

    async fn backup(&self, _: Request<BackupRequest>) -> Result<Response<Self::BackupStream>, Status> {
        let Some(journal) = self.0.upgrade().and_then(|source| source.get().cloned()) else {
            return Err(Status::failed_precondition(
                "this server has no open data directory: it is starting or stopping, or it is kept in PostgreSQL, \
                 which is backed up with pg_basebackup",
            ));
        };
        let backup = blocking(move || journal.backup()).await?;
        let (pieces, stream) = mpsc::channel(2);
        tokio::spawn(async move {
            match send(backup, &pieces).await {
                Ok(()) => tracing::info!("a backup was sent"),
                Err(status) => {
                    tracing::warn!(why = status.message(), "a backup was interrupted");
                    // The send fails only if the caller is gone.
                    let _ = pieces.send(Err(status)).await;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

async fn send(mut backup: Backup, pieces: &mpsc::Sender<Piece>) -> Result<(), Status> {
    loop {
        let piece;
        (piece, backup) = blocking(move || Ok((backup.next().transpose()?, backup))).await?;
        let Some(data) = piece else { return Ok(()) };
        let sent = pieces.send_timeout(Ok(BackupResponse { data: data.into() }), READ_TIMEOUT);
        sent.await
            .map_err(|_| Status::cancelled("the caller stopped reading"))?;
    }
}

async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Status> {
    match tokio::task::spawn_blocking(read).await {
        Ok(Ok(read)) => Ok(read),
        Ok(Err(busy @ Error::BackupBusy(_))) => Err(Status::aborted(busy.to_string())),
        Ok(Err(error)) => Err(Status::data_loss(error.to_string())),
        Err(error) => Err(Status::internal(error.to_string())),
    }
}
