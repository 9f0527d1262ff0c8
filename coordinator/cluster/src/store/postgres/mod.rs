//! Keeps the log in the schema `covenant_log` of a PostgreSQL database. `schema.sql` has its tables and functions.

mod check;
mod text;
mod watch;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use covenant_postgres_login::error::said;
use covenant_postgres_login::{Connection, Hosts};
use covenant_proto::log::v1::ImageChange;
use futures_util::future::join3;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_postgres::config::{Config, Host};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{Row, SimpleQueryMessage};
pub(super) use watch::Watch;

use crate::store::{Answer, Request};
use crate::{Error, Settings, lock};

const SCHEMA: &str = concat!(include_str!("schema.sql"), include_str!("server.sql"));

/// Finds the function of 0.1.6, which fails on Aurora and misses a restore on Neon.
const OUTDATED: &str = "SELECT 1 FROM pg_proc WHERE oid = to_regprocedure('covenant_log.server()') \
    AND strpos(prosrc, 'neon.timeline_id') = 0";

/// The most batches that one statement deletes. Each has up to a megabyte.
const DELETED_BATCHES: usize = 200;

/// One for each task of a member. A caller that has stopped waiting still counts until its call ends.
const MAX_CALLS: usize = 8;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The most values in one page, which then has up to 4 MiB.
const PAGE_VALUES: usize = 1_024;

#[derive(Clone)]
pub(crate) struct Postgres(Arc<Sessions>);

struct Sessions {
    runtime: &'static Handle,
    hosts: Hosts,
    names: Vec<String>,
    allows_async: bool,
    calls: Arc<Semaphore>,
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

/// The offset in a key of the state. A statement that reads it by itself is right on any copy of the log.
fn offset_of(key: &str) -> String {
    format!(
        "(SELECT ((entries #>> '{{state:{key},value}}')::jsonb ->> 'offset')::bigint FROM covenant_log.document \
         WHERE part = 'state' ORDER BY revision DESC LIMIT 1)"
    )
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
            allows_async: settings.allow_async_standbys,
            calls: Arc::new(Semaphore::new(MAX_CALLS)),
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

    /// The folded values that follow a key, in the order of their keys.
    pub(crate) async fn values_after(&self, key: Vec<u8>) -> Result<Vec<ImageChange>, Error> {
        let change = |row: &Row| {
            let (space, key) = row.get::<_, &[u8]>(0).split_first().unwrap_or((&u8::MAX, &[]));
            ImageChange {
                space: (*space).into(),
                key: key.to_vec(),
                value: Some(row.get(1)),
                with_previous: false,
            }
        };
        let page = format!(
            "SELECT key, bytes FROM covenant_log.value WHERE key > $1 ORDER BY key LIMIT {PAGE_VALUES}"
        );
        let begin = format!(
            "BEGIN; {}; SET LOCAL idle_in_transaction_session_timeout = '5s'",
            text::LIMITS
        );
        self.call(move |connection| async move {
            let after = [(&key as _, Type::BYTEA)];
            let (begun, rows, ended) = join3(
                connection.batch_execute(&begin),
                connection.query_typed(&page, &after),
                connection.batch_execute("COMMIT"),
            )
            .await;
            (
                begun
                    .and(ended)
                    .and(rows)
                    .map(|rows| rows.iter().map(change).collect()),
                connection,
            )
        })
        .await
    }

    /// Brings the log's functions up to date. Coordinators of 0.1.6 can use the new ones.
    pub(crate) async fn update_functions(&self) -> Result<(), Error> {
        if !self.texts(OUTDATED).await?.is_empty()
            && let Err(error) = self.texts(include_str!("server.sql")).await
        {
            tracing::warn!(
                "the function covenant_log.server() was not updated, which matters on Aurora and Neon: {error}"
            );
        }
        Ok(())
    }

    /// H14: deletes some batches of a log that this one has replaced, and returns whether there were any.
    pub(crate) async fn delete_replaced(&self) -> Result<bool, Error> {
        self.delete_batches(&format!("position < {}", offset_of("start")))
            .await
    }

    /// H14: the same for interrupted uploads, which lie between the log's end and this offset.
    pub(crate) async fn delete_uploads_below(&self, offset: u64) -> Result<bool, Error> {
        self.delete_batches(&format!(
            "position >= {} AND position < {offset}",
            offset_of("head")
        ))
        .await
    }

    async fn delete_batches(&self, condition: &str) -> Result<bool, Error> {
        let delete = format!(
            "DELETE FROM covenant_log.batch WHERE position = ANY (ARRAY(SELECT position FROM covenant_log.batch \
             WHERE {condition} ORDER BY position LIMIT {DELETED_BATCHES})) RETURNING 1"
        );
        Ok(!self.texts(&delete).await?.is_empty())
    }

    /// Logs in anew. The open connections outlast a change of the password.
    pub(crate) async fn test_login(&self) -> Result<(), String> {
        self.0
            .hosts
            .connect()
            .await
            .map(drop)
            .map_err(|why| why.to_string())
    }

    /// The values in the first column of a query.
    async fn texts(&self, query: &str) -> Result<Vec<String>, Error> {
        let query = format!("{}; {query}", text::LIMITS);
        let ask = |connection: Connection| async move { (connection.simple_query(&query).await, connection) };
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
        let turn = Arc::clone(&sessions.calls).acquire_owned().await;
        let call = async move {
            // A refused login says nothing about the open connections, which may be all that still works.
            let connection = sessions.connection().await?;
            let result = sessions.call(connection, work).await;
            drop(turn);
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
    async fn connection(&self) -> Result<Connection, String> {
        match std::iter::from_fn(|| lock(&self.idle).pop()).find(|one| !one.is_closed()) {
            Some(connection) => Ok(connection),
            None => self.hosts.connect().await.map_err(|why| why.to_string()),
        }
    }

    async fn call<T, F>(
        &self,
        connection: Connection,
        work: impl FnOnce(Connection) -> F,
    ) -> Result<T, String>
    where
        F: Future<Output = (Result<T, tokio_postgres::Error>, Connection)>,
    {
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
                return "a lock on its tables is not released; look in pg_stat_activity for its holder, which may be a commit with \
                    the wait event SyncRep".to_owned();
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
