//! Opens one connection to one server: TLS for `https`, clear text for `http`.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use covenant_fault::metered::{self, Meter, MeteredStream};
use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tower::BoxError;

use crate::credentials::Trust;
use crate::limits::EXPIRY_WARNING_SECONDS;
use crate::server_check::ServerCheck;
use crate::socket::{Control, Io, Socket};
use crate::tls::{failed_handshake, not_tls};
use crate::verify::Wanted;
use crate::{Connection, Credentials, Denied, Role};

/// How a client proves who it is, and which role it expects of the server. The default uses clear text.
#[derive(Clone, Default, Debug)]
pub(crate) struct Connector {
    pub(crate) credentials: Option<Credentials>,
    pub(crate) role: Option<Role>,
}

pub(crate) struct Opened {
    pub(crate) io: TokioIo<Connection<()>>,
    pub(crate) control: Arc<Control>,
    pub(crate) address: SocketAddr,
    pub(crate) meter: Arc<Meter>,
}

impl Connector {
    /// A request with the token, if there is one.
    pub(crate) fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if let Some(token) = self.credentials.as_ref().and_then(Credentials::authorization) {
            request.metadata_mut().insert("authorization", token);
        }
        request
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
            io: TokioIo::new(Connection::outgoing(stream, &control)),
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
