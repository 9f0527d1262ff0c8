//! Verifies a server's certificate during a client's handshake.

use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use crate::Denied;
use crate::credentials::Trust;
use crate::tls::{PROVIDER, signature_checks};
use crate::verify::Wanted;

/// Verifies the server of one handshake, and keeps why it was refused.
pub(crate) struct ServerCheck {
    pub(crate) trust: Arc<Trust>,
    pub(crate) wanted: Wanted,
    pub(crate) denied: OnceLock<Denied>,
}

impl ServerCheck {
    pub(crate) fn client_config(self: &Arc<Self>) -> Result<Arc<ClientConfig>, Error> {
        let builder = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(self.clone());
        let mut config = match &self.trust.own {
            Some(own) => builder.with_client_cert_resolver(own.pair.clone()),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.resumption = rustls::client::Resumption::disabled();
        Ok(Arc::new(config))
    }
}

impl std::fmt::Debug for ServerCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.wanted.fmt(f)
    }
}

impl ServerCertVerifier for ServerCheck {
    fn verify_server_cert(
        &self,
        first: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Err(denied) = self
            .trust
            .verify(&[std::slice::from_ref(first), rest].concat(), Some(&self.wanted))
        else {
            return Ok(ServerCertVerified::assertion());
        };
        // This chooses the alert, from which the server learns the cause.
        Err(Error::InvalidCertificate(
            match self.denied.get_or_init(|| denied).code {
                "CERTIFICATE_EXPIRED" | "CERTIFICATE_NOT_YET_VALID" => CertificateError::Expired,
                "UNKNOWN_AUTHORITY" => CertificateError::UnknownIssuer,
                "CERTIFICATE_REVOKED" => CertificateError::Revoked,
                "WRONG_HOST" => CertificateError::NotValidForName,
                _ => CertificateError::ApplicationVerificationFailure,
            },
        ))
    }

    signature_checks!();
}
