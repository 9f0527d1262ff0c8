//! Names the feature of a certificate chain that OpenSSL accepts and rustls with ring cannot verify.
//!
//! rustls reports these as a bad signature or a violated constraint, which sends people looking for the wrong fault.
//! This module only explains a verification that has failed. It never lets a chain pass.

use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Error};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::public_key::PublicKey;

use crate::Denied;

pub(crate) const CODE: &str = "CERTIFICATE_UNSUPPORTED";

const OTHER_KEY: &str = "use an authority with a P-256, P-384, Ed25519 or RSA key of 2048 to 8192 bits. If an intermediate \
                         below it has such a key, trust that intermediate instead";
const OTHER_SIGNATURE: &str = "have it signed with SHA-256 or SHA-384, and for RSA-PSS with a salt as long as the hash \
                               (rsa_pss_saltlen:digest). If it is an intermediate, you can trust it directly instead";
const OTHER_CONSTRAINTS: &str = "use an authority that constrains only DNS names and IP addresses, or one of your own from \
                                 `covenant pki init`";
const OTHER_EXTENSION: &str = "have it issued without marking that extension critical. If it is an intermediate, you can trust \
                               it directly instead";

/// Key usage, alternative names, basic constraints, name constraints, CRL distribution points and extended key usage.
const KNOWN_EXTENSIONS: [&str; 6] = [
    "2.5.29.15",
    "2.5.29.17",
    "2.5.29.19",
    "2.5.29.30",
    "2.5.29.31",
    "2.5.29.37",
];

/// The refusal for `chain`, if `error` comes from a feature that is not supported. `it` names the first certificate.
pub(crate) fn explain(
    error: &Error,
    it: &str,
    chain: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
) -> Option<Denied> {
    let (path, text) = (path(chain, roots), error.to_string());
    let is_signature = text.contains("UnsupportedSignatureAlgorithm")
        || *error == Error::InvalidCertificate(CertificateError::BadSignature);
    let (why, way) = if is_signature {
        let keys = path.iter().skip(1).find_map(key).map(|why| (why, OTHER_KEY));
        // A bad signature with a supported key comes from another authority of the same name.
        let signed = path.iter().filter(|_| text.contains("Unsupported"));
        keys.or_else(|| Some((signed.filter_map(signature).next()?, OTHER_SIGNATURE)))?
    } else if text.contains("NameConstraintViolation") {
        (path.iter().skip(1).find_map(constraint)?, OTHER_CONSTRAINTS)
    } else if text.contains("UnsupportedCriticalExtension") {
        (path.iter().find_map(extension)?, OTHER_EXTENSION)
    } else {
        return None;
    };
    let cause = format!("{why}, which Covenant does not support, so {it} cannot be verified");
    Some(Denied::new(CODE, cause, way))
}

/// The first certificate and its issuers, found by name, up to a trusted one.
fn path<'a>(chain: &'a [CertificateDer<'_>], roots: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
    let parse = |der: &'a CertificateDer<'_>| Some(x509_parser::parse_x509_certificate(der).ok()?.1);
    let mut rest = Vec::from_iter(chain.iter().filter_map(parse));
    let mut path = Vec::from_iter(rest.drain(..rest.len().min(1)));
    while let Some(issuer) = path.last().map(|last| last.issuer().as_raw().to_vec()) {
        let is_issuer = |one: &X509Certificate<'_>| one.subject().as_raw() == issuer;
        if let Some(root) = roots.iter().filter_map(parse).find(is_issuer) {
            path.push(root);
            break;
        }
        let Some(at) = rest.iter().position(is_issuer) else {
            break;
        };
        path.push(rest.remove(at));
    }
    path
}

fn key(authority: &X509Certificate<'_>) -> Option<String> {
    let key = authority.public_key();
    let parameters = key.algorithm.parameters.as_ref();
    let curve = parameters.and_then(|any| any.as_oid().ok());
    let curve = curve.map(|oid| oid.to_id_string());
    let kind = match (&*key.algorithm.algorithm.to_id_string(), curve.as_deref()) {
        ("1.2.840.10045.2.1", Some("1.2.840.10045.3.1.7" | "1.3.132.0.34")) | ("1.3.101.112", _) => {
            return None;
        }
        ("1.2.840.10045.2.1", Some("1.3.132.0.35")) => "a P-521 key".to_owned(),
        ("1.2.840.10045.2.1", Some(curve)) => format!("a key on the curve {curve}"),
        ("1.2.840.10045.2.1", None) => "a key with explicit curve parameters".to_owned(),
        ("1.2.840.113549.1.1.1", _) => {
            let Ok(PublicKey::RSA(rsa)) = key.parsed() else {
                return None;
            };
            let bits = 8 * rsa.modulus.iter().skip_while(|byte| **byte == 0).count();
            (!(2048..=8192).contains(&bits)).then(|| format!("an RSA key of {bits} bits"))?
        }
        ("1.2.840.113549.1.1.10", _) => "a key that is restricted to RSA-PSS".to_owned(),
        ("1.3.101.113", _) => "an Ed448 key".to_owned(),
        (other, _) => format!("a key of the type {other}"),
    };
    Some(format!("the authority {} has {kind}", authority.subject()))
}

fn signature(signed: &X509Certificate<'_>) -> Option<String> {
    let oid = signed.signature_algorithm.algorithm.to_id_string();
    let name = match &*oid {
        // ECDSA with SHA-256 and SHA-384, RSA with those and SHA-512, and Ed25519.
        "1.2.840.10045.4.3.2" | "1.2.840.10045.4.3.3" | "1.3.101.112" => return None,
        "1.2.840.113549.1.1.11" | "1.2.840.113549.1.1.12" | "1.2.840.113549.1.1.13" => return None,
        "1.2.840.113549.1.1.10" if has_usual_pss_parameters(signed) => return None,
        "1.2.840.113549.1.1.10" => "RSA-PSS with an unusual salt length or hash",
        "1.2.840.113549.1.1.5" | "1.2.840.10045.4.1" => "SHA-1",
        "1.2.840.10045.4.3.4" => "ECDSA and SHA-512",
        other => other,
    };
    Some(format!("{} is signed with {name}", signed.subject()))
}

fn has_usual_pss_parameters(signed: &X509Certificate<'_>) -> bool {
    let parameters = signed.signature_algorithm.parameters.as_ref();
    let mut supported = crate::tls::PROVIDER.signature_verification_algorithms.all.iter();
    parameters.is_some_and(|any| {
        !any.data.is_empty() && supported.any(|one| one.signature_alg_id().as_ref().ends_with(any.data))
    })
}

fn constraint(authority: &X509Certificate<'_>) -> Option<String> {
    let constraints = authority.name_constraints().ok()??.value;
    let subtrees = [&constraints.permitted_subtrees, &constraints.excluded_subtrees];
    let kind = subtrees.into_iter().flatten().flatten().find_map(|one| {
        if matches!(one.base, GeneralName::URI(_)) {
            return Some("URIs (the role is one)");
        }
        matches!(one.base, GeneralName::DirectoryName(_)).then_some("directory names")
    })?;
    Some(format!(
        "the authority {} has name constraints on {kind}",
        authority.subject()
    ))
}

fn extension(certificate: &X509Certificate<'_>) -> Option<String> {
    let critical = certificate.extensions().iter().filter(|one| one.critical);
    let unknown = critical
        .map(|one| one.oid.to_id_string())
        .find(|oid| !KNOWN_EXTENSIONS.contains(&&**oid))?;
    let name = match &*unknown {
        "2.5.29.32" => "certificatePolicies",
        "2.5.29.36" => "policyConstraints",
        "2.5.29.54" => "inhibitAnyPolicy",
        other => other,
    };
    Some(format!(
        "{} has the critical extension {name}",
        certificate.subject()
    ))
}
