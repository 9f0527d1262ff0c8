//! Verifies chains of certificates, and explains what is wrong with one.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};

use crate::tls::{Chain, PROVIDER, in_words, signature_checks};
use crate::{Certificate, Denied, Role, time_text, unsupported};

pub(crate) struct Authorities {
    pub(crate) certificates: Vec<Certificate>,
    roots: Chain,
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<WebPkiServerVerifier>,
}

impl Authorities {
    /// The newest authority of this name, if it has expired. rustls ignores the dates of trusted authorities.
    fn expired(&self, name: &str) -> Option<&Certificate> {
        let named = self.certificates.iter().filter(|one| one.subject == name);
        named
            .max_by_key(|one| one.not_after)
            .filter(|one| one.not_after < crate::now())
    }

    /// Whether `passes` fails once the revoked intermediates in ca.crt, and those below them, are removed. The peer's
    /// chain does not show this, because it may omit them.
    fn needs_revoked(&self, revoked: &BTreeSet<String>, passes: impl Fn(&Self) -> bool) -> bool {
        let mut kept = Vec::from_iter(self.certificates.iter().zip(&self.roots));
        let mut gone = Vec::new();
        while let Some(at) = kept.iter().position(|(one, _)| {
            one.subject != one.issuer && (revoked.contains(&one.serial) || gone.contains(&&one.issuer))
        }) {
            gone.push(&kept.remove(at).0.subject);
        }
        let roots = kept.into_iter().map(|(_, root)| root.clone());
        !gone.is_empty() && !Self::new(roots.collect(), Vec::new()).is_ok_and(|rest| passes(&rest))
    }

    pub(crate) fn new(
        roots: Chain,
        certificates: Vec<Certificate>,
    ) -> Result<Self, Box<dyn std::error::Error>> {
        let mut store = RootCertStore::empty();
        roots.iter().try_for_each(|root| store.add(root.clone()))?;
        let store = Arc::new(store);
        Ok(Self {
            certificates,
            roots,
            clients: WebPkiClientVerifier::builder_with_provider(Arc::clone(&store), Arc::clone(&PROVIDER))
                .build()?,
            servers: WebPkiServerVerifier::builder_with_provider(store, Arc::clone(&PROVIDER)).build()?,
        })
    }
}

pub(crate) struct Own {
    /// The chain; never empty.
    pub(crate) certificates: Vec<Certificate>,
    pub(crate) chain: Chain,
    pub(crate) pair: Arc<SingleCertAndKey>,
}

impl Own {
    pub(crate) fn new(pair: CertifiedKey, certificates: Vec<Certificate>) -> Self {
        Self {
            certificates,
            chain: pair.cert.clone(),
            pair: Arc::new(pair.into()),
        }
    }

    pub(crate) fn server_config(&self, protocols: &[&[u8]]) -> Result<Arc<ServerConfig>, Error> {
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(Arc::new(KeyOnly))
            .with_cert_resolver(self.pair.clone());
        config.alpn_protocols = protocols.iter().map(|one| one.to_vec()).collect();
        // Connections are few and long, so resuming would save nothing.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }
}

/// The host and role that a client expects of its server.
#[derive(Clone, Debug)]
pub(crate) struct Wanted {
    pub(crate) host: ServerName<'static>,
    pub(crate) role: Option<Role>,
}

/// Verifies a server's chain, or without `server` a client's. Returns the first certificate, with the chain's earliest expiry.
pub(crate) fn verify(
    authorities: Option<&Authorities>,
    revoked: &BTreeSet<String>,
    chain: &[CertificateDer<'_>],
    server: Option<&Wanted>,
) -> Result<Certificate, Denied> {
    let (Some((first, rest)), Some(authorities)) = (chain.split_first(), authorities) else {
        let way = "give --tls-dir with tls.crt and tls.key (`covenant pki issue ROLE NAME`), or a token";
        let cause = "the client showed no certificate and no token";
        return Err(Denied::new("NO_CREDENTIALS", cause, way));
    };
    let side = server.map_or("client", |_| "server");
    let parsed: Result<Vec<_>, _> = chain.iter().map(|der| Certificate::parse(der)).collect();
    let parsed = parsed.map_err(|why| invalid(format!("the {side}'s certificate is corrupt: {why}")))?;
    let mut shown = parsed[0].clone();
    let it = format!("the {side}'s certificate ({shown}, serial {})", shown.serial);
    let check = |authorities: &Authorities| match server {
        Some(wanted) => authorities
            .servers
            .verify_server_cert(first, rest, &wanted.host, &[], UnixTime::now())
            .map(drop),
        None => authorities
            .clients
            .verify_client_cert(first, rest, UnixTime::now())
            .map(drop),
    };
    check(authorities).map_err(|error| {
        unsupported::explain(&error, &it, chain, &authorities.roots)
            .unwrap_or_else(|| explain(&error, &it, &shown))
    })?;
    if let Some(authority) = parsed.iter().find_map(|one| authorities.expired(&one.issuer)) {
        let cause = format!(
            "{it} is from an authority that has expired: {}",
            authority.expiry()
        );
        let way =
            "run `covenant pki rotate` and `covenant pki renew` and copy the new files, or correct the clock";
        return Err(Denied::new("CERTIFICATE_EXPIRED", cause, way));
    }
    if parsed.iter().any(|one| revoked.contains(&one.serial))
        || authorities.needs_revoked(revoked, |rest| check(rest).is_ok())
    {
        let way = "it needs a new one (`covenant pki issue ROLE NAME`)";
        let cause = format!("{it} is revoked, or its issuer is");
        return Err(Denied::new("CERTIFICATE_REVOKED", cause, way));
    }
    if server.is_none() && shown.identities.is_empty() {
        let roles = crate::identity::list(Role::ALL, ", ");
        let way = format!("issue it with the URI name covenant://ROLE/NAME; the roles are {roles}");
        return Err(Denied::new("NO_ROLE", format!("{it} names no role"), &way));
    }
    if let Some(role) = server
        .and_then(|wanted| wanted.role)
        .filter(|role| shown.is_other_than(*role))
    {
        let way = format!("this is the wrong address: give the address of the {role}");
        return Err(Denied::new("WRONG_ROLE", format!("{it} is not a {role}'s"), &way));
    }
    // Ignore expired certificates in the chain: the verification passed without them.
    let expiries = parsed
        .iter()
        .map(|one| one.not_after)
        .filter(|at| *at >= crate::now());
    shown.not_after = expiries.fold(shown.not_after, i64::min);
    Ok(shown)
}

fn invalid(cause: String) -> Denied {
    let way =
        "issue a new one; a client's needs the usage clientAuth, and a server's needs serverAuth and --host";
    Denied::new("CERTIFICATE_INVALID", cause, way)
}

fn explain(error: &Error, it: &str, shown: &Certificate) -> Denied {
    let text = |time: &UnixTime| time_text(time.as_secs().cast_signed());
    let expired = |at: &UnixTime| match at.as_secs().cast_signed() == shown.not_after {
        true => it.to_owned(),
        false => format!("an intermediate of {it}"),
    };
    match error {
        Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, time }) => Denied::new(
            "CERTIFICATE_EXPIRED",
            format!(
                "{} expired at {}, and it is {}",
                expired(not_after),
                text(not_after),
                text(time)
            ),
            "run `covenant pki renew` and copy the new files, or correct the clock",
        ),
        Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, time }) => Denied::new(
            "CERTIFICATE_NOT_YET_VALID",
            format!(
                "{it} is not valid before {}, and it is {}",
                text(not_before),
                text(time)
            ),
            "correct the clock of the machine that checks it or of the one that issued it, or wait",
        ),
        // A foreign authority with the same name as ours gives `BadSignature`.
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            Denied::new(
                "UNKNOWN_AUTHORITY",
                format!(
                    "{it} is from an authority that the other side does not trust ({})",
                    shown.issuer
                ),
                "give both sides the same ca.crt, and certificates from it (`covenant pki renew`); tls.crt must include intermediates",
            )
        }
        Error::InvalidCertificate(CertificateError::NotValidForNameContext { expected, .. }) => Denied::new(
            "WRONG_HOST",
            format!(
                "{it} is not for the host {}, only for [{}]",
                expected.to_str(),
                shown.hosts.join(", ")
            ),
            "use one of those in the address, or run `covenant pki issue ROLE NAME --host HOST`",
        ),
        other => invalid(format!("{it} cannot be used: {}", in_words(other))),
    }
}

/// Checks only that a client has its certificate's key. The chain gives no identity until [`verify`] has passed it.
#[derive(Debug)]
struct KeyOnly;

impl ClientCertVerifier for KeyOnly {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    signature_checks!();
}
