//! Opens a connection to the first host of an address that can be used.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tokio_postgres::config::{Host, LoadBalanceHosts};
use tokio_postgres::{Config, SimpleQueryMessage};

use crate::parameters::Parameters;
use crate::tls::Tls;
use crate::{CONNECT_TIMEOUT_MS, Connection, Error, PROBE_AFTER_S, SILENCE_MS, address, overridden};

/// Queries that answer `off` if a host can be used.
const IS_READ_ONLY: &str = "SHOW transaction_read_only";
const IS_STANDBY: &str = "SELECT CASE WHEN pg_is_in_recovery() THEN 'on' ELSE 'off' END";

/// The hosts of an address.
pub struct Hosts {
    /// Never empty.
    all: Vec<Config>,
    tls: Tls,
    /// The index of the host that last accepted a connection. It is tried first, because a dead host costs seconds.
    last_good: AtomicUsize,
    /// They are given at the first connection, because a server reads its addresses before it has a log.
    warnings: Vec<String>,
}

impl Hosts {
    /// Parses an address, without connecting.
    ///
    /// # Errors
    /// If it does not parse. The message never contains the password.
    pub fn parse(url: &str) -> Result<Self, Error> {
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

    /// The settings of each host. There is at least one.
    #[must_use]
    pub fn all(&self) -> &[Config] {
        &self.all
    }

    /// The index of the host that is tried first.
    #[must_use]
    pub fn last_good(&self) -> usize {
        self.last_good.load(Ordering::Relaxed)
    }

    /// Lets the next connection try this host last.
    pub fn try_after(&self, index: usize) {
        self.last_good
            .store((index + 1) % self.all.len(), Ordering::Relaxed);
    }

    /// The address's `sslmode`.
    #[must_use]
    pub fn tls_mode(&self) -> &str {
        self.tls.mode()
    }

    /// Counts the commits on its connections whose wait for a synchronous standby was cancelled.
    #[must_use]
    pub fn cancelled_waits(&self) -> Arc<AtomicU64> {
        self.tls.1.clone()
    }

    /// The environment in which a program on libpq connects as the last connection did. It has the password.
    #[must_use]
    pub fn libpq_variables(&self) -> Vec<(String, String)> {
        let mut config = self.all[self.last_good.load(Ordering::Relaxed)].clone();
        let own = &self.tls.0;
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
            ("sslmode", Some(self.tls.mode().into())),
        ];
        let tls = ["sslrootcert", "sslcert", "sslkey"].map(|name| (name, own.get(name).map(Into::into)));
        let variable =
            |(name, value): (&str, Option<String>)| Some((format!("PG{}", name.to_uppercase()), value?));
        all.into_iter().chain(tls).filter_map(variable).collect()
    }

    /// Whether the address declares that the storage keeps commits without the server's fsync.
    #[must_use]
    pub fn is_durable(&self) -> bool {
        self.tls.0.is_durable()
    }

    /// Connects to a host that accepts writes.
    ///
    /// # Errors
    /// If all fail. It prefers to return a permanent error.
    pub async fn connect(&self) -> Result<Connection, Error> {
        self.connect_unless(IS_READ_ONLY).await
    }

    /// Connects to a host that is no standby, even if the login's transactions are read-only.
    ///
    /// # Errors
    /// As [`Hosts::connect`].
    pub async fn connect_to_read(&self) -> Result<Connection, Error> {
        self.connect_unless(IS_STANDBY).await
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

    /// Completes when the host in use stops answering. A frozen server enforces none of the session's timeouts.
    pub async fn fall_silent(&self) -> Error {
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

/// Asks whether the session may write.
///
/// # Errors
/// [`Error::ReadOnly`] if it may not.
pub async fn check_writable(connection: &Connection) -> Result<(), Error> {
    check_off(connection, IS_READ_ONLY).await
}

async fn check_off(connection: &Connection, query: &str) -> Result<(), Error> {
    match &*value(connection, query).await? {
        "off" => Ok(()),
        _ => Err(Error::ReadOnly),
    }
}

/// The first value of a query, as text. It prepares no statement, so it works through any pooler.
///
/// # Errors
/// If the query fails.
pub async fn value(connection: &Connection, query: &str) -> Result<String, tokio_postgres::Error> {
    let messages = connection.simple_query(query).await?;
    let first = messages.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0),
        _ => None,
    });
    Ok(first.unwrap_or_default().to_owned())
}

/// Gives the server [`CONNECT_TIMEOUT_MS`] to answer.
async fn bounded<T>(asking: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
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
