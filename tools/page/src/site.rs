//! Holds the page's configuration, and derives its rules for TLS and host names from it.

use std::net::{IpAddr, SocketAddr};

use covenant_client::Link;
use covenant_kit::exit::Failure;
use covenant_kit::parse::NamedUrl;
use covenant_net::{Credentials, Gate};

use crate::Result;

/// The page's configuration.
pub struct Site {
    /// The coordinator's URL, or several with commas.
    pub server: String,
    /// The only participants that the page ever calls.
    pub participants: Vec<NamedUrl>,
    /// The host names that the page answers to without TLS, besides `localhost`.
    pub hosts: Vec<String>,
    /// The database of notifications.
    pub notifications: Option<std::sync::Arc<covenant_notify::Store>>,
    /// The page's certificate, and the servers' authority.
    pub credentials: Credentials,
    /// Whether anybody may sign in off loopback, if the coordinator has no TLS.
    pub insecure: bool,
    /// The gate of the coordinator, if that is in the same process. SIGHUP can change it.
    pub beside: Option<Gate>,
}

impl Site {
    pub(crate) fn takes_tokens(&self) -> bool {
        is_https(&self.server)
    }

    /// Whether the coordinator has turned TLS on or off since the page started, which changes how people sign in.
    pub(crate) fn is_outdated(&self) -> bool {
        self.beside
            .as_ref()
            .is_some_and(|gate| match self.takes_tokens() {
                true => !gate.has_tls(),
                false => !gate.is_open(),
            })
    }

    pub(crate) fn gate(&self, listen: SocketAddr) -> Result<Gate> {
        let others = self.participants.iter().map(|one| &*one.url);
        for url in self.server.split(',').map(str::trim).chain(others) {
            // With mixed schemes, a server would check no role, or would use the page's own certificate.
            if is_https(url) != self.takes_tokens() {
                let why = format!(
                    "{url} and {} differ in TLS; give https:// for all of the page's servers, or for none",
                    self.server
                );
                return Err(Failure::usage("ENDPOINT_INVALID", why));
            }
            Link::with_credentials(url, &self.credentials)?;
        }
        let can_serve = self
            .credentials
            .certificate()
            .is_some_and(|own| !own.hosts.is_empty());
        let why = match self.takes_tokens() {
            true if can_serve => return Ok(Gate::new(self.credentials.clone(), false)?),
            _ if listen.ip().is_loopback() => return Ok(Gate::default()),
            false if self.insecure => return Ok(Gate::default()),
            true => {
                "tokens would travel in clear text; give --tls-dir from `covenant pki issue monitor page --host HOST`"
            }
            false => {
                "anybody could run admin commands, because the coordinator has no TLS; turn on TLS there, or give --insecure"
            }
        };
        let why = format!("the page's address {listen} is not loopback, and {why}");
        Err(Failure::usage("TLS_REQUIRED", why))
    }

    /// Checks the Host header against DNS rebinding, in which another site points its own name at this address.
    pub(crate) fn answers_to(&self, host: &str) -> bool {
        let Ok(authority) = host.parse::<http::uri::Authority>() else {
            return false;
        };
        let name = authority.host();
        let mut known = self.hosts.iter().map(String::as_str).chain(["localhost"]);
        name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || known.any(|one| one.eq_ignore_ascii_case(name))
    }
}

fn is_https(url: &str) -> bool {
    url.trim_start().to_ascii_lowercase().starts_with("https://")
}
