//! Keeps the branches of one database from writing their *proof* rows, which each does just before it prepares (U1).
//!
//! A gate is a lock in an open transaction that writes nothing. So it ends with its session, and reaches no replica.

use std::time::Duration;

use covenant_agent::xa::MAX_DURATION_MS;
use covenant_postgres::locks::QUIET_POINT;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::error::SqlState;

use super::{Error, LOOK_PERIOD, Position};
use crate::Database;
use crate::operator::position;
use crate::servers::connection::{Connection, in_time};
use crate::servers::prepared::Prepared;
use crate::servers::{mysql, postgres};
use crate::stored::{tables, triggers};

/// After this silence, the server ends the session. That is sooner than the default lock timeout of a waiting branch.
const MAX_SILENCE: Duration = Duration::from_secs(2);

/// The pause between two looks while the gate is closed, and branches are still prepared.
const DRAIN_PERIOD: Duration = Duration::from_millis(2);

/// Only this level locks gaps. A statement must not commit by itself after the server has rolled the transaction back.
const MYSQL_SESSION: &str = "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ; SET autocommit = 0";

/// It counts what was prepared and has ended between two looks.
const MYSQL_PREPARES: &str = "SHOW GLOBAL STATUS LIKE 'Com_xa_prepare'";

/// The sessions that a gate in PostgreSQL would wait for, such as that of a VACUUM. Their names change with each transaction.
const HOLDERS: &str = "SELECT format('the session %s in its transaction %s', pid, virtualtransaction) FROM pg_locks \
    WHERE relation = 'covenant_agent.proof'::regclass AND granted AND pid <> pg_backend_pid() \
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database()) \
    AND mode NOT IN ('AccessShareLock', 'RowShareLock', 'ShareLock')";

/// How long a branch that has changed nothing may stay prepared in a quiet point.
const PASSING_BRANCH: Duration = Duration::from_secs(1);

pub(super) struct Gate {
    pub(super) name: String,
    connection: Connection,
    /// Whether its transaction is open.
    is_closed: bool,
    /// The transactions that were in the way at the last look.
    pub(super) blockers: Vec<String>,
    /// How often the database has not got quiet behind the closed gate.
    pub(super) failures: u32,
    /// The oldest deadline that a new proof can have. Older rows are deleted ones that a long query may still keep.
    oldest: u64,
    /// The answer to [`MYSQL_PREPARES`] when the database had got quiet. A change shows that something was prepared
    /// since.
    prepares: Vec<Vec<String>>,
    /// The statement that tells the agent of a quiet point after a new trigger (A28).
    success: Option<String>,
}

impl Gate {
    pub(super) async fn connect(name: &str, database: &Database, patience: Duration) -> Result<Self, Error> {
        let connect = async {
            let mut connection = database.connect().await?;
            let stored = tables::last_stored(&mut connection).await.map_err(|error| match error {
                crate::Error::Statement(why) => crate::Error::Statement(format!(
                    "{why}; the URL must lead to an agent's database, and its login needs the agent's rights"
                )),
                other => other,
            })?;
            let mut success = None;
            if let Connection::MySql(_) = connection {
                if tables::describe(&mut connection).await?.0.starts_with("MariaDB") {
                    success = triggers::note_quiet_point(&mut connection, patience).await?;
                }
                connection.execute(MYSQL_SESSION).await?;
            }
            Ok(Self {
                name: name.to_owned(),
                connection,
                is_closed: false,
                blockers: Vec::new(),
                failures: 0,
                oldest: stored.saturating_sub(MAX_DURATION_MS),
                prepares: Vec::new(),
                success,
            })
        };
        connect
            .await
            .map_err(|error| Error::Database(name.to_owned(), error))
    }

    fn failed(&self, error: crate::Error) -> Error {
        Error::Database(self.name.clone(), error)
    }

    async fn list(&mut self) -> Result<Vec<String>, crate::Error> {
        let id = |one| match one {
            Prepared::Branch(id) => id.to_string(),
            Prepared::Other(id) => id,
        };
        let all = self.connection.all_prepared().await?;
        Ok(all.into_iter().map(id).collect())
    }

    async fn list_with_holders(&mut self) -> Result<Vec<String>, Error> {
        let list = async {
            let mut all = self.list().await?;
            if let Connection::Postgres(_) = self.connection {
                all.extend(self.connection.rows(HOLDERS).await?.concat());
            }
            Ok(all)
        };
        list.await.map_err(|error| self.failed(error))
    }

    /// Waits for the end of the transactions that are in the way now, and not for later ones.
    pub(super) async fn outwait(&mut self, until: Instant) -> Result<(), Error> {
        self.blockers = self.list_with_holders().await?;
        while !self.blockers.is_empty() && Instant::now() < until {
            sleep(LOOK_PERIOD).await;
            let listed = self.list_with_holders().await?;
            self.blockers.retain(|id| listed.contains(id));
        }
        Ok(())
    }

    /// Closes the gate, and returns whether the database got quiet in time. If not, it must be opened again.
    pub(super) async fn close(&mut self, until: Instant) -> Result<bool, Error> {
        let close = async {
            self.is_closed = self.lock(until).await?;
            loop {
                self.blockers = self.list().await?;
                if self.is_closed && self.blockers.is_empty() && self.is_drained().await? {
                    return Ok(true);
                }
                if !self.is_closed || Instant::now() >= until {
                    self.failures += 1;
                    return Ok(false);
                }
                sleep(DRAIN_PERIOD).await;
            }
        };
        close.await.map_err(|error| self.failed(error))
    }

    /// From its start on, new proofs wait. PostgreSQL grants the lock only when all branches with a proof have ended.
    async fn lock(&mut self, until: Instant) -> Result<bool, crate::Error> {
        let Connection::Postgres(connection) = &self.connection else {
            // A lock on the table would need a further right, and would let new writers go first.
            let lock = format!("{}; {} SKIP LOCKED", mysql::begin(MAX_SILENCE), self.range());
            return self.connection.execute(&lock).await.map(|()| true);
        };
        let lock = format!(
            "{}, set_config('lock_timeout', '{}', true), set_config('application_name', '{QUIET_POINT}', true); \
             LOCK TABLE covenant_agent.proof IN SHARE MODE",
            postgres::begin(MAX_SILENCE),
            (until - Instant::now()).as_millis().max(1)
        );
        // A lock timeout that comes just as the lock is granted is reported as a cancellation.
        let late = [
            SqlState::LOCK_NOT_AVAILABLE,
            SqlState::QUERY_CANCELED,
            SqlState::T_R_DEADLOCK_DETECTED,
        ];
        match in_time(async { Ok(connection.client.batch_execute(&lock).await) }).await? {
            Err(error) if error.code().is_some_and(|code| late.contains(code)) => {
                self.connection.execute("ROLLBACK").await.map(|()| false)
            }
            locked => Ok(locked.map(|()| true)?),
        }
    }

    /// The query that locks the proofs in MySQL and MariaDB, with the gaps in which new ones would go.
    fn range(&self) -> String {
        format!(
            "SELECT COUNT(*) FROM covenant_proof FORCE INDEX (PRIMARY) WHERE deadline > {} FOR UPDATE",
            self.oldest
        )
    }

    /// Whether nothing is prepared, and no branch is between its proof and its prepare.
    async fn is_drained(&mut self) -> Result<bool, crate::Error> {
        let lock = format!("{} NOWAIT", self.range());
        let Connection::MySql(link) = &mut self.connection else {
            return Ok(true);
        };
        if !in_time(mysql::try_lock(link, &lock)).await? {
            return Ok(false);
        }
        self.prepares = self.connection.rows(MYSQL_PREPARES).await?;
        self.blockers = self.list().await?;
        Ok(self.blockers.is_empty())
    }

    /// Lets branches prepare again.
    pub(super) async fn open(&mut self) -> Result<(), Error> {
        let end = match self.connection {
            _ if !std::mem::take(&mut self.is_closed) => return Ok(()),
            Connection::Postgres(_) => "ROLLBACK".into(),
            Connection::MySql(_) => format!("ROLLBACK{}", mysql::RESET),
        };
        let ended = self.connection.execute(&end).await;
        ended.map_err(|error| self.failed(error))
    }

    pub(super) async fn position(&mut self) -> Result<Position, Error> {
        let read = position::read(&mut self.connection).await;
        read.map_err(|error| self.failed(error))
    }

    pub(super) async fn time(&mut self) -> Result<covenant_rules::UnixMillis, Error> {
        let read = position::now(&mut self.connection).await;
        read.map_err(|error| self.failed(error))
    }

    /// Fails unless the gate has stayed closed, and nothing has gone past it. Any answer shows that the session lives.
    pub(super) async fn check(&mut self) -> Result<(), Error> {
        let why = match self.intruder().await {
            Ok(None) => return Ok(()),
            Ok(Some(why)) => why.to_owned(),
            Err(error) => format!("the connection that held the lock has failed: {error}"),
        };
        Err(Error::Broken(format!("{}: {why}", self.name)))
    }

    /// Why the database is no longer quiet, if it is not.
    async fn intruder(&mut self) -> Result<Option<&'static str>, crate::Error> {
        let all = self.connection.all_prepared().await?;
        if let Connection::MySql(_) = self.connection {
            let is_quiet = all.is_empty() && self.connection.rows(MYSQL_PREPARES).await? == self.prepares;
            let why = "another database of its server, or another program, has prepared a transaction";
            return Ok((!is_quiet).then_some(why));
        }
        // A called service that has changed nothing prepares without a proof, and rolls back at once.
        let (mut passing, until) = (Vec::new(), Instant::now() + PASSING_BRANCH);
        for one in all {
            match one {
                Prepared::Branch(id) => passing.push(id),
                Prepared::Other(_) => return Ok(Some("another program has prepared a transaction")),
            }
        }
        while !passing.is_empty()
            && (self.connection.find_prepared(&passing).await?)
                .iter()
                .any(Option::is_some)
        {
            if Instant::now() >= until {
                return Ok(Some("a branch without a proof has stayed prepared"));
            }
            sleep(DRAIN_PERIOD).await;
        }
        Ok(None)
    }

    /// A server that does not answer ends the session by itself.
    pub(super) async fn disconnect(mut self, was_quiet: bool) {
        if let Some(success) = self.success.filter(|_| was_quiet) {
            // Without it, the agent lists too much, and never too little.
            let tell = format!("ROLLBACK; {success}; COMMIT");
            drop(timeout(MAX_SILENCE, self.connection.execute(&tell)).await);
        }
        drop(timeout(MAX_SILENCE, self.connection.close()).await);
    }
}
