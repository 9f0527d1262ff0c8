//! Gives the servers one interface, and every call a timeout.
//!
//! The agent has two tables. A branch commits a *proof* row with its work, and the agent's row of *marks* says how far
//! the database has come in a coordinator's log.

use std::collections::BTreeSet;
use std::time::Duration;

use covenant_agent::xa::XaId;
use covenant_rules::Decision;
use mysql_async::prelude::Queryable;

use crate::servers::prepared::Prepared;
use crate::servers::reads::{Finished, Instance, Listed, Proofs, RowKey};
use crate::servers::{mysql, postgres};
use crate::{Error, Problem};

/// How long the agent waits for any answer of the database. After that the result is unknown, and the session ends.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// How long it waits for the write that tests the database.
const TEST_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) enum Connection {
    Postgres(Box<postgres::Connection>),
    MySql(mysql::Link),
}

impl Connection {
    pub(crate) fn postgres(connection: postgres::Connection) -> Self {
        Self::Postgres(Box::new(connection))
    }
    /// What the names of the agent's tables begin with.
    pub(crate) fn prefix(&self) -> &'static str {
        self.either("covenant_agent.", "covenant_")
    }

    /// The one of two texts that is for this kind of server.
    pub(crate) fn either<'a>(&self, postgres: &'a str, mysql: &'a str) -> &'a str {
        match self {
            Self::Postgres(_) => postgres,
            Self::MySql(_) => mysql,
        }
    }

    /// Ends the connection in a way that the server does not log as a failure.
    pub(crate) async fn close(mut self) {
        match self {
            Self::Postgres(_) => drop(self.rows("ROLLBACK").await),
            Self::MySql(link) => drop(in_time(async { Ok(link.close().await?) }).await),
        }
    }

    pub(crate) async fn is_mariadb(&mut self) -> Result<bool, Error> {
        let query = "SELECT 1 FROM dual WHERE VERSION() LIKE '%MariaDB%'";
        Ok(matches!(self, Self::MySql(_)) && !self.rows(query).await?.is_empty())
    }

    /// Whether the last [`Connection::look`] found a PostgreSQL server with synchronous standbys.
    pub(crate) fn has_standbys(&self) -> bool {
        matches!(self, Self::Postgres(connection) if connection.has_standbys)
    }

    /// Runs one statement, which commits by itself. Values come as text, and NULL as the empty text.
    pub(crate) async fn rows(&mut self, statement: &str) -> Result<Vec<Vec<String>>, Error> {
        self.rows_within(ANSWER_TIMEOUT, statement).await
    }

    /// As [`Connection::rows`], for a statement whose work grows with the database.
    pub(crate) async fn rows_within(
        &mut self,
        limit: Duration,
        statement: &str,
    ) -> Result<Vec<Vec<String>>, Error> {
        match self {
            Self::Postgres(connection) => within(limit, connection.rows(statement)).await,
            Self::MySql(connection) => within(limit, mysql::rows(connection, statement)).await,
        }
    }

    /// Runs several statements, and fails if one does.
    pub(crate) async fn execute(&mut self, statements: &str) -> Result<(), Error> {
        match self {
            Self::Postgres(_) => self.rows(statements).await.map(drop),
            Self::MySql(connection) => in_time(async { Ok(connection.query_drop(statements).await?) }).await,
        }
    }

    /// Runs `work` in a transaction, which commits if it succeeds. The server ends the session if it is silent for
    /// `max_silence`, so that a frozen agent cannot keep its locks from a successor (A25). `work` must get only short
    /// answers, because a server that cannot send one does not count that time.
    pub(crate) async fn in_transaction<T>(
        &mut self,
        max_silence: Duration,
        work: impl AsyncFnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (begin, reset) = match self {
            Self::Postgres(_) => (postgres::begin(max_silence), ""),
            Self::MySql(_) => (mysql::begin(max_silence), mysql::RESET),
        };
        self.execute(&begin).await?;
        let result = work(self).await;
        if !matches!(result, Err(Error::Unavailable(_))) {
            // A connection that may still be in a transaction must end the session.
            let end = if result.is_ok() { "COMMIT" } else { "ROLLBACK" };
            let ended = self.execute(&format!("{end}{reset}")).await;
            ended.map_err(|error| Error::Unavailable(error.to_string()))?;
        }
        result
    }

    /// Whether a dump has replaced the marks, and not yet the proofs. PostgreSQL's dumps drop all tables first.
    pub(crate) async fn is_loading_dump(&mut self) -> Result<bool, Error> {
        match self {
            Self::Postgres(_) => Ok(false),
            Self::MySql(_) => Ok(!self.rows(mysql::LOADING).await?.is_empty()),
        }
    }

    /// The server and its version, and the database's identity.
    pub(crate) async fn describe(&mut self) -> Result<Vec<Vec<String>>, Error> {
        self.rows(self.either(postgres::DESCRIBE, mysql::DESCRIBE)).await
    }

    /// Names the running server. A replica has the same rows as its primary, and another name.
    pub(crate) async fn instance(&mut self) -> Result<Instance, Error> {
        self.rows(self.either(postgres::INSTANCE, mysql::INSTANCE)).await
    }

    /// What the server calls this database.
    pub(crate) async fn place(&mut self) -> Result<String, Error> {
        let read = self.either("SELECT current_database()", "SELECT DATABASE()");
        Ok(self.rows(read).await?.concat().concat())
    }

    /// Finds what keeps the agent from seeing lock waits or from cancelling statements. These are only warnings.
    pub(crate) async fn rights_on_waits(&mut self) -> Result<Vec<Problem>, Error> {
        match self {
            Self::Postgres(connection) => in_time(connection.rights_on_waits()).await,
            Self::MySql(connection) => in_time(mysql::rights_on_waits(connection)).await,
        }
    }

    /// Tests a write without a new login. `place` is the database's name. It fails, or the returned text changes, when
    /// something changes that could keep the login out of this database alone.
    pub(crate) async fn write_in_place(
        &mut self,
        key: &RowKey,
        place: &str,
        name: &str,
        max_silence: Duration,
    ) -> Result<String, Error> {
        match self {
            Self::Postgres(connection) => within(TEST_TIMEOUT, connection.write_in_place(key)).await,
            Self::MySql(connection) => {
                let write = mysql::write_in_place(connection, place, name, max_silence);
                within(TEST_TIMEOUT, write).await.map(|()| String::new())
            }
        }
    }

    /// Commits the insertion and the deletion of a proof with this name, which takes the way of a branch's commit to the disk,
    /// the binary log and the standbys.
    pub(crate) async fn test_write(&mut self, name: &str, max_silence: Duration) -> Result<(), Error> {
        match self {
            Self::Postgres(connection) => within(TEST_TIMEOUT, connection.test_write(name)).await,
            Self::MySql(connection) => {
                within(TEST_TIMEOUT, mysql::test_write(connection, name, max_silence)).await
            }
        }
    }

    /// Fails while a write that an agent has given up still waits for a standby. No timeout ends that wait, so each
    /// further write would take another of the server's connections.
    pub(crate) async fn check_no_write_waits(&mut self) -> Result<(), Error> {
        let waiting = format!(
            "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND datname = current_database() \
             AND usename = session_user AND application_name = current_setting('application_name') \
             AND query_start < clock_timestamp() - interval '{} s' LIMIT 1",
            ANSWER_TIMEOUT.as_secs() - 1
        );
        if matches!(self, Self::Postgres(_)) && !self.rows(&waiting).await?.is_empty() {
            let why = "an earlier write still waits for a synchronous standby; look at pg_stat_replication";
            return Err(Error::Unavailable(why.to_owned()));
        }
        Ok(())
    }

    /// Fails unless the login may write the agent's tables. In MySQL and MariaDB, opening has checked that.
    pub(crate) async fn check_may_write(&mut self) -> Result<(), Error> {
        match self {
            Self::Postgres(connection) => in_time(connection.check_may_write()).await,
            Self::MySql(_) => Ok(()),
        }
    }

    /// Fails if the database has become unsuitable since it was opened.
    pub(crate) async fn check_again(&mut self, of_mysql: Option<&mysql::Address>) -> Result<(), Error> {
        match self {
            Self::Postgres(connection) => in_time(connection.check_again()).await,
            Self::MySql(connection) => {
                let is_durable = of_mysql.is_some_and(|address| address.is_durable);
                in_time(mysql::check_again(connection, is_durable)).await
            }
        }
    }

    /// Lists every prepared transaction of this database. MySQL and MariaDB list those of the whole server.
    pub(crate) async fn all_prepared(&mut self) -> Result<Vec<Prepared>, Error> {
        match self {
            Self::Postgres(connection) => in_time(connection.all_prepared()).await,
            Self::MySql(connection) => in_time(mysql::all_prepared(connection)).await,
        }
    }

    /// Says for each branch whether it is prepared and, if so, whether this login may finish it.
    pub(crate) async fn find_prepared(&mut self, ids: &[XaId]) -> Result<Listed, Error> {
        match self {
            Self::Postgres(connection) => in_time(connection.find_prepared(ids)).await,
            Self::MySql(connection) => in_time(mysql::find_prepared(connection, ids)).await,
        }
    }

    /// Reads the [`START`](crate::servers::reads::START) columns of an agent's row, and then finds these branches, in one round trip.
    pub(crate) async fn look(
        &mut self,
        key: &RowKey,
        ids: &[XaId],
    ) -> Result<(Option<Vec<String>>, Listed), Error> {
        match self {
            Self::Postgres(connection) => in_time(connection.look(key, ids)).await,
            Self::MySql(connection) => in_time(mysql::look(connection, key, ids)).await,
        }
    }

    /// Returns when PostgreSQL's synchronous standbys have everything that is visible now.
    pub(crate) async fn wait_for_standbys(&mut self, key: &RowKey) -> Result<(), Error> {
        match self {
            Self::Postgres(connection) => in_time(connection.wait_for_standbys(key)).await,
            Self::MySql(_) => Ok(()),
        }
    }

    /// Commits a branch and reads the proofs, in one round trip. The proofs may be older than the commit, so a missing
    /// one means nothing.
    pub(crate) async fn commit_and_read(
        &mut self,
        key: &RowKey,
        id: &XaId,
    ) -> Result<Finished<Proofs>, Error> {
        match self {
            Self::Postgres(connection) => in_time(connection.commit_and_read(key, id)).await,
            Self::MySql(connection) => in_time(mysql::commit_and_read(connection, key, id)).await,
        }
    }

    /// Commits or rolls back a branch, and returns whether it is certainly no longer prepared. An unknown branch is no
    /// error.
    pub(crate) async fn finish(&mut self, decision: Decision, id: &XaId) -> Result<bool, Error> {
        let verb = match decision {
            Decision::Commit => "COMMIT",
            Decision::Abort => "ROLLBACK",
        };
        match self {
            Self::Postgres(connection) => in_time(connection.finish(verb, id)).await,
            Self::MySql(connection) => in_time(mysql::finish(connection, verb, id)).await,
        }
    }

    /// Reads an agent's marks and these branches' proofs. It may return more proofs.
    pub(crate) async fn proofs(&mut self, key: &RowKey, ids: &[XaId]) -> Result<Proofs, Error> {
        let deadlines = Vec::from_iter(ids.iter().map(|id| id.branch.deadline.cast_signed()));
        match self {
            Self::Postgres(connection) => in_time(connection.proofs(key, &deadlines)).await,
            Self::MySql(connection) => in_time(mysql::proofs(connection, key, &deadlines)).await,
        }
    }

    /// Whether all these branches have a proof. The server sends only a count, so this is safe in
    /// [`Connection::in_transaction`].
    pub(crate) async fn has_proofs(&mut self, ids: &[XaId]) -> Result<bool, Error> {
        let ids = BTreeSet::from_iter(ids);
        let deadlines = Vec::from_iter(ids.iter().map(|id| id.branch.deadline.to_string())).join(",");
        let names = Vec::from_iter(ids.iter().map(ToString::to_string));
        // The concatenation keeps the server from looking up each name under each deadline.
        let rows = match self {
            Self::Postgres(_) => format!(
                "deadline = ANY('{{{deadlines}}}') AND xa_id || '' = ANY('{{{}}}')",
                names.join(",")
            ),
            Self::MySql(_) => format!(
                "deadline IN ({deadlines}) AND CONCAT(xa_id) IN ('{}')",
                names.join("','")
            ),
        };
        let count = format!("SELECT count(*) FROM {}proof WHERE {rows}", self.prefix());
        Ok(self.rows(&count).await?.concat() == [ids.len().to_string()])
    }

    /// Deletes these proofs, without waiting for the locks of any other.
    pub(crate) async fn delete_proofs(&mut self, ids: &[XaId]) -> Result<(), Error> {
        match self {
            Self::Postgres(_) => self.rows(&postgres::delete_proofs(ids)).await.map(drop),
            Self::MySql(connection) => in_time(mysql::delete_proofs(connection, ids)).await,
        }
    }
}

/// Gives a call [`ANSWER_TIMEOUT`]. After that, its effect is unknown.
pub(crate) async fn in_time<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    within(ANSWER_TIMEOUT, call).await
}

async fn within<T>(limit: Duration, call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let late = |_| {
        let why =
            "it is frozen, overloaded or another kind of server, or a commit waits for a synchronous standby";
        Err(Error::Unavailable(format!(
            "the database did not answer within {limit:?}: {why}"
        )))
    };
    // Boxed, so that the futures of the many jobs that wait for a connection stay small.
    Box::pin(tokio::time::timeout(limit, call))
        .await
        .unwrap_or_else(late)
}
