//! Serves actions on PostgreSQL, several at a time.

use covenant_postgres::{ANSWER_TIMEOUT_MS, Check, Connection, Purpose};
use covenant_postgres_login::Connector;
use covenant_proto::v1::{ActionAnswer, ActionOutcome};
use futures_util::{FutureExt, TryFutureExt};
use tokio::sync::Mutex;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};

use crate::barrier::{self, Database, Report, Row, Value, answer, statement};
use crate::session;
use crate::store::{Bounds, Columns, Store};
use crate::{Action, Answer, Error, Failure};

/// How long one delivery may take with all of the handler's statements, in milliseconds. Its answer is then UNKNOWN.
const DELIVERY_TIMEOUT_MS: u64 = 300_000;

/// A service's actions. The methods must not block the thread, nor commit or roll back `tx`.
pub trait Handler: Send + Sync + 'static {
    /// Carries out an action, or an undo, in `tx`. It may answer `Refused` after a statement has failed.
    fn act(&self, tx: &Client, action: &Action) -> impl Future<Output = Result<Answer, Failure>> + Send;

    /// Withdraws an accepted action. Return true only if it will never have an effect. False rolls the writes back.
    fn withdraw(&self, _tx: &Client, _action: &Action) -> impl Future<Output = Result<bool, Failure>> + Send {
        async { Ok(false) }
    }
}

/// Serves the actions of `name` for the coordinator at `http://HOST:PORT`, until the future is dropped.
///
/// # Errors
/// Only permanent errors, such as a bad name, address or password.
pub async fn serve(name: &str, coordinator: &str, url: &str, handler: impl Handler) -> Result<(), Error> {
    let service = Service {
        connector: Connector::new(url).map_err(covenant_postgres::Error::from)?,
        check: Check::new(Purpose::Actions),
        idle: Mutex::default(),
        joined_as: Mutex::default(),
        handler,
    };
    session::serve(name, coordinator, service).await
}

/// Ends an accepted action as `Done` or `Refused`, in the caller's transaction. Returns false for a repeat.
///
/// # Errors
/// [`Error::NotAccepted`], [`Error::Completed`], [`Error::Invalid`], [`Error::NoTransaction`], or a database error.
pub async fn complete(tx: &Client, key: &str, answer: Answer) -> Result<bool, Error> {
    // The server refuses a savepoint outside a transaction.
    match tx
        .batch_execute("SAVEPOINT covenant_complete; RELEASE covenant_complete")
        .await
    {
        Ok(()) => barrier::complete(tx, key, answer).await,
        Err(error) if error.code() == Some(&SqlState::NO_ACTIVE_SQL_TRANSACTION) => Err(Error::NoTransaction),
        Err(error) => Err(error.into()),
    }
}

impl Database for Client {
    /// It sets `synchronous_commit` itself, because a pooler in transaction mode keeps no settings of a session.
    const BEGIN: &'static str = "BEGIN ISOLATION LEVEL READ COMMITTED; \
        SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') <> 'remote_apply'";

    async fn batch(&self, sql: &str) -> Result<(), Error> {
        Ok(self.batch_execute(sql).await?)
    }

    async fn run(&self, name: &str, values: &[Value<'_>]) -> Result<Vec<Row>, Error> {
        let values: Vec<_> = values.iter().map(typed).collect();
        let rows = self.query_typed(statement(name), &values).await?;
        let columns = rows.iter().map(|r| {
            (
                r.get(0),
                r.get(1),
                r.get(2),
                r.get(3),
                r.get(4),
                r.get(5),
                r.get(6),
            )
        });
        Ok(columns.map(Row::new).collect())
    }
}

fn typed<'a>(value: &'a Value<'_>) -> (&'a (dyn ToSql + Sync), Type) {
    match value {
        Value::Text(text) => (text, Type::TEXT),
        Value::Blob(bytes) => (bytes, Type::BYTEA),
        Value::Number(number) => (number, Type::INT8),
    }
}

struct Service<H> {
    connector: Connector,
    check: Check,
    /// The pool. A connection returns to it only after its transaction has ended; dropping one earlier rolls back.
    idle: Mutex<Vec<Connection>>,
    /// The name and the barrier that the coordinator was told.
    joined_as: Mutex<Option<(String, String)>>,
    handler: H,
}

impl<H> Service<H> {
    async fn connection(&self) -> Result<Connection, Error> {
        let reused = {
            let mut idle = self.idle.lock().await;
            std::iter::from_fn(|| idle.pop()).find(|db| !db.is_closed())
        };
        if let Some(db) = reused {
            self.check.repeat(&db).await?;
            return Ok(db);
        }
        let db = Box::pin(self.check.connect(&self.connector)).await?;
        // The address may now lead to a different database, which lacks this session's barrier rows.
        let joined_as = self.joined_as.lock().await.clone();
        if let Some((name, barrier)) = joined_as {
            let new_id = uuid::Uuid::new_v4().to_string();
            if self.watched(identify(&db, &name, &new_id)).await??.1 != barrier {
                return Err(Error::Invalid(format!(
                    "the address of {name} leads to another database than before; bring that back, or restart the service"
                )));
            }
        }
        Ok(db)
    }

    /// Gives up the work if the server or the session freezes.
    fn watched<T>(&self, work: impl Future<Output = T>) -> impl Future<Output = Result<T, Error>> {
        self.watched_for(ANSWER_TIMEOUT_MS, work)
    }

    fn watched_for<T>(
        &self,
        limit_ms: u64,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = Result<T, Error>> {
        // Boxed, because the future of a handler is large, and each layer around it would hold another copy.
        let work = Box::pin(work).map(Ok::<_, covenant_postgres::Error>);
        covenant_postgres::watch(&self.connector, limit_ms, work).err_into()
    }
}

async fn identify(db: &Client, name: &str, id: &str) -> Result<(String, String), Error> {
    let exists = "SELECT to_regclass('covenant_barrier_id') IS NOT NULL";
    let has_tables: bool = db.query_typed_one(exists, &[]).await?.get(0);
    db.batch(<Client as Database>::BEGIN).await?;
    if !has_tables {
        // Processes that start together take turns.
        let lock = "SELECT pg_advisory_xact_lock(hashtext('covenant_barrier'))";
        db.batch(&format!("{lock}; {}", statement("tables"))).await?;
    }
    let values = [Value::Text(name), Value::Text(id)];
    let values = values.each_ref().map(typed);
    let stored = db.query_typed_one(statement("identify"), &values).await?;
    db.batch("COMMIT").await?;
    Ok((stored.get(0), stored.get(1)))
}

impl<H: Handler> Store for Service<H> {
    async fn identify(&self, name: String, id: String) -> Result<(String, String), Error> {
        let joined_as = self.joined_as.lock().await.clone();
        let db = match (self.connection().await, joined_as) {
            // A service that has run stays up when the check fails, and gives the finding in its answers.
            (Err(Error::Connect(error)), Some(stored)) if !error.is_away() => return Ok(stored),
            (db, _) => db?,
        };
        let stored = self.watched(identify(&db, &name, &id)).await??;
        *self.joined_as.lock().await = Some(stored.clone());
        Ok(stored)
    }

    async fn deliver(&self, action: Action) -> ActionAnswer {
        let db = match self.connection().await {
            Ok(db) => db,
            Err(error) => return answer(ActionOutcome::NotDone, &error.to_string()),
        };
        let tx: &Client = &db;
        let act = async { self.handler.act(tx, &action).await };
        let withdraw = async { self.handler.withdraw(tx, &action).await };
        let delivery = barrier::deliver(tx, &action, act, withdraw);
        let given = self.watched_for(DELIVERY_TIMEOUT_MS, delivery).await;
        let given = given.unwrap_or_else(|error| answer(ActionOutcome::Unknown, &error.to_string()));
        // After a failure the server may have become a standby: a new connection finds the primary.
        if !barrier::is_failure(&given) {
            self.idle.lock().await.push(db);
        }
        given
    }

    async fn history(&self, (from, below, after, limit): Bounds) -> Result<Vec<Columns>, Error> {
        let db = self.connection().await?;
        let values = [
            Value::Text(&from),
            Value::Text(&below),
            Value::Text(&after),
            Value::Number(limit),
        ];
        let values: Vec<_> = values.iter().map(typed).collect();
        let rows = self
            .watched(db.query_typed(statement("history"), &values))
            .await??;
        self.idle.lock().await.push(db);
        Ok(rows
            .iter()
            .map(|row| (row.get(0), row.get(1), row.get(2), row.get(3)))
            .collect())
    }

    async fn next_reports(&self, sent: Vec<(String, Report)>) -> Result<Vec<Row>, Error> {
        let db = self.connection().await?;
        let next = self
            .watched(barrier::next_reports::<Client>(&db, &sent))
            .await??;
        self.idle.lock().await.push(db);
        Ok(next)
    }
}
