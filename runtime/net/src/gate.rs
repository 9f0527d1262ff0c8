//! Guards a server's ports: decides whether clear text is allowed, and counts connections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use crate::credentials::Trust;
use crate::denied::MAX_LINES;
use crate::{Certificate, Credentials, Denied, Files, FilesError, lock, unsupported};

/// The access control that all ports of a server share. The default has no TLS and trusts every peer.
///
/// A gRPC server needs both halves: `Server::builder().layer(gate.clone())` and `.serve_with_incoming(gate.incoming(listener))`.
#[derive(Clone, Default)]
pub struct Gate(Arc<Shared>);

#[derive(Default)]
struct Shared {
    credentials: Credentials,
    insecure: AtomicBool,
    is_off_loopback: AtomicBool,
    /// The current minute, and the clear-text peers that were logged in it.
    logged: Mutex<(i64, BTreeSet<IpAddr>)>,
    /// The number of accepted connections: in clear text, and with TLS.
    accepted: [AtomicU64; 2],
    /// The valid certificate of each open connection, by whether it has TLS and by its number.
    open: Mutex<BTreeMap<(bool, u64), Option<Certificate>>>,
}

/// The holder of a certificate.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Holder {
    /// This process.
    Own,
    /// A trusted authority.
    Authority,
    /// A connected client.
    Peer,
}

impl std::fmt::Display for Holder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// A gate's state, for status and metrics.
#[derive(Debug)]
#[non_exhaustive]
pub struct Overview {
    /// Whether it speaks TLS.
    pub tls: bool,
    /// Whether `--insecure` is set, or a port off loopback has no TLS.
    pub insecure: bool,
    /// Why a changed file could not be used.
    pub problem: Option<FilesError>,
    /// The certificates in use, without duplicates, sorted by expiry.
    pub certificates: Vec<(Holder, Certificate)>,
    /// Open gRPC connections: in clear text, and with TLS. Clear text counts only where it is allowed.
    pub open: [u64; 2],
    /// Connections accepted since the start, counted like `open`.
    pub accepted: [u64; 2],
    /// The process's refusals, by code.
    pub denied: Vec<(&'static str, u64)>,
}

impl Gate {
    /// Makes a gate. With a certificate it serves only authenticated peers, unless `insecure` also allows clear text.
    ///
    /// # Errors
    /// If the credentials have an authority and no certificate: TLS was meant, and cannot be served. Also if
    /// the certificate's chain uses a feature that is not supported.
    pub fn new(credentials: Credentials, insecure: bool) -> Result<Self, FilesError> {
        can_serve(&credentials.trust(), insecure)?;
        if let Some(own) = credentials.certificate() {
            if own.hosts.is_empty() {
                tracing::warn!(
                    "the certificate of {own} names no host, so clients refuse it; issue it with --host"
                );
            }
            let trust = credentials.trust();
            if let Some(denied) = trust.denial_as_server() {
                tracing::warn!("peers with the same ca.crt refuse this server with {denied}");
            }
            if !trust.access.has_file {
                tracing::warn!(
                    "there is no access file to revoke certificates; copy `access` into --tls-dir"
                );
            }
        }
        let gate = Self(Arc::new(Shared {
            credentials,
            ..Shared::default()
        }));
        gate.set_insecure(insecure);
        Ok(gate)
    }

    /// Switches to these files and this `insecure`, and cuts the connections that are no longer allowed.
    ///
    /// # Errors
    /// As [`Credentials::load`] and [`Gate::new`]; nothing has changed then.
    pub fn reconfigure(&self, files: &Files, insecure: bool) -> Result<(), FilesError> {
        let trust = Trust::load(files)?;
        can_serve(&trust, insecure)?;
        // In this order, clear text that is allowed before and after is never refused in between.
        self.0.insecure.fetch_or(insecure, Ordering::AcqRel);
        if *files != self.credentials().trust().files {
            self.credentials().replace(trust)?;
        }
        self.set_insecure(insecure);
        Ok(())
    }

    fn set_insecure(&self, insecure: bool) {
        self.0.insecure.store(insecure, Ordering::Release);
        self.credentials().touch();
        if insecure {
            tracing::warn!(
                "--insecure: anybody who reaches a port of this process in clear text has full access"
            );
        } else if self.is_insecure() {
            tracing::warn!(
                "insecure: a port off loopback has no TLS, so anybody who reaches it has full access"
            );
        }
    }

    fn is_insecure(&self) -> bool {
        self.0.insecure.load(Ordering::Acquire)
            || (self.0.is_off_loopback.load(Ordering::Acquire) && !self.has_tls())
    }

    /// Records whether a port is off loopback. It also warns, in case the program did not call [`Gate::check_address`].
    pub(crate) fn note_listener(&self, listen: SocketAddr) {
        let is_off = !listen.ip().to_canonical().is_loopback();
        self.0.is_off_loopback.fetch_or(is_off, Ordering::AcqRel);
        if let Err(denied) = self.check_address(listen) {
            tracing::warn!("insecure: {}", denied.message);
        }
    }

    /// Logs a peer that still uses clear text, once per address and minute.
    pub(crate) fn note_clear_text(&self, peer: SocketAddr) {
        let (mut logged, minute) = (lock(&self.0.logged), crate::now() / 60);
        if logged.0 != minute {
            *logged = (minute, BTreeSet::new());
        }
        if logged.1.len() < MAX_LINES as usize && logged.1.insert(peer.ip()) {
            tracing::warn!(%peer, "this peer still uses clear text; give it https:// and --tls-dir");
        }
    }

    /// The server's credentials.
    #[must_use]
    pub fn credentials(&self) -> &Credentials {
        &self.0.credentials
    }

    /// Whether it speaks TLS.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.credentials().trust().own.is_some()
    }

    /// Whether it serves clear text.
    #[must_use]
    pub fn is_open(&self) -> bool {
        !self.has_tls() || self.0.insecure.load(Ordering::Acquire)
    }

    /// # Errors
    /// TLS_REQUIRED for an address off loopback without TLS, unless `insecure` is set.
    pub fn check_address(&self, listen: SocketAddr) -> Result<(), Denied> {
        if listen.ip().to_canonical().is_loopback()
            || self.has_tls()
            || self.0.insecure.load(Ordering::Acquire)
        {
            return Ok(());
        }
        let cause = format!(
            "{listen} can be reached from other machines, and without TLS anybody there would have full access"
        );
        let way = "run `covenant pki init` and `covenant pki issue ROLE NAME --host HOST`, then give --tls-dir; or give --insecure";
        Err(Denied::new("TLS_REQUIRED", cause, way))
    }

    pub(crate) fn check_clear_text(&self) -> Result<(), Denied> {
        if self.is_open() {
            return Ok(());
        }
        let way =
            "use https:// in the address, and --tls-dir with a directory from `covenant pki issue ROLE NAME`";
        let cause = "the client speaks clear text, and the server only TLS";
        Err(Denied::new("TLS_REQUIRED", cause, way))
    }

    /// Counts the connection while `lasts` runs.
    pub(crate) async fn counting<T>(
        &self,
        is_tls: bool,
        certificate: Option<Certificate>,
        lasts: impl Future<Output = T>,
    ) -> T {
        if !is_tls && !self.is_open() {
            return lasts.await;
        }
        let key = (
            is_tls,
            self.0.accepted[usize::from(is_tls)].fetch_add(1, Ordering::Relaxed),
        );
        lock(&self.0.open).insert(key, certificate);
        let result = lasts.await;
        lock(&self.0.open).remove(&key);
        result
    }

    /// The gate's current state.
    #[must_use]
    pub fn overview(&self) -> Overview {
        let (trust, open) = (self.credentials().trust(), lock(&self.0.open));
        let own = trust.own.iter().flat_map(|own| &own.certificates);
        let own = own.map(|one| (Holder::Own, one));
        let authorities = trust.authorities.iter().flat_map(|all| &all.certificates);
        let authorities = authorities.map(|one| (Holder::Authority, one));
        let all = own
            .chain(authorities)
            .chain(open.values().flatten().map(|one| (Holder::Peer, one)));
        let sorted: BTreeMap<_, _> = all
            .map(|(holder, one)| ((one.not_after, holder, &one.serial), one))
            .collect();
        Overview {
            tls: trust.own.is_some(),
            insecure: self.is_insecure(),
            problem: trust.problem.clone(),
            certificates: sorted
                .into_iter()
                .map(|((_, holder, _), one)| (holder, one.clone()))
                .collect(),
            open: [false, true].map(|tls| open.range((tls, 0)..=(tls, u64::MAX)).count() as u64),
            accepted: self
                .0
                .accepted
                .each_ref()
                .map(|count| count.load(Ordering::Relaxed)),
            denied: Denied::totals(),
        }
    }
}

fn can_serve(trust: &Trust, insecure: bool) -> Result<(), FilesError> {
    if trust.authorities.is_some() && trust.own.is_none() && !insecure {
        let why = "a server needs a certificate and its key: give --tls-dir with tls.crt and tls.key in it, from \
                   `covenant pki issue ROLE NAME --host HOST`";
        return Err(FilesError(why.to_owned()));
    }
    // Unlike a wrong date or a missing authority, neither waiting nor a peer's own files would fix this.
    match trust.denial_as_server() {
        Some(denied) if denied.code == unsupported::CODE && !insecure => Err(FilesError(denied.to_string())),
        _ => Ok(()),
    }
}
