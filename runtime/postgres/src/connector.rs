//! Opens one connection to a server that accepts writes, and sets the timeouts of its session.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::Config;

use crate::{
    CONNECT_TIMEOUT_MS, Connection, Error, Hosts, LOCK_TIMEOUT_MS, PROBE_AFTER_S, SILENCE_MS,
    STATEMENT_TIMEOUT_MS, value,
};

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
pub struct Connector(Hosts);

impl Connector {
    /// Parses an address, without connecting.
    ///
    /// # Errors
    /// If it does not parse. The message never contains the password.
    pub fn new(url: &str) -> Result<Self, Error> {
        Ok(Self(Hosts::parse(url)?))
    }

    /// The hosts of its address.
    #[must_use]
    pub fn hosts(&self) -> &Hosts {
        &self.0
    }

    /// The settings of the first host. Use this instead of the driver's parser, which refuses an address with TLS
    /// files.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.0.all()[0]
    }

    /// Tries each host once.
    ///
    /// # Errors
    /// Why no host could be used.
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
        self.0.connect_to_read().await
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
        self.0.fall_silent().await
    }
}

/// Sets the timeouts and the isolation level, except what the address sets or this version of the server lacks.
///
/// Commits always wait for the disk and the synchronous standbys. That is set even if it is the default, which a reload
/// could change under the session.
pub async fn configure(connection: &Connection, keeps_isolation: bool) -> Result<(), Error> {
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

/// Whether a connection changes its session, or has that of a second one.
pub async fn shares_sessions(
    connection: &Connection,
    second: impl Future<Output = Result<Connection, impl Sized>>,
) -> Result<bool, Error> {
    let session =
        async |of| bounded(async { Ok::<_, Error>(value(of, "SELECT pg_backend_pid()").await?) }).await;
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

/// Gives the server [`CONNECT_TIMEOUT_MS`] to answer.
pub async fn bounded<T, E: From<Error>>(asking: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    let answered = timeout(Duration::from_millis(CONNECT_TIMEOUT_MS), asking).await;
    answered.unwrap_or_else(|_| Err(Error::Silent.into()))
}
