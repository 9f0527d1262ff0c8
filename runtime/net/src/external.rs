//! Sets up TLS to servers that are not Covenant's, such as PostgreSQL or a trace collector.
//!
//! They have their own authorities and no roles, and never get this process's certificate or token.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tonic::transport::Channel;
use x509_parser::certificate::X509Certificate;

use crate::tls::PROVIDER;
use crate::unsupported;

/// How long a channel waits for a connection and its handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Which server certificates are accepted.
#[derive(Clone, Debug)]
pub enum Trust {
    /// All: the connection is encrypted, but the server is not identified.
    Any,
    /// Those of the system's authorities.
    System,
    /// Those in this PEM file, and those that they issued.
    File(PathBuf),
}

/// The TLS settings of a client.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Which server certificates are accepted.
    pub trust: Trust,
    /// Whether the certificate must also name the host.
    pub checks_host: bool,
    /// The PEM file of the client's certificate.
    pub certificate: Option<PathBuf>,
    /// The PEM file of its key, if that is another file.
    pub key: Option<PathBuf>,
}

impl Settings {
    /// Reads the files. `protocol` is offered by ALPN.
    ///
    /// # Errors
    /// A sentence that names the unusable file, and quotes nothing from it.
    pub fn load(&self, protocol: &str) -> Result<ClientConfig, String> {
        let verifier = Verifier {
            trusted: match &self.trust {
                Trust::Any => None,
                Trust::System => Some(rustls_native_certs::load_native_certs().certs),
                Trust::File(path) => Some(read(path, "certificate")?),
            },
            checks_host: self.checks_host,
            algorithms: PROVIDER.signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = if let Some(certificate) = &self.certificate {
            let path = self.key.as_ref().unwrap_or(certificate);
            let bad = |error| format!("{path:?} is not a usable key of {certificate:?}: {error}");
            let key: PrivateKeyDer = read(path, "unencrypted private key")?.remove(0);
            let key = PROVIDER.key_provider.load_private_key(key).map_err(bad)?;
            let own = CertifiedKey::new(read(certificate, "certificate")?, key);
            // Check only that the key matches. The server judges the rest, and may accept X.509 version 1.
            if let Err(error @ Error::InconsistentKeys(_)) = own.keys_match() {
                return Err(bad(error));
            }
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))
        } else {
            builder.with_no_client_auth()
        };
        config.alpn_protocols = vec![protocol.into()];
        Ok(config)
    }

    /// A gRPC channel to an `https://` address. It connects when needed, and reads the files each time.
    #[must_use]
    pub fn channel(self, address: http::Uri) -> Channel {
        let connect = move |address: http::Uri| {
            let config = self.load("h2").map_err(io::Error::other);
            async move {
                let tls = tokio_rustls::TlsConnector::from(Arc::new(config?));
                let host = address.host().unwrap_or_default().trim_matches(['[', ']']);
                let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
                let socket =
                    tokio::net::TcpStream::connect((host, address.port_u16().unwrap_or(443))).await?;
                socket.set_nodelay(true)?;
                tls.connect(name, socket).await.map(TokioIo::new)
            }
        };
        let endpoint = Channel::builder(address).connect_timeout(CONNECT_TIMEOUT);
        endpoint.connect_with_connector_lazy(tower::service_fn(connect))
    }
}

/// The items of one kind in a PEM file; at least one.
fn read<T: PemObject>(path: &Path, what: &str) -> Result<Vec<T>, String> {
    let text = crate::files::read(path).map_err(|error| error.0)?;
    let items: Result<Vec<T>, _> = T::pem_slice_iter(text.as_bytes()).collect();
    let items = items.ok().filter(|items| !items.is_empty());
    items.ok_or_else(|| format!("{path:?} holds no {what} in PEM format"))
}

/// Verifies a server's certificate. Unlike the verifier of rustls, it accepts the kind that PostgreSQL's manual
/// describes: a self-signed authority, with the host only in its common name.
#[derive(Debug)]
struct Verifier {
    trusted: Option<Vec<CertificateDer<'static>>>,
    checks_host: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    let parsed = x509_parser::parse_x509_certificate(der);
    Ok(parsed.map_err(|_| CertificateError::BadEncoding)?.1)
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trusted) = &self.trusted else {
            return Ok(ServerCertVerified::assertion());
        };
        let fields = parse(der)?;
        if !(trusted.contains(der) && fields.validity().is_valid()) {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(trusted.iter().cloned());
            verify_server_cert_signed_by_trust_anchor(
                &der.try_into()?,
                &roots,
                chain,
                now,
                self.algorithms.all,
            )
            .map_err(|error| {
                let chain = [std::slice::from_ref(der), chain].concat();
                let denied = unsupported::explain(&error, "the server's certificate", &chain, trusted);
                denied.map_or(error, |denied| {
                    let text = Box::<dyn std::error::Error + Send + Sync>::from(denied.to_string());
                    CertificateError::Other(rustls::OtherError(text.into())).into()
                })
            })?;
        }
        let common_name = fields
            .subject()
            .iter_common_name()
            .find_map(|name| name.as_str().ok());
        let is_named = matches!(fields.subject_alternative_name(), Ok(None))
            && common_name.is_some_and(|name| name.eq_ignore_ascii_case(&host.to_str()));
        if self.checks_host && !is_named {
            verify_server_name(&der.try_into()?, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, der, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // Verify with the raw key, because rustls cannot parse X.509 version 1.
        let key = parse(der)?.tbs_certificate.subject_pki.raw.into();
        crypto::verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
