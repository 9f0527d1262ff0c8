//! Serves actions on SQLite, one at a time.

use std::path::Path;
use std::sync::Arc;

use covenant_proto::v1::ActionAnswer;
use futures_util::FutureExt;
use rusqlite::{Connection, ToSql, params_from_iter};
use tokio::sync::Mutex;

use crate::barrier::{self, Database, Report, Row, Value, statement};
use crate::session;
use crate::store::{Bounds, Columns, Store};
use crate::{Action, Answer, Error, Failure};

/// A service's actions. The methods may block. They must not commit or roll back `tx`.
pub trait Handler: Send + Sync + 'static {
    /// Carries out an action, or an undo, in `tx`.
    fn act(&self, tx: &Connection, action: &Action) -> Result<Answer, Failure>;

    /// Withdraws an accepted action. Return true only if it will never have an effect. False rolls the writes back.
    fn withdraw(&self, _tx: &Connection, _action: &Action) -> Result<bool, Failure> {
        Ok(false)
    }
}

/// Serves the actions of `name` for the coordinator at `http://HOST:PORT`, until the future is dropped.
///
/// # Errors
/// Only permanent errors, such as a bad name, address or file.
pub async fn serve(
    name: &str,
    coordinator: &str,
    path: impl AsRef<Path>,
    handler: impl Handler,
) -> Result<(), Error> {
    let db = Connection::open(path)?;
    if db.path() == Some("") {
        return Err(Error::Invalid(
            "a temporary database would lose the barrier; give the path of a file".into(),
        ));
    }
    session::serve(name, coordinator, Service(Arc::new(Mutex::new((db, handler))))).await
}

/// Ends an accepted action as `Done` or `Refused`, in the caller's transaction. Returns false for a repeat.
///
/// # Errors
/// [`Error::NotAccepted`], [`Error::Completed`], [`Error::Invalid`], [`Error::NoTransaction`], or a database error.
pub fn complete(tx: &Connection, key: &str, answer: Answer) -> Result<bool, Error> {
    if tx.is_autocommit() {
        return Err(Error::NoTransaction);
    }
    finish(barrier::complete(tx, key, answer))
}

/// Runs the barrier's code synchronously. It is async only because PostgreSQL shares it.
fn finish<T>(rules: impl Future<Output = T>) -> T {
    rules.now_or_never().expect("SQLite blocks and never yields")
}

fn dialect(name: &str) -> String {
    statement(name)
        .replace(r#" COLLATE "C""#, "")
        .replace('$', "?")
        .replace("bytea", "blob")
}

impl Database for Connection {
    const BEGIN: &'static str = "BEGIN IMMEDIATE";

    async fn batch(&self, sql: &str) -> Result<(), Error> {
        Ok(self.execute_batch(sql)?)
    }

    async fn run(&self, name: &str, values: &[Value<'_>]) -> Result<Vec<Row>, Error> {
        let values = values.iter().map(|value| match value {
            Value::Text(text) => text as &dyn ToSql,
            Value::Blob(bytes) => bytes,
            Value::Number(number) => number,
        });
        let mut prepared = self.prepare_cached(&dialect(name))?;
        let rows = prepared.query_map(params_from_iter(values), |row| row.try_into().map(Row::new))?;
        Ok(rows.collect::<Result<_, _>>()?)
    }
}

struct Service<H>(Arc<Mutex<(Connection, H)>>);

impl<H: Handler> Service<H> {
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection, &H) -> T + Send + 'static,
    ) -> T {
        let held = self.0.clone().lock_owned().await;
        match tokio::task::spawn_blocking(move || work(&held.0, &held.1)).await {
            Ok(value) => value,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down.
            Err(_) => std::future::pending().await,
        }
    }
}

impl<H: Handler> Store for Service<H> {
    async fn identify(&self, name: String, id: String) -> Result<(String, String), Error> {
        self.blocking(|db, _| {
            db.execute_batch(statement("sqlite_settings"))?;
            db.execute_batch(&dialect("tables"))?;
            Ok(db.query_one(&dialect("identify"), [name, id], |row| row.try_into())?)
        })
        .await
    }

    async fn deliver(&self, action: Action) -> ActionAnswer {
        self.blocking(move |db, handler| {
            let act = async { handler.act(db, &action) };
            let withdraw = async { handler.withdraw(db, &action) };
            finish(barrier::deliver(db, &action, act, withdraw))
        })
        .await
    }

    async fn history(&self, bounds: Bounds) -> Result<Vec<Columns>, Error> {
        self.blocking(move |db, _| {
            let mut prepared = db.prepare_cached(&dialect("history"))?;
            let rows = prepared.query_map(bounds, |row| row.try_into())?;
            Ok(rows.collect::<Result<_, _>>()?)
        })
        .await
    }

    async fn next_reports(&self, sent: Vec<(String, Report)>) -> Result<Vec<Row>, Error> {
        self.blocking(move |db, _| finish(barrier::next_reports(db, &sent)))
            .await
    }
}
