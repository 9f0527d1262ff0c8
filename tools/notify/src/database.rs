//! Runs the same SQL on SQLite or PostgreSQL. Every call blocks, so it belongs on a blocking thread of the runtime.

use std::fs::File;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use covenant_client::UnixMillis;
use covenant_kit::exit::{Exit, Failure};
use covenant_outbox::{postgres, sqlite};
use covenant_postgres::{ANSWER_TIMEOUT_MS, Check, LOCK_TIMEOUT_MS, Purpose, SessionLock};
use covenant_postgres_login::Connector;
use rusqlite::OpenFlags;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio_postgres::types::{ToSql, Type};

/// The consumer name in the inbox. It is fixed, so that changing `--consumer` or the source repeats no notification.
pub(crate) const INBOX: &str = "covenant-notify";

const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS covenant_notifications (
        id {serial} PRIMARY KEY, event_id text NOT NULL, channel text NOT NULL, time_ms bigint NOT NULL,
        account text NOT NULL, transfer text NOT NULL, state text NOT NULL, due_ms bigint NOT NULL,
        attempts bigint NOT NULL DEFAULT 0, failures bigint NOT NULL DEFAULT 0, unanswered bigint NOT NULL DEFAULT 0,
        detail text NOT NULL DEFAULT '', by_hand text NOT NULL DEFAULT '');
    CREATE UNIQUE INDEX IF NOT EXISTS covenant_notifications_once ON covenant_notifications (event_id, channel);
    CREATE INDEX IF NOT EXISTS covenant_notifications_due ON covenant_notifications (state, channel, due_ms, time_ms)";

/// Why the database of notifications failed. No message holds a password.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another process holds the sender's lock.
    #[error("another `covenant notify` sends from this database; stop it first")]
    InUse,
    /// From the inbox.
    #[error(transparent)]
    Inbox(#[from] covenant_outbox::Error),
    /// From SQLite.
    #[error("SQLite: {0}")]
    Sqlite(#[from] rusqlite::Error),
    /// From PostgreSQL.
    #[error(transparent)]
    Postgres(#[from] covenant_postgres::Error),
    /// From the lock file beside an SQLite database.
    #[error("the database cannot be locked: {0}")]
    Lock(#[from] std::io::Error),
    /// A row cannot be read, because another program changed it.
    #[error("a row of covenant_notifications is not valid: {0}")]
    Row(#[from] serde_json::Error),
    /// The address names neither kind of database.
    #[error("give the path of an SQLite file, or a postgresql:// URL")]
    Address,
}

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Self {
        Self::Inbox(error.into())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match &error {
            Error::InUse => Exit::WrongState,
            Error::Postgres(error) if error.is_away() => Exit::NeverSent,
            Error::Postgres(
                covenant_postgres::Error::Setting { .. } | covenant_postgres::Error::Unsuitable(_),
            ) => Exit::WrongState,
            _ => Exit::Usage,
        };
        Self::new(exit, "NOTIFICATION_DATABASE", error.to_string())
    }
}

/// What the one process that sends keeps across its connections to PostgreSQL.
pub(crate) struct Sending {
    check: Check,
    lock: SessionLock,
}

impl Sending {
    pub(crate) fn new() -> Self {
        Self {
            check: Check::new(Purpose::Notifications),
            lock: SessionLock::default(),
        }
    }
}

/// One connection. Dropping it rolls back, and releases the sender's lock.
pub(crate) enum Database {
    Sqlite {
        db: rusqlite::Connection,
        _lock: Option<File>,
    },
    Postgres(covenant_postgres::Connection),
}

impl Database {
    /// Connects. The sender also locks out other senders, and creates what is missing.
    pub(crate) fn open(address: &str, sending: Option<&Sending>) -> Result<Self, Error> {
        match address.split_once("://") {
            Some(("postgres" | "postgresql", _)) => wait(Self::open_postgres(address, sending)),
            None if !address.contains('=') => {
                Self::open_sqlite(address.trim_start_matches("sqlite:"), sending.is_some())
            }
            _ => Err(Error::Address),
        }
    }

    fn open_sqlite(path: &str, is_sender: bool) -> Result<Self, Error> {
        let mut flags = OpenFlags::SQLITE_OPEN_READ_WRITE;
        flags.set(OpenFlags::SQLITE_OPEN_CREATE, is_sender);
        let db = rusqlite::Connection::open_with_flags(path, flags)?;
        db.execute_batch("PRAGMA synchronous = FULL")?;
        if !is_sender {
            return Ok(Self::Sqlite { db, _lock: None });
        }
        // SQLite's own name for the file has symbolic links resolved, and is empty for a database in memory.
        let path = db.path().filter(|path| !path.is_empty()).ok_or(Error::Address)?;
        let lock = File::create(format!("{path}-lock"))?;
        lock.try_lock().map_err(|error| match error {
            std::fs::TryLockError::WouldBlock => Error::InUse,
            std::fs::TryLockError::Error(error) => error.into(),
        })?;
        db.execute_batch("PRAGMA journal_mode = WAL")?;
        sqlite::create_tables(&db)?;
        db.execute_batch(&TABLES.replace("{serial}", "integer"))?;
        Ok(Self::Sqlite {
            db,
            _lock: Some(lock),
        })
    }

    async fn open_postgres(url: &str, sending: Option<&Sending>) -> Result<Self, Error> {
        let connector = Connector::new(url).map_err(covenant_postgres::Error::from)?;
        let Some(Sending { check, lock }) = sending else {
            return Ok(Self::Postgres(
                connector
                    .connect()
                    .await
                    .map_err(covenant_postgres::Error::from)?,
            ));
        };
        let db = check.connect(&connector).await?;
        // Messages are claimed on this same connection, so a process that has lost the lock claims none.
        let keys = "hashtext('covenant_notifications'), hashtext(current_schema())";
        if !lock
            .take(&db, keys, Duration::from_millis(LOCK_TIMEOUT_MS))
            .await?
        {
            return Err(Error::InUse);
        }
        // CREATE INDEX IF NOT EXISTS would demand the table's owner, which a later login need not be.
        let exists = "SELECT to_regclass('covenant_notifications') IS NOT NULL";
        postgres::create_tables(&db).await?;
        if !db.query_typed_one(exists, &[]).await?.get::<_, bool>(0) {
            db.batch_execute(&TABLES.replace("{serial}", "bigserial")).await?;
        }
        Ok(Self::Postgres(db))
    }

    /// Fails if the database has been set up in an unsafe way since the last check.
    pub(crate) fn check(&self, sending: Option<&Sending>) -> Result<(), Error> {
        match (self, sending) {
            (Self::Postgres(db), Some(sending)) => wait(async { Ok(sending.check.repeat(db).await?) }),
            _ => Ok(()),
        }
    }

    /// Runs a statement. `values` is an array of texts and integers; `T` has the columns in their order.
    pub(crate) fn query<T: DeserializeOwned>(&self, sql: &str, values: &Value) -> Result<Vec<T>, Error> {
        let rows = match self {
            Self::Sqlite { db, .. } => query_sqlite(db, sql, values)?,
            Self::Postgres(db) => wait(query_postgres(db, sql, values))?,
        };
        Ok(serde_json::from_value(rows)?)
    }

    pub(crate) fn execute(&self, sql: &str, values: &Value) -> Result<(), Error> {
        self.query::<Value>(sql, values).map(drop)
    }

    /// Commits `work` durably. After an error, drop the connection.
    pub(crate) fn transaction<T>(&self, work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        let begin = match self {
            Self::Sqlite { .. } => "BEGIN IMMEDIATE",
            Self::Postgres(_) => "BEGIN",
        };
        self.execute(begin, &Value::Null)?;
        let result = work()?;
        self.execute("COMMIT", &Value::Null).map(|()| result)
    }

    /// Runs a statement unless the inbox has the event, and tells whether it ran and returned a row.
    pub(crate) fn once(&self, id: &str, time: UnixMillis, sql: &str, values: &Value) -> Result<bool, Error> {
        let result = |rows: Value| Vec::from_iter(rows.get(0).map(|_| 1));
        let taken = match self {
            Self::Sqlite { db, .. } => {
                let effect = || query_sqlite(db, sql, values).map(result);
                sqlite::once(db, INBOX, id, system_time(time), effect)?
            }
            Self::Postgres(db) => {
                let effect = async { query_postgres(db, sql, values).await.map(result) };
                wait(postgres::once(db, INBOX, id, system_time(time), effect))?
            }
        };
        Ok(!taken.repeat && !taken.result.is_empty())
    }

    pub(crate) fn prune_inbox(&self, before: UnixMillis) -> Result<u64, Error> {
        match self {
            Self::Sqlite { db, .. } => Ok(sqlite::prune(db, INBOX, system_time(before))?),
            Self::Postgres(db) => wait(async { Ok(postgres::prune(db, INBOX, system_time(before)).await?) }),
        }
    }
}

pub(crate) fn system_time(time: UnixMillis) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(time)
}

fn wait<T>(answer: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let answer = async { Ok::<_, covenant_postgres::Error>(answer.await) };
    tokio::runtime::Handle::current().block_on(covenant_postgres::sql::within(ANSWER_TIMEOUT_MS, answer))?
}

fn query_sqlite(db: &rusqlite::Connection, sql: &str, values: &Value) -> Result<Value, Error> {
    let values = values.as_array().into_iter().flatten().map(|value| match value {
        Value::String(text) => rusqlite::types::Value::Text(text.clone()),
        number => number.as_i64().into(),
    });
    let mut statement = db.prepare_cached(&sql.replace('$', "?"))?;
    let columns = statement.column_count();
    let rows = statement.query_map(rusqlite::params_from_iter(values), |row| {
        let cell = |at| {
            row.get::<_, i64>(at)
                .map(Value::from)
                .or_else(|_| row.get(at).map(Value::String))
        };
        (0..columns).map(cell).collect::<Result<Value, _>>()
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

async fn query_postgres(db: &tokio_postgres::Client, sql: &str, values: &Value) -> Result<Value, Error> {
    let values = values.as_array().into_iter().flatten();
    let values = Vec::from_iter(values.map(|value| (value.as_str(), value.as_i64())));
    let typed = values.iter().map(|value| match value {
        (Some(text), _) => (text as &(dyn ToSql + Sync), Type::TEXT),
        (None, number) => (number as _, Type::INT8),
    });
    let rows = db.query_typed(sql, &Vec::from_iter(typed)).await?;
    let rows = rows.iter().map(|row| {
        let cell = |at| {
            row.try_get::<_, i64>(at)
                .map(Value::from)
                .or_else(|_| row.try_get(at).map(Value::String))
        };
        (0..row.len()).map(cell).collect::<Result<Value, _>>()
    });
    Ok(rows.collect::<Result<_, _>>()?)
}
