//! Opens one connection to a server that accepts writes, and sets the timeouts of its session.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

pub(crate) use covenant_postgres_login::Hosts;
use covenant_postgres_login::PROBE_AFTER_S;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_postgres::Config;

use crate::limits::{CONNECT_TIMEOUT_MS, LOCK_TIMEOUT_MS, SILENCE_MS, START_WAIT_MS, STATEMENT_TIMEOUT_MS};
use crate::sql::within;
use crate::{Connection, Error};

/// The pause between two attempts to reach the server.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// How often two clients compare their sessions. A busy pooler may hand out the same ones by chance.
const POOLER_ROUNDS: usize = 3;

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
        Ok(Self(Hosts::parse(url)?))
    }

    /// The settings of the first host. Use this instead of the driver's parser, which refuses an address with TLS
    /// files.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.0.all()[0]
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
        Ok(self.0.connect().await?)
    }

    /// Like [`Connector::connect_as_is`], but accepts a login whose transactions are read-only. It skips standbys too.
    ///
    /// # Errors
    /// As [`Connector::connect`].
    pub async fn connect_to_read(&self) -> Result<Connection, Error> {
        Ok(self.0.connect_to_read().await?)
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
        self.0.libpq_variables()
    }

    /// Counts the commits on its connections whose wait for a synchronous standby was cancelled. Such a commit succeeds
    /// with only a warning, although a failover may lose it. The count rises before the statement returns.
    #[must_use]
    pub fn cancelled_waits(&self) -> Arc<AtomicU64> {
        self.0.cancelled_waits()
    }

    /// Completes when the host in use no longer answers a login. Race it against statements, which would hang for ever
    /// on a frozen server.
    pub async fn fall_silent(&self) -> Error {
        self.0.fall_silent().await.into()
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

/// Connects, and tries again for [`START_WAIT_MS`] while the server is unavailable.
pub(crate) async fn wait_for_server(hosts: &Hosts) -> Result<Connection, Error> {
    let until = Instant::now() + Duration::from_millis(START_WAIT_MS);
    let mut last = None;
    while let Ok(connected) = timeout_at(until, hosts.connect()).await {
        match connected.map_err(Error::from) {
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
    Ok(covenant_postgres_login::check_writable(connection).await?)
}

/// Whether a connection changes its session, or has that of a second one.
pub(crate) async fn shares_sessions(
    connection: &Connection,
    second: impl Future<Output = Result<Connection, impl Sized>>,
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

pub(crate) async fn value(connection: &Connection, query: &str) -> Result<String, Error> {
    Ok(covenant_postgres_login::value(connection, query).await?)
}

/// Gives the server [`CONNECT_TIMEOUT_MS`] to answer.
pub(crate) async fn bounded<T>(asking: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let answered = timeout(Duration::from_millis(CONNECT_TIMEOUT_MS), asking).await;
    answered.unwrap_or(Err(Error::Silent))
}
