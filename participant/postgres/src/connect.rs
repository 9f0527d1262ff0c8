//! Waits for a server that is away, and watches one that may freeze.

use std::time::Duration;

use covenant_postgres_login::Connector;
pub(crate) use covenant_postgres_login::{Hosts, bounded};
use tokio::time::{Instant, sleep, timeout_at};

use crate::limits::START_WAIT_MS;
use crate::sql::within;
use crate::{Connection, Error};

/// The pause between two attempts to reach the server.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(500);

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

pub(crate) async fn check_writable(connection: &Connection) -> Result<(), Error> {
    Ok(covenant_postgres_login::check_writable(connection).await?)
}

pub(crate) async fn value(connection: &Connection, query: &str) -> Result<String, Error> {
    Ok(covenant_postgres_login::value(connection, query).await?)
}

/// Gives up `work` after `limit_ms`, or sooner if the whole server freezes. Drop its connection then.
///
/// # Errors
/// [`Error::Unanswered`], [`Error::Silent`], or the error of `work`.
pub async fn watch<T, E: Into<Error>>(
    connector: &Connector,
    limit_ms: u64,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, Error> {
    tokio::select! {
        result = within(limit_ms, work) => result,
        silent = connector.fall_silent() => Err(silent.into()),
    }
}
