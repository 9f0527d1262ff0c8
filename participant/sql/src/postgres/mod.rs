//! Gives the application its connection to PostgreSQL.

mod attestation;
mod errors;
mod inquiry;
mod limits;
mod own;
mod session;
mod source;
mod statements;

use tokio_postgres::types::ToSql;
use tokio_postgres::{Row, SimpleQueryMessage, Statement};

use self::session::PostgresSession;
use self::source::Source;
pub use self::source::Sql;
use crate::session::savepoint_name;
use crate::text::Text;
use crate::transaction::{Handle, statement};
use crate::{Builder, Error, Transaction};

impl Builder {
    /// Adds a PostgreSQL database with the application's pool for it. The pool may lead through PgBouncer in transaction mode.
    pub fn postgres(self, name: &str, pool: deadpool_postgres::Pool) -> Self {
        self.database(name, Some(Box::new(pool)))
    }
}

impl Transaction {
    /// The transaction's connection to a PostgreSQL database. The first call takes it from the pool.
    ///
    /// # Errors
    /// The name is unknown, the pool gives no connection, or the transaction has ended, has failed or cannot become global.
    pub async fn postgres(&self, name: &str) -> Result<Postgres, Error> {
        self.branch::<deadpool_postgres::Pool>(name).await.map(Postgres)
    }
}

/// A transaction's connection to PostgreSQL, with the methods of `tokio_postgres::Client`. Statements run one at a time.
///
/// After an error only a rollback to a savepoint can run, and without it the transaction cannot commit. In a global transaction
/// that includes `query_one` without a row, so use `query_opt` where none is fine. Dropping a running statement fails the
/// transaction.
#[derive(Clone)]
pub struct Postgres(Handle);

type Params<'a> = &'a [&'a (dyn ToSql + Sync)];

impl Postgres {
    /// Runs a statement, and returns the number of rows that it changed.
    pub async fn execute(&self, sql: &(impl Sql + ?Sized), params: Params<'_>) -> Result<u64, Error> {
        let (source, text) = (sql.source(), &sql.source().text());
        statement!(self.0, text, |session: PostgresSession| session
            .execute(source, text, params))
    }

    /// Runs a statement, and returns its rows.
    pub async fn query(&self, sql: &(impl Sql + ?Sized), params: Params<'_>) -> Result<Vec<Row>, Error> {
        let (source, text) = (sql.source(), &sql.source().text());
        statement!(self.0, text, |session: PostgresSession| session
            .query(source, text, params))
    }

    /// Runs a statement that returns exactly one row.
    pub async fn query_one(&self, sql: &(impl Sql + ?Sized), params: Params<'_>) -> Result<Row, Error> {
        let (source, text) = (sql.source(), &sql.source().text());
        statement!(self.0, text, |session: PostgresSession| session
            .query_one(source, text, params))
    }

    /// Runs a statement that returns at most one row.
    pub async fn query_opt(
        &self,
        sql: &(impl Sql + ?Sized),
        params: Params<'_>,
    ) -> Result<Option<Row>, Error> {
        let (source, text) = (sql.source(), &sql.source().text());
        statement!(self.0, text, |session: PostgresSession| session
            .query_opt(source, text, params))
    }

    /// Prepares a statement, or takes it from this connection's cache. It is valid only on this connection. Through PgBouncer
    /// this needs `max_prepared_statements`. In a branch that uses it the library prepares its own statements too, which
    /// makes the transaction cheaper.
    pub async fn prepare_cached(&self, sql: &str) -> Result<Statement, Error> {
        let text = &Text::default();
        statement!(self.0, text, |session: PostgresSession| session
            .prepare_cached(sql))
    }

    /// Runs statements without parameters, separated by semicolons, in one round trip.
    pub async fn simple_query(&self, sql: &str) -> Result<Vec<SimpleQueryMessage>, Error> {
        let text = &Source::Text(sql).text();
        statement!(self.0, text, |session: PostgresSession| session
            .simple_query(sql, text))
    }

    /// As [`Postgres::simple_query`], without the results.
    pub async fn batch_execute(&self, sql: &str) -> Result<(), Error> {
        self.simple_query(sql).await.map(drop)
    }

    /// Sets a savepoint in this database. Its name has 1 to 63 letters, digits and underscores.
    pub async fn savepoint(&self, name: &str) -> Result<(), Error> {
        self.with_savepoint("SAVEPOINT", name).await
    }

    /// Undoes this database's statements since the savepoint, including a failed one. Events, operations and calls stay.
    pub async fn rollback_to(&self, name: &str) -> Result<(), Error> {
        self.with_savepoint("ROLLBACK TO", name).await
    }

    async fn with_savepoint(&self, command: &str, name: &str) -> Result<(), Error> {
        let name = savepoint_name(name).map_err(|error| self.0.refuse(error))?;
        self.batch_execute(&format!("{command} \"{name}\"")).await
    }
}
