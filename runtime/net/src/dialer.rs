//! Connects a gRPC channel to one server, or to the owner of a cluster.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use covenant_fault::metered::Meter;
use futures_util::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use tonic::Status;
use tower::BoxError;

use crate::connector::{Connector, resolve};
use crate::follow::Follower;
use crate::{Connection, Credentials, Denied, FilesError, Role, lock};

/// A connector for `Endpoint::connect_with_connector`, whose `connect_timeout` also bounds the handshake.
///
/// The default uses clear text. If it refuses a server, the error has a [`Denied`] among its causes.
#[derive(Clone, Default, Debug)]
pub struct Dialer {
    connector: Connector,
    latest: Arc<Mutex<Option<Arc<Meter>>>>,
    follower: Option<Arc<Follower>>,
}

impl Dialer {
    /// A dialer for addresses with the scheme of `uri`. Without `credentials`, those of the process are used.
    ///
    /// # Errors
    /// For `https`, if there is no usable authority.
    pub fn new(uri: &Uri, credentials: Option<&Credentials>) -> Result<Self, FilesError> {
        if uri.scheme_str() != Some("https") {
            return Ok(Self::default());
        }
        let credentials = credentials.cloned().map_or_else(Credentials::of_process, Ok)?;
        if credentials.trust().authorities.is_none() {
            let why = "https needs the server's authority: set --tls-dir (COVENANT_TLS_DIR) to a directory from \
                       `covenant pki issue ROLE NAME`, or --tls-ca (COVENANT_TLS_CA) to its ca.crt";
            return Err(FilesError(why.to_owned()));
        }
        Ok(Self {
            connector: Connector {
                credentials: Some(credentials),
                role: None,
            },
            ..Self::default()
        })
    }

    /// Refuses a server whose certificate has only other roles, such as a ledger's on the coordinator's machine.
    #[must_use]
    pub fn expecting(mut self, role: Role) -> Self {
        self.connector.role = Some(role);
        self
    }

    /// A request with the token, if there is one. In clear text it is never sent.
    pub fn request<T>(&self, message: T) -> tonic::Request<T> {
        self.connector.request(message)
    }

    /// Why a server with the same authorities would refuse this dialer's connections, if it would. This explains a server
    /// that closes them without a message, as one built on grpcio does.
    #[must_use]
    pub fn flaw(&self) -> Option<Denied> {
        let Some(credentials) = &self.connector.credentials else {
            let cause = "a server that uses TLS does this when it is called in clear text";
            return Some(Denied::new(
                "TLS_REQUIRED",
                cause,
                "if this server uses TLS, connect with https:// and --tls-dir",
            ));
        };
        let trust = credentials.trust();
        let Some(own) = &trust.own else {
            let way = "give --tls-dir with tls.crt and tls.key, or send a token to the server's --token-listen port";
            let cause = "the client showed no certificate";
            return Some(Denied::new("NO_CREDENTIALS", cause, way));
        };
        trust.verify(&own.chain, None).err()
    }

    /// The meter of the latest connection of this dialer and its clones.
    #[must_use]
    pub fn meter(&self) -> Option<Arc<Meter>> {
        lock(&self.latest).clone()
    }

    /// Connects to the owner: one of these [`addresses`](crate::addresses), or the address that a standby among them names.
    #[must_use]
    pub fn following(mut self, given: Vec<Uri>) -> Self {
        self.follower = Some(Arc::new(Follower::new(given)));
        self
    }

    /// Takes note of a failed call, and returns the pause before the next try: `usual`, or at most 100 ms if a takeover may help.
    pub fn failed(&self, status: &Status, usual: Duration) -> Duration {
        let follower = self.follower.as_ref();
        follower.map_or(usual, |follower| follower.failed(status, usual))
    }

    /// Declares that some failed calls will not reach [`Dialer::failed`]. After a connection's first refusal, the
    /// dialer then checks by itself whether the server is a standby.
    pub fn expect_raw_calls(&self) {
        if let Some(follower) = &self.follower {
            follower.has_raw_calls.store(true, Relaxed);
        }
    }

    /// Waits until the owner is next found.
    pub async fn owner_found(&self) {
        if let Some(follower) = &self.follower {
            follower.found.notified().await;
        }
    }

    async fn connect(self, uri: Uri) -> Result<TokioIo<Connection<()>>, BoxError> {
        let opened = match self.follower.clone() {
            Some(follower) => follower.connect(self.connector.clone(), uri).await?,
            None => self.connector.open(&uri, &resolve(&uri).await?).await?,
        };
        *lock(&self.latest) = Some(opened.meter);
        Ok(opened.io)
    }
}

impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<Connection<()>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}
