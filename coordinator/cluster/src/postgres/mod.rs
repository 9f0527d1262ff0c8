//! Keeps the log in the schema `covenant_log` of a PostgreSQL database. `schema.sql` has its tables and functions.

mod check;
mod text;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use covenant_postgres_login::error::said;
use covenant_postgres_login::{Connection, Hosts};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_postgres::config::{Config, Host};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{Row, SimpleQueryMessage};

use crate::store::{Answer, Request};
use crate::{Error, Settings, lock};

const SCHEMA: &str = include_str!("schema.sql");

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The most values in one page, which then has up to 4 MiB.
const PAGE_VALUES: usize = 1_024;

#[derive(Clone)]
pub(crate) struct Postgres(Arc<Sessions>);

struct Sessions {
    runtime: &'static Handle,
    hosts: Hosts,
    names: Vec<String>,
    /// Each of a member's few tasks makes one call at a time, so this needs no limit.
    idle: Mutex<Vec<Connection>>,
}

fn name(config: &Config) -> String {
    let host = match (config.get_hosts().first(), config.get_hostaddrs().first()) {
        (Some(Host::Tcp(name)), _) => name.to_ascii_lowercase(),
        (Some(Host::Unix(directory)), _) => directory.display().to_string(),
        (None, address) => address.map(ToString::to_string).unwrap_or_default(),
    };
    format!("{host}:{}", config.get_ports().first().unwrap_or(&5432))
}

fn hosts(url: &str) -> Result<Hosts, Error> {
    let hosts =
        Hosts::parse(url).map_err(|why| Error::Settings(format!("the log's URL or password file: {why}")))?;
    let first = &hosts.all()[0];
    if first.get_hosts().is_empty() && first.get_hostaddrs().is_empty() {
        let why = "the log's URL names no host; give postgres://USER@HOST:PORT/DATABASE";
        return Err(Error::Settings(why.to_owned()));
    }
    Ok(hosts)
}

impl Postgres {
    pub(crate) fn new(settings: &Settings, runtime: &'static Handle) -> Result<Self, Error> {
        let hosts = hosts(&settings.url_with_password_file())?;
        Ok(Self(Arc::new(Sessions {
            runtime,
            names: hosts.all().iter().map(name).collect(),
            hosts,
            idle: Mutex::default(),
        })))
    }

    /// The URL for people. It is made anew from the hosts and the database, so it cannot contain a password.
    pub(crate) fn shown(&self) -> String {
        let first = &self.0.hosts.all()[0];
        let database = first.get_dbname().or(first.get_user()).unwrap_or_default();
        format!(
            "postgres://{}/{database}",
            self.0.names.join(",").replace('/', "%2F")
        )
    }

    pub(crate) async fn run(&self, request: Request) -> Result<Answer, Error> {
        let answer = self.ask(&request).await?;
        if request.creates && answer.place.is_none() {
            self.call(|connection| async move { (connection.batch_execute(SCHEMA).await, connection) })
                .await?;
            return self.ask(&request).await;
        }
        // A commit is visible before the standbys have it if its wait was cancelled, or the server has restarted. A
        // replica with such a batch would take a lossless failover for a loss.
        let confirmation = Request {
            confirms: true,
            ..Request::default()
        };
        if !answer.batches.is_empty() && self.ask(&confirmation).await?.place != answer.place {
            return Err(Error::Database("it has failed over just now".to_owned()));
        }
        Ok(answer)
    }

    /// The answer is empty if the database has no log.
    async fn ask(&self, request: &Request) -> Result<Answer, Error> {
        let query = text::query(request);
        let ask = |connection: Connection| async move {
            let is_missing = |error: &tokio_postgres::Error| {
                let codes = [SqlState::INVALID_SCHEMA_NAME, SqlState::UNDEFINED_FUNCTION];
                // An error inside one of our functions has a context.
                error
                    .as_db_error()
                    .is_some_and(|one| codes.contains(one.code()) && one.where_().is_none())
            };
            let answer = match connection.simple_query(&query).await {
                Err(error) if is_missing(&error) && query.starts_with("BEGIN") => {
                    connection.simple_query("ROLLBACK").await
                }
                Err(error) if is_missing(&error) => Ok(Vec::new()),
                answer => answer,
            };
            (answer, connection)
        };
        text::answer(&self.call(ask).await?, &self.0.names)
    }

    /// The folded values that follow a key, in the order of their keys. Each row has a key and its value.
    pub(crate) async fn values_after(&self, key: Vec<u8>) -> Result<Vec<Row>, Error> {
        let page = format!(
            "SELECT key, bytes FROM covenant_log.value WHERE key > $1 ORDER BY key LIMIT {PAGE_VALUES}"
        );
        self.call(|connection| async move {
            (
                connection.query_typed(&page, &[(&key, Type::BYTEA)]).await,
                connection,
            )
        })
        .await
    }

    /// The values in the first column of a query.
    async fn texts(&self, query: &'static str) -> Result<Vec<String>, Error> {
        let ask =
            move |connection: Connection| async move { (connection.simple_query(query).await, connection) };
        let text = |message| match message {
            SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
            _ => None,
        };
        Ok(self.call(ask).await?.into_iter().filter_map(text).collect())
    }

    /// Runs `work` as a task of its own, so that a caller which stops waiting costs no connection.
    async fn call<T, F>(&self, work: impl FnOnce(Connection) -> F + Send + 'static) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = (Result<T, tokio_postgres::Error>, Connection)> + Send,
    {
        let sessions = Arc::clone(&self.0);
        let call = async move {
            let result = sessions.call(work).await;
            if result.is_err() {
                // The others may lead to a server that is no longer the primary.
                lock(&sessions.idle).clear();
            }
            result
        };
        let ended = self.0.runtime.spawn(call).await;
        ended
            .unwrap_or_else(|error| Err(error.to_string()))
            .map_err(Error::Database)
    }
}

impl Sessions {
    async fn call<T, F>(&self, work: impl FnOnce(Connection) -> F) -> Result<T, String>
    where
        F: Future<Output = (Result<T, tokio_postgres::Error>, Connection)>,
    {
        let idle = std::iter::from_fn(|| lock(&self.idle).pop()).find(|one| !one.is_closed());
        let connection = match idle {
            Some(connection) => connection,
            None => self.hosts.connect().await.map_err(|why| why.to_string())?,
        };
        let host = self.hosts.last_good();
        let cancelled = self.hosts.cancelled_waits();
        let before = cancelled.load(Ordering::SeqCst);
        // A primary that was replaced may still accept logins, while none of its commits ends.
        let late = |_| {
            self.hosts.try_after(host);
            format!(
                "it did not answer within {CALL_TIMEOUT:?}: it hangs, or a commit waits for a synchronous standby; look at \
                 pg_stat_activity and pg_stat_replication"
            )
        };
        let (result, connection) = timeout(CALL_TIMEOUT, work(connection)).await.map_err(late)?;
        let answer = result.map_err(|error| {
            if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) {
                self.hosts.try_after(host);
                return "an earlier commit has not ended; look for the wait event SyncRep in pg_stat_activity".to_owned();
            }
            said(&error)
        })?;
        if cancelled.load(Ordering::SeqCst) != before {
            return Err("a commit's wait for the synchronous standbys was cancelled".to_owned());
        }
        lock(&self.idle).push(connection);
        Ok(answer)
    }
}
