//! Gives the application its connection to MySQL or MariaDB.

mod errors;
mod session;
mod temporary;

use mysql_async::Params;
use mysql_async::prelude::{FromRow, Queryable};

use self::errors::failure;
use self::session::MySqlSession;
use crate::session::{Session, savepoint_name};
use crate::text::{Dialect, Text};
use crate::transaction::{Handle, statement};
use crate::{Builder, Error, Transaction};

impl Builder {
    /// Adds a MySQL or MariaDB database with the application's pool for it. The pool must select the agent's schema.
    pub fn mysql(self, name: &str, pool: mysql_async::Pool) -> Self {
        self.database(name, Some(Box::new(pool)))
    }
}

impl Transaction {
    /// The transaction's connection to a MySQL or MariaDB database. The first call takes it from the pool.
    ///
    /// # Errors
    /// The name is unknown, the pool gives no connection, or the transaction has ended, has failed or cannot become global.
    pub async fn mysql(&self, name: &str) -> Result<MySql, Error> {
        self.branch::<mysql_async::Pool>(name).await.map(MySql)
    }
}

/// A transaction's connection to MySQL or MariaDB, with methods as in `mysql_async`'s `Queryable`. Statements run one at a
/// time, and those with parameters are prepared and cached by the driver.
///
/// These servers undo only the statement that failed, and would commit the rest. A single-database transaction does the same.
/// In a global one only a rollback to an older savepoint can run after an error, and without it the transaction cannot commit.
/// A duplicate key in a single statement and a failed query do not count. Dropping a running statement fails the transaction.
#[derive(Clone)]
pub struct MySql(Handle);

/// Runs a call on the driver's connection, and explains its error.
macro_rules! on_connection {
    ($handle:expr, $sql:expr, |$conn:ident| $call:expr) => {{
        let text = &Text::read($sql, Dialect::MySql);
        statement!($handle, text, |session: MySqlSession| async {
            session.before($sql, text).await?;
            let $conn = session.conn();
            let result = $call.await;
            result.map_err(|error| failure(&session.plan().database, error))
        })
    }};
}

impl MySql {
    /// Runs a statement with parameters, and returns its rows.
    pub async fn exec<T>(&self, sql: &str, params: impl Into<Params> + Send) -> Result<Vec<T>, Error>
    where
        T: FromRow + Send + 'static,
    {
        let params = params.into();
        on_connection!(self.0, sql, |conn| conn.exec(sql, params))
    }

    /// Runs a statement with parameters, and returns its first row.
    pub async fn exec_first<T>(&self, sql: &str, params: impl Into<Params> + Send) -> Result<Option<T>, Error>
    where
        T: FromRow + Send + 'static,
    {
        let params = params.into();
        on_connection!(self.0, sql, |conn| conn.exec_first(sql, params))
    }

    /// Runs a statement with parameters, and returns the number of rows that it changed.
    pub async fn exec_drop(&self, sql: &str, params: impl Into<Params> + Send) -> Result<u64, Error> {
        let params = params.into();
        on_connection!(self.0, sql, |conn| async {
            conn.exec_drop(sql, params).await.map(|()| conn.affected_rows())
        })
    }

    /// Runs an INSERT with parameters, and returns the `AUTO_INCREMENT` value of its first row, if it has one.
    pub async fn exec_insert(
        &self,
        sql: &str,
        params: impl Into<Params> + Send,
    ) -> Result<Option<u64>, Error> {
        let params = params.into();
        on_connection!(self.0, sql, |conn| async {
            conn.exec_drop(sql, params).await.map(|()| conn.last_insert_id())
        })
    }

    /// Runs statements without parameters, and returns the rows of the first.
    pub async fn query<T: FromRow + Send + 'static>(&self, sql: &str) -> Result<Vec<T>, Error> {
        on_connection!(self.0, sql, |conn| conn.query(sql))
    }

    /// Runs statements without parameters, and returns the first row of the first.
    pub async fn query_first<T: FromRow + Send + 'static>(&self, sql: &str) -> Result<Option<T>, Error> {
        on_connection!(self.0, sql, |conn| conn.query_first(sql))
    }

    /// Runs statements without parameters, and returns the number of rows that the last one changed.
    pub async fn query_drop(&self, sql: &str) -> Result<u64, Error> {
        on_connection!(self.0, sql, |conn| async {
            conn.query_drop(sql).await.map(|()| conn.affected_rows())
        })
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
        self.query_drop(&format!("{command} `{name}`")).await.map(drop)
    }
}
