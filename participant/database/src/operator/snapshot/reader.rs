//! Keeps one connection that only reads, and begins its snapshot.

use super::Error;
use super::query::{self, Rows};
use crate::Database;
use crate::servers::connection::Connection;

/// Takes back the agent's settings, so that a query means what it means in the application. A read-only session also
/// refuses the statements that would commit by themselves. The driver's collation stays only if it is the database's too.
const MYSQL_SESSION: &str = "SET @driver = @@collation_connection; SET NAMES utf8mb4; \
    SET collation_connection = IF(@@collation_database = BINARY @driver, @@collation_database, @@collation_connection); \
    SET SESSION sql_mode = DEFAULT, SESSION lock_wait_timeout = DEFAULT; \
    SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY";

/// The tables whose files were replaced after the snapshot began. PostgreSQL shows them to it as empty.
pub(super) const REPLACED: &str = "SELECT oid::regclass FROM pg_class WHERE relkind IN ('r', 'm') AND relpersistence <> 't' \
    AND relfilenode NOT IN (0, coalesce(pg_relation_filenode(oid), 0))";

/// A connection to one database of a snapshot. Dropping it ends the snapshot.
pub struct Reader {
    name: String,
    pub(super) connection: Connection,
    has_begun: bool,
}

impl Reader {
    /// Connects to the database whose agent has this name.
    ///
    /// # Errors
    /// If the server cannot be reached or refuses the login.
    pub async fn connect(name: &str, database: &Database) -> Result<Self, Error> {
        let connect = async {
            let mut connection = database.connect_to_read().await?;
            if let Connection::MySql(_) = connection {
                connection.execute(MYSQL_SESSION).await?;
            }
            Ok(connection)
        };
        let name = name.to_owned();
        let connection = connect
            .await
            .map_err(|error| Error::Database(name.clone(), error))?;
        Ok(Self {
            name,
            connection,
            has_begun: false,
        })
    }

    /// The name of the database's agent.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn failed(&self, error: crate::Error) -> Error {
        Error::Database(self.name.clone(), error)
    }

    /// Begins a snapshot, and fails unless that has the *stamp*, the random number that the agent has just written.
    /// Call it in [`Holder::during_hold`](super::Holder::during_hold).
    pub async fn begin(&mut self, stamp: i64) -> Result<(), Error> {
        let (connection, prefix) = (&self.connection, self.connection.prefix());
        let begin = match connection {
            Connection::Postgres(_) if !self.has_begun => "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY",
            Connection::Postgres(_) => "ROLLBACK AND CHAIN",
            Connection::MySql(_) => "START TRANSACTION WITH CONSISTENT SNAPSHOT",
        };
        self.has_begun = true;
        let find = async {
            self.connection.execute(begin).await?;
            has_stamp(&mut self.connection, stamp).await
        };
        match find.await {
            Ok(false) => Err(Error::NoStamp(self.name.clone())),
            Err(crate::Error::Statement(why)) => Err(self.failed(crate::Error::Statement(format!(
                "{why}; the URL must lead to the agent's database, and its login must be able to read {prefix}mark"
            )))),
            found => found.map(drop).map_err(|error| self.failed(error)),
        }
    }

    /// Runs one statement that returns rows, in the snapshot. It has no time limit.
    ///
    /// # Errors
    /// If the statement fails, would write, has too large a result, or reads a table that was replaced after the moment.
    pub async fn query(&mut self, sql: &str) -> Result<Rows, Error> {
        let rows = match &mut self.connection {
            Connection::Postgres(connection) => query::in_postgres(&connection.client, sql).await,
            Connection::MySql(connection) => query::in_mysql(connection, sql).await,
        };
        let rows = rows.map_err(|error| self.failed(error))?;
        // A table that was created again has another oid, which the snapshot does not know.
        let read = format!(
            "SELECT relation::regclass FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'relation' \
             AND (relation IN ({REPLACED}) OR relation NOT IN (SELECT oid FROM pg_class) AND pg_get_indexdef(relation) IS NULL)"
        );
        self.check_none_replaced(&read).await.map(|()| rows)
    }

    /// Returns what cancels the running query of this snapshot, from another connection. A server does not notice that a
    /// client has left until it has a row to send.
    pub async fn canceller<'a>(
        &mut self,
        database: &'a Database,
    ) -> Result<impl Future<Output = Result<(), Error>> + use<'a>, Error> {
        // Behind a pooler, the session serves another client after this transaction.
        let cancel = [
            "SELECT format('SELECT pg_cancel_backend(pid) FROM pg_locks WHERE pid = %s AND virtualxid = %L', pid, virtualxid) \
             FROM pg_locks WHERE pid = pg_backend_pid() AND virtualxid = virtualtransaction",
            "SELECT CONCAT('KILL QUERY ', CONNECTION_ID())",
        ];
        let (name, cancel) = (self.name.clone(), self.values(cancel).await?.concat());
        Ok(async move {
            let mut other = Self::connect(&name, database).await?;
            let cancelled = other.connection.execute(&cancel).await;
            let cancelled = cancelled.map_err(|error| other.failed(error));
            other.close().await;
            cancelled
        })
    }

    /// Fails if this query lists a table. MySQL and MariaDB refuse to read a truncated or rebuilt one themselves.
    pub(super) async fn check_none_replaced(&mut self, list: &str) -> Result<(), Error> {
        if let Connection::MySql(_) = self.connection {
            return Ok(());
        }
        let tables = self.connection.rows(list).await;
        let tables = tables.map_err(|error| self.failed(error))?;
        tables.concat().first().map_or(Ok(()), |table| {
            let why = format!("the table {table} was truncated, rewritten or replaced after the snapshot's moment; try again");
            Err(self.failed(crate::Error::Statement(why)))
        })
    }

    /// Ends the snapshot and logs out, which a program that is about to exit should wait for.
    pub async fn close(self) {
        self.connection.close().await;
    }
}

/// Whether any agent's row has this stamp.
pub(super) async fn has_stamp(connection: &mut Connection, stamp: i64) -> Result<bool, crate::Error> {
    let find = format!("SELECT 1 FROM {}mark WHERE bits = {stamp}", connection.prefix());
    Ok(!connection.rows(&find).await?.is_empty())
}
