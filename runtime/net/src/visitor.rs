//! Identifies the peer of an accepted connection, by its certificate or by the token of a call.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use covenant_fault::metered::Meter;
use http::HeaderMap;

use crate::credentials::Trust;
use crate::limits::MAX_STRANGER_CALLS;
use crate::socket::Control;
use crate::tls::Chain;
use crate::{Certificate, Denied, Gate, Peer, Role, lock, token_hash};

/// The other end of an accepted connection. A gRPC request has it among its extensions, in an `Arc`.
pub struct Visitor {
    gate: Gate,
    pub(crate) control: Arc<Control>,
    /// Counts the bytes sent to the peer.
    pub meter: Arc<Meter>,
    remote: SocketAddr,
    /// The certificates that the peer sent in the handshake; `None` in clear text.
    chain: Option<Chain>,
    /// The peer's certificate, if it is valid.
    pub(crate) certificate: Option<Certificate>,
    /// The peer's identity for calls without a token.
    peer: Result<Peer, Denied>,
    /// The valid tokens that the peer has used, by hash.
    tokens: Mutex<BTreeMap<String, Peer>>,
    unauthenticated_calls: AtomicUsize,
}

impl Visitor {
    pub(crate) fn new(
        gate: &Gate,
        control: &Arc<Control>,
        meter: Arc<Meter>,
        remote: SocketAddr,
        chain: Option<Chain>,
    ) -> Self {
        let verified = match &chain {
            Some(chain) => gate.credentials().trust().verify(chain, None).map(Some),
            None => gate.check_clear_text().map(|()| None),
        };
        if verified.is_ok() {
            control.admit();
        }
        let known = |one: Certificate| Peer::known(one.identities, false, &one.serial.to_string());
        Self {
            gate: gate.clone(),
            control: Arc::clone(control),
            meter,
            remote,
            chain,
            certificate: verified.clone().ok().flatten(),
            peer: verified.map(|certificate| certificate.map(known).unwrap_or_default()),
            tokens: Mutex::default(),
            unauthenticated_calls: AtomicUsize::new(0),
        }
    }

    /// Lifts the limits of an unknown peer, for a server that knows its peer by other means, such as a session.
    pub fn admit(&self) {
        self.control.admit();
    }

    /// Where the connection comes from.
    pub fn address(&self) -> SocketAddr {
        self.remote
    }

    /// Whether the connection has TLS.
    pub fn has_tls(&self) -> bool {
        self.chain.is_some()
    }

    /// Identifies the caller from these headers, or else from the connection. A refusal is not logged.
    ///
    /// # Errors
    /// Why the caller could not be identified.
    pub fn identify(&self, headers: &HeaderMap) -> Result<Peer, Denied> {
        let bearer = |value: &http::HeaderValue| {
            let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
            scheme
                .eq_ignore_ascii_case("bearer")
                .then(|| token_hash(token.trim()))
        };
        // Ignore a token sent in clear text: anybody on the network path could have copied it.
        let peer = match headers
            .get(http::header::AUTHORIZATION)
            .filter(|_| self.chain.is_some())
        {
            Some(value) => self.bearer(bearer(value).unwrap_or_default()),
            None => self.peer.clone(),
        };
        if !self.control.is_admitted()
            && self.unauthenticated_calls.fetch_add(1, Ordering::Relaxed) >= MAX_STRANGER_CALLS
        {
            self.control.cut("too many calls from an unauthenticated peer");
        }
        peer
    }

    /// Identifies the caller, and checks that it has one of `roles`. `what` names the call in the message.
    ///
    /// # Errors
    /// The refusal, which is counted and logged.
    pub fn authorize(&self, headers: &HeaderMap, roles: &[Role], what: &str) -> Result<Peer, Denied> {
        let peer = self
            .identify(headers)
            .and_then(|peer| peer.require(roles, what).map(|()| peer));
        peer.map_err(|denied| denied.noted(Some(self.remote)))
    }

    /// Closes its connection at once.
    pub fn cut(&self) {
        self.control.cut("the server has stopped");
    }

    /// Why the server has closed the connection, for example because its certificate has expired.
    pub fn why_cut(&self) -> Option<&str> {
        self.control.why_cut()
    }

    fn bearer(&self, hash: String) -> Result<Peer, Denied> {
        let mut tokens = lock(&self.tokens);
        if let Some(peer) = tokens.get(&hash) {
            return Ok(peer.clone());
        }
        let (peer, _) = self.gate.credentials().trust().access.bearer(&hash)?;
        tokens.insert(hash, peer.clone());
        self.control.admit();
        self.control.changed.notify_one();
        Ok(peer)
    }

    /// Checks that the peer's certificate and tokens are still valid. Returns their earliest expiry.
    pub(crate) fn recheck(&self, trust: &Trust) -> Result<i64, Denied> {
        let mut until = i64::MAX;
        match (&self.peer, &self.chain) {
            (Ok(_), Some(chain)) => until = trust.verify(chain, None)?.not_after,
            (Ok(_), None) => self.gate.check_clear_text()?,
            // The new files accept this peer. Cut the connection, so that it reconnects.
            (Err(denied), Some(chain)) if trust.verify(chain, None).is_ok() => self.control.cut(denied),
            (Err(denied), None) if self.gate.is_open() => self.control.cut(denied),
            (Err(_), _) => {}
        }
        for (hash, was) in &*lock(&self.tokens) {
            let (peer, expires) = trust.access.bearer(hash)?;
            if peer.identities() != was.identities() {
                let cause = "the roles of a token have changed";
                return Err(Denied::new("TOKEN_REFUSED", cause, "connect again"));
            }
            until = until.min(expires);
        }
        Ok(until)
    }
}
