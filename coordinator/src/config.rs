//! Defines the coordinator's configuration: its keys, defaults and bounds. The command reads files, variables and flags.
//!
//! An unknown key is an error, and a server starts only if every value is within its bounds.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use covenant_rules::{Limits, Name};
use serde::{Deserialize, Serialize};

/// The value that turns an address or a file off.
pub const OFF: &str = "off";

/// The coordinator's configuration. All times are in milliseconds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// The coordinator's name in logs; 1 to 128 printable ASCII characters without space and `/`.
    pub name: String,
    /// The directory of the log. It must be on a disk, because startup checks that the log it reads is durable.
    pub data_dir: PathBuf,
    /// The address of the gRPC services; port 0 takes a free one.
    pub listen: SocketAddr,
    /// The HTTP address of `/metrics`, `/livez` and `/readyz`, or [`OFF`].
    pub metrics_listen: String,
    /// The collector of traces, over OTLP/gRPC, as http://HOST:PORT or https://HOST:PORT, or [`OFF`].
    pub otlp_endpoint: String,
    /// A directory with ca.crt, tls.crt, tls.key and access, or [`OFF`]. Each of the next four overrides one file of it.
    pub tls_dir: String,
    /// The file of the trusted certificate authorities, or [`OFF`].
    pub tls_ca: String,
    /// The file of the server's certificate, or [`OFF`].
    pub tls_cert: String,
    /// The file of the server's private key, or [`OFF`].
    pub tls_key: String,
    /// The file of token hashes and revoked certificates, or [`OFF`].
    pub access_file: String,
    /// Accepts clear-text peers with all rights, even off loopback or when TLS is configured.
    pub insecure: bool,
    /// Bounds of transactions.
    pub transactions: Transactions,
    /// How long outcomes are kept.
    pub retention: Retention,
    /// How long events are kept.
    pub events: Events,
    /// Bounds of sagas.
    pub sagas: Sagas,
    /// The forced log.
    pub log: Log,
    /// The log in PostgreSQL or on etcd; `data_dir` then holds a replica.
    #[serde(alias = "etcd")]
    pub cluster: covenant_cluster::Settings,
    /// Connections and sessions.
    pub sessions: Sessions,
}

/// Bounds of transactions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Transactions {
    /// The deadline of a transaction whose caller gives none.
    pub default_deadline_ms: u64,
    /// The longest deadline a caller may ask for; at most 60,000.
    pub max_deadline_ms: u64,
    /// The maximum number of unfinished transactions.
    pub max_in_progress: usize,
    /// The maximum number of unfinished transactions with a branch at the same participant.
    pub max_in_progress_per_participant: usize,
    /// The maximum size of all operations of undecided transactions; at least `MAX_EXECUTE_BYTES`.
    pub max_in_progress_bytes: usize,
    /// The maximum number of callers that wait for one transaction.
    pub max_attached_callers: usize,
    /// The first pause before a decision is sent again.
    pub retry_base_ms: u64,
    /// The longest pause before a decision is sent again.
    pub retry_cap_ms: u64,
}

/// How long outcomes are kept (section 6).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Retention {
    /// The longest time for which an outcome is retained.
    pub retention_ms: u64,
    /// The maximum number of retained outcomes, including unfinished transactions.
    pub max_retained_outcomes: u64,
    /// The maximum number of retained fences: aborts of ids that never ran.
    pub max_fences: u64,
}

/// How long events stay in the feed, whether or not they are acknowledged (section 12).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Events {
    /// Events older than this are deleted.
    pub retention_ms: u64,
    /// The oldest events are deleted when the feed is larger than this.
    pub max_bytes: u64,
}

/// Bounds of sagas (section 13).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Sagas {
    /// The maximum number of sagas that have not ended.
    pub max_open: usize,
    /// No saga starts while the definitions and histories of the open sagas are larger than this.
    pub max_open_bytes: usize,
    /// The maximum number of retries per second for a participant or service that keeps failing.
    pub retries_per_second: u64,
    /// How long a saga is kept after it has ended.
    pub retention_ms: u64,
    /// The maximum number of ended sagas. Beyond it the oldest are deleted early.
    pub max_retained: u64,
}

impl Sagas {
    pub(crate) fn limits(&self) -> covenant_saga::Limits {
        covenant_saga::Limits {
            max_open: self.max_open,
            max_open_bytes: self.max_open_bytes,
            retries_per_second: self.retries_per_second,
        }
    }
}

impl Default for Sagas {
    fn default() -> Self {
        let limits = covenant_saga::Limits::default();
        Self {
            max_open: limits.max_open,
            max_open_bytes: limits.max_open_bytes,
            retries_per_second: limits.retries_per_second,
            retention_ms: Limits::DEFAULT.retention_ms,
            max_retained: 1_000_000,
        }
    }
}

/// The forced log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Log {
    /// The timeout for opening the log. A log that takes longer is probably corrupt.
    pub open_timeout_ms: u64,
    /// A force that takes longer ends the process: its result is unknown.
    pub force_timeout_ms: u64,
    /// A checkpoint is taken after this many records.
    pub checkpoint_records: u64,
}

/// Connections and sessions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Sessions {
    /// How often an idle connection is pinged.
    pub keep_alive_interval_ms: u64,
    /// A connection that does not answer a ping within this time is closed.
    pub keep_alive_timeout_ms: u64,
    /// The maximum number of participant names.
    pub max_participants: usize,
    /// How long a shutdown (SIGTERM) waits for unfinished transactions.
    pub drain_ms: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            name: String::from("c1"),
            data_dir: PathBuf::from("covenant-data"),
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 7400)),
            metrics_listen: String::from(OFF),
            otlp_endpoint: String::from(OFF),
            tls_dir: String::from(OFF),
            tls_ca: String::from(OFF),
            tls_cert: String::from(OFF),
            tls_key: String::from(OFF),
            access_file: String::from(OFF),
            insecure: false,
            transactions: Transactions::default(),
            retention: Retention::default(),
            events: Events::default(),
            sagas: Sagas::default(),
            log: Log::default(),
            cluster: covenant_cluster::Settings::default(),
            sessions: Sessions::default(),
        }
    }
}

impl Default for Transactions {
    fn default() -> Self {
        let limits = Limits::DEFAULT;
        Self {
            default_deadline_ms: limits.default_deadline_ms,
            max_deadline_ms: limits.max_deadline_ms,
            max_in_progress: limits.max_in_progress,
            max_in_progress_per_participant: limits.max_in_progress_per_participant,
            max_in_progress_bytes: limits.max_in_progress_bytes,
            max_attached_callers: limits.max_attached_callers,
            retry_base_ms: limits.retry_base_ms,
            retry_cap_ms: limits.retry_cap_ms,
        }
    }
}

impl Default for Retention {
    fn default() -> Self {
        let limits = Limits::DEFAULT;
        Self {
            retention_ms: limits.retention_ms,
            max_retained_outcomes: limits.max_retained_outcomes,
            max_fences: limits.max_fences,
        }
    }
}

impl Default for Events {
    fn default() -> Self {
        Self {
            retention_ms: 7 * 86_400_000,
            max_bytes: 1 << 30,
        }
    }
}

impl Default for Log {
    fn default() -> Self {
        Self {
            open_timeout_ms: 60_000,
            force_timeout_ms: 30_000,
            checkpoint_records: 50_000,
        }
    }
}

impl Default for Sessions {
    fn default() -> Self {
        Self {
            keep_alive_interval_ms: 2_000,
            keep_alive_timeout_ms: 3_000,
            max_participants: Limits::DEFAULT.max_participants,
            drain_ms: 10_000,
        }
    }
}

/// A value out of bounds.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("configuration key {key} is {value}; it must be {bound}")]
pub struct ConfigError {
    /// The key, with its table.
    pub key: &'static str,
    /// The rejected value.
    pub value: String,
    /// The allowed values, in words.
    pub bound: String,
}

impl Config {
    /// Checks every bound.
    ///
    /// # Errors
    /// [`ConfigError`] names the first key out of bounds, its value and the bound.
    pub fn validate(&self) -> Result<(), ConfigError> {
        // The key in a message is the path of the field, so the two cannot differ.
        macro_rules! within {
            ($table:ident.$field:ident, $low:expr, $high:expr) => {
                let (value, low, high): (u64, u64, u64) = (self.$table.$field as u64, $low, $high);
                if !(low..=high).contains(&value) {
                    let key = concat!(stringify!($table), ".", stringify!($field));
                    return Err(invalid(key, value, format!("{low} to {high}")));
                }
            };
        }
        Name::new(&self.name).map_err(|why| invalid("name", &self.name, format!("a name ({why})")))?;
        self.metrics_address()?;
        self.collector()?;
        let given = &self.transactions;
        within!(transactions.max_deadline_ms, 1, 60_000);
        within!(transactions.default_deadline_ms, 1, given.max_deadline_ms);
        within!(transactions.max_in_progress, 1, 1_000_000);
        within!(transactions.max_in_progress_per_participant, 1, 1_000_000);
        // The largest transaction must fit.
        let largest = covenant_codec::MAX_EXECUTE_BYTES as u64;
        within!(transactions.max_in_progress_bytes, largest, 64 << 30);
        within!(transactions.max_attached_callers, 1, 10_000);
        within!(transactions.retry_cap_ms, 1, 600_000);
        within!(transactions.retry_base_ms, 1, given.retry_cap_ms);
        // A retained outcome must outlive the longest deadline by more than the clocks' margin (section 6).
        within!(retention.retention_ms, 300_000, 10 * 365 * 86_400_000);
        within!(retention.max_retained_outcomes, 1, 100_000_000);
        within!(retention.max_fences, 1, 100_000_000);
        within!(events.retention_ms, 1_000, 10 * 365 * 86_400_000);
        within!(events.max_bytes, 64 << 10, 64 << 30);
        within!(sagas.max_open, 1, 10_000_000);
        within!(sagas.max_open_bytes, 64 << 10, 16 << 30);
        within!(sagas.retries_per_second, 1, 1_000);
        within!(sagas.retention_ms, 1_000, 10 * 365 * 86_400_000);
        within!(sagas.max_retained, 1, 100_000_000);
        within!(log.open_timeout_ms, 100, 3_600_000);
        within!(log.force_timeout_ms, 100, 3_600_000);
        within!(log.checkpoint_records, 1, 10_000_000);
        within!(cluster.lease_ms, 1_000, 600_000);
        within!(cluster.keep_bytes, 64 << 10, 512 << 20);
        within!(cluster.copies, 1, 9);
        if self.cluster.quota_bytes > 0 {
            within!(cluster.quota_bytes, 1 << 20, 1 << 40);
        }
        if let Some(key) = self.cluster.misplaced_key() {
            return Err(invalid(
                key,
                "set",
                "off, because the user and TLS of PostgreSQL belong in its URL",
            ));
        }
        if self.cluster.is_on() && !self.cluster.is_postgres() && self.cluster.place().is_none() {
            // The text before an @ may contain a password.
            let shown = self.cluster.url.rsplit('@').next().unwrap_or_default();
            let form = "postgres://USER@HOST/DATABASE, etcd://HOST:PORT,HOST:PORT/PREFIX without a user (see cluster.user and cluster.tls_dir), or off";
            return Err(invalid("cluster.url", shown, form));
        }
        if self.cluster.is_exposed() && !self.cluster.insecure && !self.insecure {
            let way = "a directory with etcd's ca.crt, because etcd is on another machine and anybody between could read and \
                       forge decisions; or set cluster.insecure = true";
            return Err(invalid("cluster.tls_dir", &self.cluster.tls_dir, way));
        }
        within!(sessions.keep_alive_interval_ms, 100, 600_000);
        within!(sessions.keep_alive_timeout_ms, 100, 600_000);
        within!(sessions.max_participants, 1, 1_000_000);
        within!(sessions.drain_ms, 0, 3_600_000);
        Ok(())
    }

    /// The absolute path of the data directory, as status and metrics show it.
    pub(crate) fn store(&self) -> String {
        let absolute = std::path::absolute(&self.data_dir);
        absolute.as_ref().unwrap_or(&self.data_dir).display().to_string()
    }

    /// The paths of the server's TLS and access files.
    #[must_use]
    pub fn tls_files(&self) -> covenant_net::Files {
        let path = |text: &String| (![OFF, ""].contains(&&**text)).then(|| PathBuf::from(text));
        let mut files = covenant_net::Files::default();
        (files.dir, files.ca) = (path(&self.tls_dir), path(&self.tls_ca));
        (files.cert, files.key) = (path(&self.tls_cert), path(&self.tls_key));
        files.access = path(&self.access_file);
        files
    }

    pub(crate) fn gate(&self) -> Result<covenant_net::Gate, ConfigError> {
        let credentials = covenant_net::Credentials::load(&self.tls_files());
        let gate = credentials.and_then(|credentials| covenant_net::Gate::new(credentials, self.insecure));
        gate.map_err(|why| invalid("tls_dir", &self.tls_dir, format!("usable ({why})")))
    }

    /// The address that serves metrics; `None` if it is off.
    ///
    /// # Errors
    /// [`ConfigError`] if `metrics_listen` is neither an address nor [`OFF`].
    pub fn metrics_address(&self) -> Result<Option<SocketAddr>, ConfigError> {
        let text = &self.metrics_listen;
        let address = (text != OFF).then(|| text.parse()).transpose();
        address.map_err(|_| {
            let wanted = "an address such as 127.0.0.1:7401, or off";
            invalid("metrics_listen", text, wanted)
        })
    }

    /// The address of the trace collector; `None` if it is off.
    ///
    /// # Errors
    /// [`ConfigError`] if `otlp_endpoint` is neither an address nor [`OFF`].
    pub fn collector(&self) -> Result<Option<&str>, ConfigError> {
        match &*self.otlp_endpoint {
            OFF => Ok(None),
            endpoint if covenant_trace::is_endpoint(endpoint) => Ok(Some(endpoint)),
            other => Err(invalid(
                "otlp_endpoint",
                other,
                "an address such as http://127.0.0.1:4317, or off",
            )),
        }
    }

    /// The machine's bounds.
    #[must_use]
    pub fn limits(&self) -> Limits {
        Limits {
            default_deadline_ms: self.transactions.default_deadline_ms,
            max_deadline_ms: self.transactions.max_deadline_ms,
            max_in_progress: self.transactions.max_in_progress,
            max_in_progress_per_participant: self.transactions.max_in_progress_per_participant,
            max_in_progress_bytes: self.transactions.max_in_progress_bytes,
            max_attached_callers: self.transactions.max_attached_callers,
            max_participants: self.sessions.max_participants,
            max_retained_outcomes: self.retention.max_retained_outcomes,
            max_fences: self.retention.max_fences,
            retention_ms: self.retention.retention_ms,
            retry_base_ms: self.transactions.retry_base_ms,
            retry_cap_ms: self.transactions.retry_cap_ms,
            ..Limits::DEFAULT
        }
    }
}

fn invalid(key: &'static str, value: impl std::fmt::Debug, bound: impl Into<String>) -> ConfigError {
    let (value, bound) = (format!("{value:?}"), bound.into());
    ConfigError { key, value, bound }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_transaction_must_fit_and_a_refusal_names_key_value_and_bound() {
        let mut config = Config::default();
        config.transactions.max_in_progress_bytes = covenant_codec::MAX_EXECUTE_BYTES;
        assert_eq!(config.validate(), Ok(()));
        config.transactions.max_in_progress_bytes -= 1;
        assert_eq!(
            config.validate().unwrap_err().to_string(),
            "configuration key transactions.max_in_progress_bytes is 1048575; it must be 1048576 to 68719476736"
        );
    }
}
