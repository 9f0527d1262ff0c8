//! Keeps a connection to PostgreSQL that holds an outbox's advisory lock.

use covenant_postgres::{Connection, Connector, Error as Failed, sql};
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::ToSql;

use super::{NO_TABLE, STANDING_BY, unusable};
use crate::Error;

pub(super) struct Session {
    connector: Connector,
    /// Dropped after any error, which frees the lock.
    connection: Option<Connection>,
    pub(super) has_lock: bool,
    pub(super) database: String,
}

impl Session {
    pub(super) fn new(url: &str) -> Result<Self, Error> {
        let connector = Connector::new(url).map_err(unusable)?;
        let config = connector.config().clone();
        Ok(Self {
            connector,
            connection: None,
            has_lock: false,
            database: config
                .get_dbname()
                .or(config.get_user())
                .unwrap_or_default()
                .into(),
        })
    }

    /// Connects if needed, and returns whether this relay has the lock. `key` is an SQL expression of type integer.
    pub(super) async fn lock(&mut self, key: &str) -> Result<bool, Error> {
        let is_new = self.connection.is_none();
        if is_new {
            self.connection = Some(self.connector.connect().await.map_err(classify)?);
        }
        if !self.has_lock {
            let lock = format!("SELECT pg_try_advisory_lock(hashtext('covenant_relay'), {key})");
            self.has_lock = self.query(&lock, &[]).await?[0].get(0);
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
        let rows = tokio::select! {
            rows = sql::query(connection, query, values) => rows,
            silent = self.connector.fall_silent() => Err(silent),
        };
        if rows.is_err() {
            (self.connection, self.has_lock) = (None, false);
        }
        rows.map_err(classify)
    }
}

fn classify(error: Failed) -> Error {
    match &error {
        Failed::Database(cause) => match cause.code() {
            Some(&SqlState::UNDEFINED_TABLE) => Error::Again(NO_TABLE.into()),
            Some(&SqlState::INSUFFICIENT_PRIVILEGE) => unusable(format!(
                "{error}; a relay needs SELECT, UPDATE and DELETE on covenant_outbox, or for a slot the attribute \
                 REPLICATION and CREATE on the database"
            )),
            _ => Error::Again(error.to_string()),
        },
        _ if error.is_away() => Error::Again(error.to_string()),
        _ => unusable(error),
    }
}
