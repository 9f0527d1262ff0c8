//! Opens connections: TLS for `https`, clear text for `http`.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll};

use covenant_fault::metered::{self, Meter, MeteredStream};
use futures_util::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tower::BoxError;

use crate::accept::{failed_handshake, not_tls};
use crate::connection::{Control, Io, Socket};
use crate::credentials::Trust;
use crate::follow::Follower;
use crate::limits::EXPIRY_WARNING_SECONDS;
use crate::verify::{ServerCheck, Wanted};
use crate::{Connection, Credentials, Denied, FilesError, Role, lock};

/// A connector for `Endpoint::connect_with_connector`, whose `connect_timeout` also bounds the handshake.
///
/// The default uses clear text. If it refuses a server, the error has a [`Denied`] among its causes.
#[derive(Clone, Default, Debug)]
pub struct Dialer {
    credentials: Option<Credentials>,
    role: Option<Role>,
    latest: Arc<Mutex<Option<Arc<Meter>>>>,
    pub(crate) follower: Option<Arc<Follower>>,
}

pub(crate) struct Opened {
    pub(crate) io: TokioIo<Connection<()>>,
    pub(crate) control: Arc<Control>,
    pub(crate) address: SocketAddr,
    meter: Arc<Meter>,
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
            credentials: Some(credentials),
            ..Self::default()
        })
    }

    /// Refuses a server whose certificate has only other roles, such as a ledger's on the coordinator's machine.
    #[must_use]
    pub fn expecting(self, role: Role) -> Self {
        Self {
            role: Some(role),
            ..self
        }
    }

    /// A request with the token, if there is one. In clear text it is never sent.
    pub fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if let Some(token) = self.credentials.as_ref().and_then(Credentials::authorization) {
            request.metadata_mut().insert("authorization", token);
        }
        request
    }

    /// Why a server with the same authorities would refuse this dialer's connections, if it would. This explains a server
    /// that closes them without a message, as one built on grpcio does.
    #[must_use]
    pub fn flaw(&self) -> Option<Denied> {
        let Some(credentials) = &self.credentials else {
            let cause = "a server that uses TLS does this when it is called in clear text";
            return Some(Denied::new(
                "TLS_REQUIRED",
                cause,
                "if this one does, dial https:// with --tls-dir",
            ));
        };
        let trust = credentials.trust();
        let Some(own) = &trust.own else {
            let way = "give --tls-dir with tls.crt and tls.key, or send a token to the server's --token-listen port";
            return Some(Denied::new(
                "NO_CREDENTIALS",
                "the client showed no certificate",
                way,
            ));
        };
        trust.verify(&own.chain, None).err()
    }

    /// The meter of the latest connection of this dialer and its clones.
    #[must_use]
    pub fn meter(&self) -> Option<Arc<Meter>> {
        lock(&self.latest).clone()
    }

    async fn dial(self, uri: Uri) -> Result<TokioIo<Connection<()>>, BoxError> {
        let opened = match self.follower.clone() {
            Some(follower) => follower.dial(self.clone(), uri).await?,
            None => self.open(&uri, &resolve(&uri).await?).await?,
        };
        *lock(&self.latest) = Some(opened.meter);
        Ok(opened.io)
    }

    /// Connects to the first of `addresses` that accepts. Its certificate must name the host of `uri`.
    pub(crate) async fn open(&self, uri: &Uri, addresses: &[SocketAddr]) -> Result<Opened, BoxError> {
        let (host, _) = metered::host_and_port(uri)?;
        let tcp = TcpStream::connect(addresses).await?;
        let address = tcp.peer_addr()?;
        tcp.set_nodelay(true)?;
        let control = Arc::<Control>::default();
        control.admit();
        let io: Box<dyn Io> = match &self.credentials {
            Some(credentials) => {
                let wanted = Wanted {
                    host: ServerName::try_from(host.to_owned())?,
                    role: self.role,
                };
                secure(tcp, Arc::clone(&control), credentials.clone(), wanted).await?
            }
            None if uri.scheme_str() == Some("https") => return Err("this dialer was made for http".into()),
            None => Box::new(Socket::new(tcp, &control)),
        };
        let stream = MeteredStream::client(io).buffered(self.credentials.is_some());
        Ok(Opened {
            meter: stream.meter(),
            io: TokioIo::new(Connection::dialled(stream, &control)),
            control,
            address,
        })
    }
}

pub(crate) async fn resolve(uri: &Uri) -> std::io::Result<Vec<SocketAddr>> {
    Ok(tokio::net::lookup_host(metered::host_and_port(uri)?)
        .await?
        .collect())
}

async fn secure(
    tcp: TcpStream,
    control: Arc<Control>,
    credentials: Credentials,
    wanted: Wanted,
) -> Result<Box<dyn Io>, BoxError> {
    let check = Arc::new(ServerCheck {
        trust: credentials.trust(),
        wanted,
        denied: OnceLock::new(),
    });
    let connector = tokio_rustls::TlsConnector::from(check.client_config()?);
    let tls = connector
        .connect(check.wanted.host.clone(), Socket::new(tcp, &control))
        .await;
    let tls = tls.map_err(|error| -> BoxError {
        match (
            check.denied.get(),
            error.get_ref().and_then(|cause| cause.downcast_ref()),
        ) {
            (Some(denied), _) => denied.clone().into(),
            (_, Some(rustls::Error::InvalidMessage(_))) => not_tls().into(),
            (_, Some(other)) => failed_handshake(other).into(),
            (None, None) => error.into(),
        }
    })?;
    let chain = tls.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let recheck = move |trust: &Trust| {
        let until = trust.verify(&chain, Some(&check.wanted))?.not_after;
        let own = |trust: &Trust| Some(trust.own.as_ref()?.certificates[0].clone());
        // After a renewal, keep the connection until the server would warn that the old certificate expires soon.
        match own(&check.trust)
            .zip(own(trust))
            .filter(|(shown, new)| shown != new)
        {
            Some((shown, new)) if shown.identities != new.identities => Err(Denied::new(
                "WRONG_ROLE",
                format!("the certificate is now that of {new}"),
                "connecting with it",
            )),
            Some((shown, _)) if shown.expires_soon() => Err(Denied::new(
                "CERTIFICATE_EXPIRING",
                shown.expiry(),
                "connecting with the new one",
            )),
            Some((shown, _)) => Ok(until.min(shown.not_after - EXPIRY_WARNING_SECONDS)),
            None => Ok(until),
        }
    };
    tokio::spawn(async move { control.supervise(&credentials, recheck).await });
    Ok(Box::new(tls))
}

impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<Connection<()>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().dial(uri))
    }
}
