//! Opens one connection to a server that accepts writes, and sets the timeouts of its session.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_postgres::config::{Host, LoadBalanceHosts};
use tokio_postgres::{Config, SimpleQueryMessage};

use crate::limits::{CONNECT_TIMEOUT_MS, LOCK_TIMEOUT_MS, SILENCE_MS, START_WAIT_MS, STATEMENT_TIMEOUT_MS};
use crate::parameters::Parameters;
use crate::sql::within;
use crate::tls::Tls;
use crate::{Connection, Error, address, overridden};

/// TCP keep-alive probes begin after this many seconds of silence, and follow once a second.
const PROBE_AFTER_S: u64 = SILENCE_MS / 2_000;

/// The pause between two attempts to reach the server.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// How often two clients compare their sessions. A busy pooler may hand out the same ones by chance.
const POOLER_ROUNDS: usize = 3;

/// Queries that answer `off` if a host can be used.
const IS_READ_ONLY: &str = "SHOW transaction_read_only";
const IS_STANDBY: &str = "SELECT CASE WHEN pg_is_in_recovery() THEN 'on' ELSE 'off' END";

/// Set after connecting, because PgBouncer refuses start-up `options`. Without the `tcp_` settings the server would
/// keep a lost host's session, and its lock, for two hours.
const SESSION_SETTINGS: [(&str, u64); 8] = [
    ("lock_timeout", LOCK_TIMEOUT_MS),
    ("statement_timeout", STATEMENT_TIMEOUT_MS),
    ("idle_in_transaction_session_timeout", STATEMENT_TIMEOUT_MS),
    ("client_connection_check_interval", LOCK_TIMEOUT_MS),
    ("tcp_keepalives_idle", PROBE_AFTER_S),
    ("tcp_keepalives_interval", 1),
    ("tcp_keepalives_count", PROBE_AFTER_S),
    ("tcp_user_timeout", SILENCE_MS),
];

/// Opens single connections with the passwords, TLS, failover and session timeouts of a participant.
pub struct Connector(pub(crate) Hosts);

impl Connector {
    /// Parses an address, without connecting.
    ///
    /// # Errors
    /// If it does not parse. The message never contains the password.
    pub fn new(url: &str) -> Result<Self, Error> {
        Hosts::parse(url).map(Self)
    }

    /// The settings of the first host. Use this instead of the driver's parser, which refuses an address with TLS
    /// files.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.0.all[0]
    }

    /// Tries each host once. [`Check::connect`](crate::Check::connect) also checks the database.
    ///
    /// # Errors
    /// [`Error::is_away`] tells whether a later attempt may succeed.
    pub async fn connect(&self) -> Result<Connection, Error> {
        let connection = self.0.connect().await?;
        bounded(configure(&connection, true)).await?;
        Ok(connection)
    }

    /// Like [`Connector::connect`], but changes no setting of the session.
    ///
    /// # Errors
    /// As [`Connector::connect`].
    pub async fn connect_as_is(&self) -> Result<Connection, Error> {
        self.0.connect().await
    }

    /// Like [`Connector::connect_as_is`], but accepts a login whose transactions are read-only. It skips standbys too.
    ///
    /// # Errors
    /// As [`Connector::connect`].
    pub async fn connect_to_read(&self) -> Result<Connection, Error> {
        self.0.connect_unless(IS_STANDBY).await
    }

    /// Whether the address is that of a pooler which shares sessions between its clients.
    ///
    /// # Errors
    /// As [`Connector::connect`].
    pub async fn shares_sessions(&self) -> Result<bool, Error> {
        shares_sessions(&self.connect_to_read().await?, self.connect_to_read()).await
    }

    /// The environment in which a program on libpq connects as the last connection did. It has the password.
    #[must_use]
    pub fn libpq_variables(&self) -> Vec<(String, String)> {
        let mut config = self.0.all[self.0.last_good.load(Ordering::Relaxed)].clone();
        let own = &self.0.tls.0;
        own.fill_in_password(&mut config);
        let host = |host: &Host| match host {
            Host::Tcp(name) => name.clone(),
            Host::Unix(path) => path.display().to_string(),
        };
        let word = |value: &dyn std::fmt::Debug| Some(format!("{value:?}").to_lowercase());
        let all = [
            (
                "host",
                Some(config.get_hosts().first().map(host).unwrap_or_default()),
            ),
            (
                "hostaddr",
                Some(
                    config
                        .get_hostaddrs()
                        .first()
                        .map(ToString::to_string)
                        .unwrap_or_default(),
                ),
            ),
            (
                "port",
                Some(config.get_ports().first().unwrap_or(&5432).to_string()),
            ),
            ("user", config.get_user().map(Into::into)),
            (
                "password",
                config
                    .get_password()
                    .map(|bytes| String::from_utf8_lossy(bytes).into()),
            ),
            ("database", config.get_dbname().map(Into::into)),
            ("options", config.get_options().map(Into::into)),
            ("channelbinding", word(&config.get_channel_binding())),
            ("sslnegotiation", word(&config.get_ssl_negotiation())),
            ("targetsessionattrs", Some("any".into())),
            ("sslmode", Some(self.0.tls.mode().into())),
        ];
        let tls = ["sslrootcert", "sslcert", "sslkey"].map(|name| (name, own.get(name).map(Into::into)));
        let variable =
            |(name, value): (&str, Option<String>)| Some((format!("PG{}", name.to_uppercase()), value?));
        all.into_iter().chain(tls).filter_map(variable).collect()
    }

    /// Counts the commits on its connections whose wait for a synchronous standby was cancelled. Such a commit succeeds
    /// with only a warning, although a failover may lose it. The count rises before the statement returns.
    #[must_use]
    pub fn cancelled_waits(&self) -> Arc<AtomicU64> {
        self.0.tls.1.clone()
    }

    /// Completes when the host in use no longer answers a login. Race it against statements, which would hang for ever
    /// on a frozen server.
    pub async fn fall_silent(&self) -> Error {
        self.0.fall_silent().await
    }

    /// Gives up `work` after `limit_ms`, or sooner if the whole server freezes. Drop its connection then.
    ///
    /// # Errors
    /// [`Error::Unanswered`], [`Error::Silent`], or the error of `work`.
    pub async fn watch<T, E: Into<Error>>(
        &self,
        limit_ms: u64,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Error> {
        tokio::select! {
            result = within(limit_ms, work) => result,
            silent = self.fall_silent() => Err(silent),
        }
    }
}

/// The hosts of an address.
pub(crate) struct Hosts {
    /// Never empty.
    all: Vec<Config>,
    tls: Tls,
    /// The index of the host that last accepted a connection. It is tried first, because a dead host costs seconds.
    last_good: AtomicUsize,
    /// They are given at the first connection, because a server reads its addresses before it has a log.
    warnings: Vec<String>,
}

impl Hosts {
    pub(crate) fn parse(url: &str) -> Result<Self, Error> {
        let (parameters, given) = Parameters::take_from(url)?;
        let tls = Tls::new(parameters)?;
        let mut hosts = match given.get_hosts().len().max(given.get_hostaddrs().len()) {
            0 | 1 => vec![given],
            count => (0..count).map(|index| one_host(&given, index)).collect(),
        };
        for host in &mut hosts {
            // Half the timeout, because a name may have a second IP address.
            host.connect_timeout(Duration::from_millis(CONNECT_TIMEOUT_MS / 2))
                .application_name("covenant")
                .tcp_user_timeout(Duration::from_millis(SILENCE_MS))
                .keepalives_idle(Duration::from_secs(PROBE_AFTER_S))
                .keepalives_interval(Duration::from_secs(1));
        }
        Ok(Self {
            all: hosts,
            tls,
            last_good: AtomicUsize::new(0),
            warnings: overridden::find(&address::settings(url)?, |name| std::env::var(name).ok()),
        })
    }

    pub(crate) fn is_durable(&self) -> bool {
        self.tls.0.is_durable()
    }

    /// Connects to a host that accepts writes. If all fail, it prefers to return a permanent error.
    pub(crate) async fn connect(&self) -> Result<Connection, Error> {
        self.connect_unless(IS_READ_ONLY).await
    }

    async fn connect_unless(&self, query: &str) -> Result<Connection, Error> {
        overridden::warn(&self.warnings);
        let mut failure = Error::Silent;
        let first = match self.all[0].get_load_balance_hosts() {
            LoadBalanceHosts::Random => getrandom::u32().unwrap_or(0) as usize % self.all.len(),
            _ => self.last_good.load(Ordering::Relaxed),
        };
        for index in (first..self.all.len()).chain(0..first) {
            match bounded(log_in(&self.all[index], &self.tls, query)).await {
                Ok(connection) => {
                    self.last_good.store(index, Ordering::Relaxed);
                    return Ok(connection);
                }
                Err(error) if failure.is_away() => failure = error,
                Err(_) => {}
            }
        }
        Err(failure)
    }

    /// Connects, and tries again for [`START_WAIT_MS`] while the server is unavailable.
    pub(crate) async fn wait_for_server(&self) -> Result<Connection, Error> {
        let until = Instant::now() + Duration::from_millis(START_WAIT_MS);
        let mut last = None;
        while let Ok(connected) = timeout_at(until, self.connect()).await {
            match connected {
                Err(error) if error.is_away() && Instant::now() < until => {
                    if last.is_none() {
                        tracing::warn!("{error}; waiting up to {START_WAIT_MS} ms");
                    }
                    last = Some(error);
                }
                connected => return connected,
            }
            sleep(RETRY_PAUSE).await;
        }
        Err(last.unwrap_or(Error::Silent))
    }

    /// Completes when the host in use stops answering. A frozen server enforces none of the session's timeouts.
    pub(crate) async fn fall_silent(&self) -> Error {
        let host = &self.all[self.last_good.load(Ordering::Relaxed)];
        loop {
            sleep(Duration::from_millis(CONNECT_TIMEOUT_MS)).await;
            if let Err(Error::Silent) = bounded(log_in(host, &self.tls, IS_READ_ONLY)).await {
                return Error::Silent;
            }
        }
    }
}

/// Extracts one host. Each is tried separately, because the driver would wait for ever on a host that accepts and stays
/// silent.
fn one_host(all: &Config, index: usize) -> Config {
    let mut one = Config::new();
    all.get_hosts().get(index).map(|host| match host {
        Host::Tcp(name) => one.host(name),
        Host::Unix(path) => one.host_path(path),
    });
    all.get_hostaddrs().get(index).map(|ip| one.hostaddr(*ip));
    let ports = all.get_ports();
    ports.get(index).or(ports.first()).map(|port| one.port(*port));
    all.get_user().map(|user| one.user(user));
    all.get_password().map(|password| one.password(password));
    all.get_dbname().map(|name| one.dbname(name));
    all.get_options().map(|options| one.options(options));
    one.ssl_negotiation(all.get_ssl_negotiation())
        .load_balance_hosts(all.get_load_balance_hosts())
        .channel_binding(all.get_channel_binding());
    one
}

async fn log_in(config: &Config, tls: &Tls, query: &str) -> Result<Connection, Error> {
    let connection = Box::pin(tls.log_in(config.clone())).await?;
    check_off(&connection, query).await?;
    Ok(connection)
}

/// Sets [`SESSION_SETTINGS`] and the isolation level, except what the address sets or this version of the server lacks.
///
/// Commits always wait for the disk and the synchronous standbys. That is set even if it is the default, which a reload
/// could change under the session.
pub(crate) async fn configure(connection: &Connection, keeps_isolation: bool) -> Result<(), Error> {
    let mut values = Vec::from(SESSION_SETTINGS.map(|(name, value)| format!("('{name}', '{value}')")));
    if !keeps_isolation {
        values.push("('default_transaction_isolation', 'read committed')".into());
    }
    let set = format!(
        "SELECT set_config(name, wanted, false) FROM (VALUES {}) AS w (name, wanted) \
         JOIN pg_settings USING (name) WHERE source <> 'client'; \
         SELECT set_config('synchronous_commit', \
         CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, false)",
        values.join(", ")
    );
    Ok(connection.batch_execute(&set).await?)
}

pub(crate) async fn check_writable(connection: &Connection) -> Result<(), Error> {
    check_off(connection, IS_READ_ONLY).await
}

async fn check_off(connection: &Connection, query: &str) -> Result<(), Error> {
    match &*value(connection, query).await? {
        "off" => Ok(()),
        _ => Err(Error::ReadOnly),
    }
}

/// Whether a connection changes its session, or has that of a second one.
pub(crate) async fn shares_sessions(
    connection: &Connection,
    second: impl Future<Output = Result<Connection, Error>>,
) -> Result<bool, Error> {
    let session = async |of| bounded(value(of, "SELECT pg_backend_pid()")).await;
    let own = session(connection).await?;
    // A server or pooler that has no session for a second client shares none.
    let other = second.await.ok();
    let mut is_shared = false;
    for _ in 0..POOLER_ROUNDS {
        if let Some(other) = &other {
            is_shared |= session(other).await? == own;
        }
        is_shared |= session(connection).await? != own;
    }
    Ok(is_shared)
}

/// The first value of a query, as text. It prepares no statement, so it works through any pooler.
pub(crate) async fn value(connection: &Connection, query: &str) -> Result<String, Error> {
    let messages = connection.simple_query(query).await?;
    let first = messages.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0),
        _ => None,
    });
    Ok(first.unwrap_or_default().to_owned())
}

/// Gives the server [`CONNECT_TIMEOUT_MS`] to answer.
pub(crate) async fn bounded<T>(asking: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let answered = timeout(Duration::from_millis(CONNECT_TIMEOUT_MS), asking).await;
    answered.unwrap_or(Err(Error::Silent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn hosts_are_tried_in_order_unless_the_address_asks_for_chance() {
        for (choice, expected) in [("disable", [true, false]), ("random", [true, true])] {
            let mut tried_first = [false; 2];
            for _ in 0..40 {
                let bind = async || tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
                let servers = [bind().await, bind().await];
                let [a, b] = servers.each_ref().map(|one| one.local_addr().unwrap());
                let url = format!("postgresql://u:p@{a},{b}/d?load_balance_hosts={choice}");
                let hosts = Hosts::parse(&url).unwrap();
                tokio::select! {
                    _ = hosts.connect() => panic!("no host was tried"),
                    _ = servers[0].accept() => tried_first[0] = true,
                    _ = servers[1].accept() => tried_first[1] = true,
                }
            }
            assert_eq!(tried_first, expected, "{choice}");
        }
    }

    #[test]
    fn an_unescaped_at_sign_is_refused_in_a_password_and_nowhere_else() {
        for password in ["p@ss", "p@s/s", "p@s:s", "p@s?s", "p@s?s=s", "p@"] {
            let parsed = Hosts::parse(&format!("postgresql://u:{password}@h/d"));
            assert!(matches!(parsed, Err(Error::UnescapedPassword)), "{password}");
        }
        assert!(Hosts::parse("postgresql://u:p@h/a@b?application_name=c@d").is_ok());
    }
}
