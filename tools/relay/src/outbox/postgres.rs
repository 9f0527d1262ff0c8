//! Keeps a checked connection to PostgreSQL that holds an outbox's advisory lock.

use std::collections::HashMap;
use std::time::Duration;

use covenant_postgres::{Check, Connection, Error as Failed, Purpose, SILENCE_MS, SessionLock};
use covenant_postgres_login::Connector;
use tokio::time::Instant;
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::ToSql;

use super::{NO_TABLE, STANDING_BY, unusable};
use crate::Error;

/// How long a statement may take at first, in milliseconds. This is how soon a frozen session is noticed.
const FIRST_LIMIT_MS: u64 = SILENCE_MS;
/// The limit doubles up to this for a statement that has timed out, because reading a slot can be very slow.
const LAST_LIMIT_MS: u64 = 3_600_000;

pub(super) struct Session {
    connector: Connector,
    purpose: Purpose,
    check: Check,
    /// Until the check has passed once, what it refuses ends the relay. Later the relay waits for the fix.
    has_passed: bool,
    /// Dropped after any error, which frees the lock.
    connection: Option<Connection>,
    lock: SessionLock,
    /// The longer limits of the statements that are slow at present.
    limits_ms: HashMap<String, u64>,
    pub(super) has_lock: bool,
    pub(super) database: String,
}

impl Session {
    pub(super) fn new(url: &str, purpose: Purpose) -> Result<Self, Error> {
        let connector = Connector::new(url).map_err(|why| unusable(Failed::from(why)))?;
        let config = connector.config().clone();
        Ok(Self {
            connector,
            purpose,
            check: Check::new(purpose),
            has_passed: false,
            connection: None,
            lock: SessionLock::default(),
            limits_ms: HashMap::new(),
            has_lock: false,
            database: config
                .get_dbname()
                .or(config.get_user())
                .unwrap_or_default()
                .into(),
        })
    }

    /// Connects if needed, checks the database, and returns whether this relay has the lock. `key` is an SQL expression
    /// of type integer.
    pub(super) async fn lock(&mut self, key: &str) -> Result<bool, Error> {
        self.try_lock(key).await.map_err(|error| self.fail(&error))
    }

    async fn try_lock(&mut self, key: &str) -> Result<bool, Failed> {
        let is_new = self.connection.is_none();
        let connection = match &mut self.connection {
            Some(connection) => connection,
            none => none.insert(self.check.connect(&self.connector).await?),
        };
        self.has_passed = true;
        self.check.repeat(connection).await?;
        if !self.has_lock {
            let keys = format!("hashtext('covenant_relay'), {key}");
            self.has_lock = self.lock.take(connection, &keys, Duration::ZERO).await?;
            if is_new && !self.has_lock {
                tracing::warn!("{STANDING_BY}");
            }
        }
        Ok(self.has_lock)
    }

    pub(super) async fn query(
        &mut self,
        query: &str,
        values: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, Error> {
        let Some(connection) = &self.connection else {
            return Err(Error::Again("the connection to PostgreSQL was lost".into()));
        };
        let run = async {
            let statement = connection.prepare_cached(query).await?;
            connection.query(&statement, values).await
        };
        let limit_ms = self.limits_ms.get(query).copied().unwrap_or(FIRST_LIMIT_MS);
        let began = Instant::now();
        let rows = covenant_postgres::watch(&self.connector, limit_ms, run).await;
        if matches!(rows, Err(Failed::Unanswered { .. })) {
            self.limits_ms
                .insert(query.into(), LAST_LIMIT_MS.min(2 * limit_ms));
        } else if rows.is_ok() && began.elapsed() < Duration::from_millis(FIRST_LIMIT_MS / 2) {
            self.limits_ms.remove(query);
        }
        rows.map_err(|error| self.fail(&error))
    }

    /// Drops the connection, and decides whether the relay tries again or ends.
    fn fail(&mut self, error: &Failed) -> Error {
        (self.connection, self.has_lock) = (None, false);
        match error {
            Failed::Database(cause) => match cause.code() {
                Some(&SqlState::UNDEFINED_TABLE) => Error::Again(NO_TABLE.into()),
                // The check cannot know this: managed servers grant replication through roles of their own.
                Some(&SqlState::INSUFFICIENT_PRIVILEGE) if self.purpose == Purpose::Slot => {
                    unusable(format!(
                        "{error}; to use a slot, the relay's role needs the attribute REPLICATION and the privilege CREATE on the database"
                    ))
                }
                _ => Error::Again(error.to_string()),
            },
            _ if error.is_away() || self.has_passed => Error::Again(error.to_string()),
            _ => unusable(error),
        }
    }
}
