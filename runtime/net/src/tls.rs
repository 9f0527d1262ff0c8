//! What both ends of a TLS connection share: the crypto provider, and the messages for a failed handshake.

use std::sync::{Arc, LazyLock};

use rustls::Error;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;

use crate::Denied;

/// The crypto provider. Every configuration names it, so that nothing depends on the process's default.
#[allow(
    deprecated,
    reason = "ring lacks post-quantum key exchange; the alternative is a heavy C build"
)]
pub(crate) static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::ring::default_provider()));

pub(crate) type Chain = Vec<CertificateDer<'static>>;

/// The error in plain words. It matches on text, because rustls exposes these causes only by name.
pub(crate) fn in_words(error: &Error) -> String {
    match error.to_string() {
        text if text.contains("CaUsedAsEndEntity") => {
            "it is marked as an authority, and needs CA:FALSE".into()
        }
        text if text.contains("UnsupportedCertVersion") => {
            "the certificate is X.509 version 1, which has no roles or hosts; it must be version 3".into()
        }
        text if text.contains("NameConstraintViolation") => {
            "the name constraints of one of its authorities do not allow all of its names".into()
        }
        text if text.contains("PathLenConstraintViolated") => {
            "one of its authorities allows fewer intermediates below it than there are (path length)".into()
        }
        text if text.contains("EndEntityUsedAsCa") => "one of its issuers lacks CA:TRUE".into(),
        text if text.contains("extended key usage") => {
            format!("{text} (this holds for the certificate and for each intermediate)")
        }
        text => text,
    }
}

pub(crate) fn not_tls() -> Denied {
    let way = "use http:// in the address, or start the server with --tls-dir";
    let cause = "the client speaks TLS, and the server only clear text";
    Denied::new("NOT_TLS", cause, way)
}

pub(crate) fn failed_handshake(error: &Error) -> Denied {
    let way = "check the port; both sides need TLS 1.2 or 1.3, and the key of their own certificate, which must be P-256, \
               P-384, Ed25519 or RSA";
    let error = in_words(error);
    Denied::new("TLS_HANDSHAKE", format!("the TLS handshake failed: {error}"), way)
}

/// The checks that a peer has the key of its certificate, which both of rustls's traits ask for.
macro_rules! signature_checks {
    () => {
        signature_checks!(verify_tls12_signature);
        signature_checks!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            PROVIDER
                .signature_verification_algorithms
                .supported_schemes()
        }
    };
    ($check:ident) => {
        fn $check(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            rustls::crypto::$check(
                message,
                cert,
                signed,
                &PROVIDER.signature_verification_algorithms,
            )
        }
    };
}

pub(crate) use signature_checks;
