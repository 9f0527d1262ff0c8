//! The table `[cluster]` of the coordinator's configuration.

use std::net::IpAddr;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};

const OFF: &str = "off";

/// Where the shared log is, and how it is kept. A string setting is `off` when it is not set.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Settings {
    /// `postgres://USER@HOST/DATABASE`, or `etcd://HOST:PORT,HOST:PORT/PREFIX`. For etcd, the port is 2379 and the prefix
    /// `covenant` by default.
    pub url: String,
    /// Whether to create the log if the store has none.
    pub create: bool,
    /// The URL at which clients and other coordinators reach this one; by default the address that it listens on.
    pub advertise: String,
    /// A standby takes over when the owner has been silent for this long.
    pub lease_ms: u64,
    /// Whether standbys wait for this owner's lease even if its process has died.
    pub wait_for_lease: bool,
    /// Whether the log may be in a PostgreSQL whose standbys are all asynchronous, so that a failover can lose decisions.
    pub allow_async_standbys: bool,
    /// The minimum amount of log that the store keeps as batches. At eight times as much on etcd, new work is refused.
    pub keep_bytes: u64,
    /// How many coordinators must have a batch on their disks before it is deleted from etcd.
    pub copies: usize,
    /// Whether the owner compacts etcd's history. That affects every user of the etcd cluster, and needs the role root.
    pub compact: bool,
    /// etcd's `--quota-backend-bytes`, for releases before 3.6, which do not report it; 0 if it is not known.
    pub quota_bytes: u64,
    /// The user, if etcd has authentication.
    pub user: String,
    /// A file with the password of that user, or of the user in PostgreSQL's URL.
    pub password_file: String,
    /// A directory with etcd's ca.crt, and tls.crt and tls.key if it asks for them. Turns on TLS.
    pub tls_dir: String,
    /// Whether the log may travel without TLS to an etcd that is not on this machine.
    pub insecure: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            url: OFF.into(),
            create: false,
            advertise: OFF.into(),
            lease_ms: 5_000,
            wait_for_lease: false,
            allow_async_standbys: false,
            keep_bytes: 64 << 20,
            copies: 2,
            compact: true,
            quota_bytes: 0,
            user: OFF.into(),
            password_file: OFF.into(),
            tls_dir: OFF.into(),
            insecure: false,
        }
    }
}

pub(crate) fn given(text: &str) -> Option<&str> {
    (text != OFF && !text.is_empty()).then_some(text)
}

impl Settings {
    /// Whether the log is shared. An empty URL counts, and is refused: an unset variable must not start a second
    /// coordinator.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.url != OFF
    }

    /// Whether the log is in PostgreSQL.
    #[must_use]
    pub fn is_postgres(&self) -> bool {
        matches!(self.url.split_once("://"), Some(("postgres" | "postgresql", _)))
    }

    /// A key that is set, although only etcd could use it. To ignore it would leave the connection unprotected.
    #[must_use]
    pub fn misplaced_key(&self) -> Option<&'static str> {
        let keys = [("cluster.user", &self.user), ("cluster.tls_dir", &self.tls_dir)];
        let found = keys
            .into_iter()
            .find(|(_, value)| self.is_postgres() && given(value).is_some());
        found.map(|(key, _)| key)
    }

    /// Whether the log would travel in clear text to a member of etcd that is not on loopback.
    #[must_use]
    pub fn is_exposed(&self) -> bool {
        let is_loopback = |host: &str| match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) => address.to_canonical().is_loopback(),
            Err(_) => host.eq_ignore_ascii_case("localhost"),
        };
        let (members, _) = self.place().unwrap_or_default();
        given(&self.tls_dir).is_none() && !members.iter().filter_map(http::Uri::host).all(is_loopback)
    }

    pub(crate) fn url_with_password_file(&self) -> String {
        let Some(path) = given(&self.password_file) else {
            return self.url.clone();
        };
        let url = self.url.trim_end_matches(['?', '&']);
        let separator = if url.contains('?') { '&' } else { '?' };
        format!(
            "{url}{separator}password_file={}",
            utf8_percent_encode(path, NON_ALPHANUMERIC)
        )
    }

    /// The members of etcd and the prefix of the keys; `None` if the URL has another form.
    #[must_use]
    pub fn place(&self) -> Option<(Vec<http::Uri>, String)> {
        let rest = self
            .url
            .strip_prefix("etcd://")
            .filter(|rest| !rest.contains("://"))?;
        let (hosts, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let prefix = Some(prefix.trim_matches('/'))
            .filter(|prefix| !prefix.is_empty())
            .unwrap_or("covenant");
        let scheme = given(&self.tls_dir).map_or("http", |_| "https");
        let member = |host: &str| {
            let parsed: http::uri::Authority = host.parse().ok().filter(|_| !host.contains('@'))?;
            let port = if parsed.host() == host {
                2379
            } else {
                parsed.port_u16()?
            };
            format!("{scheme}://{}:{port}", parsed.host())
                .parse()
                .ok()
                .filter(|_| !parsed.host().is_empty())
        };
        let members = hosts.split(',').map(str::trim);
        let members = members.map(member).collect::<Option<_>>()?;
        let is_plain = prefix
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte));
        (is_plain && prefix.len() <= 128).then(|| (members, format!("/{prefix}/")))
    }

    pub(crate) fn lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms)
    }

    /// 0 if there is no limit.
    pub(crate) fn max_kept_bytes(&self) -> u64 {
        if self.is_postgres() {
            0
        } else {
            8 * self.keep_bytes
        }
    }

    pub(crate) fn keeps_too_much(&self, kept_bytes: u64) -> bool {
        (1..kept_bytes).contains(&self.max_kept_bytes())
    }
}
