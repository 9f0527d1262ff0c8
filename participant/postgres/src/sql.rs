//! Runs cached statements and converts column values.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use covenant_participant::Branch;
use covenant_rules::{Decision, Lineage, Lsn, Noted, Trace, TraceContext, TransactionId, UnixMillis, Xid};
use deadpool_postgres::ClientWrapper as Connection;
use tokio_postgres::Row;
use tokio_postgres::types::ToSql;
use uuid::Uuid;

use crate::{Announced, Error};

/// Runs a statement, cached on the connection, and returns its rows.
///
/// # Errors
/// If the statement fails.
pub async fn query(
    connection: &Connection,
    statement: &str,
    parameters: &[&(dyn ToSql + Sync)],
) -> Result<Vec<Row>, Error> {
    let statement = connection.prepare_cached(statement).await?;
    Ok(connection.query(&statement, parameters).await?)
}

/// Runs a statement, cached on the connection, and returns the number of rows changed.
///
/// # Errors
/// If the statement fails.
pub async fn execute(
    connection: &Connection,
    statement: &str,
    parameters: &[&(dyn ToSql + Sync)],
) -> Result<u64, Error> {
    let statement = connection.prepare_cached(statement).await?;
    Ok(connection.execute(&statement, parameters).await?)
}

/// Reads an xid that [`Xid::to_bytes`] wrote.
///
/// # Errors
/// [`Error::Stored`] if it is not 40 bytes long.
pub fn xid(stored: &[u8]) -> Result<Xid, Error> {
    match <&[u8; 40]>::try_from(stored) {
        Ok(bytes) => Ok(Xid::from_bytes(bytes)),
        Err(_) => Err(Error::stored("an attempt", format!("{} bytes", stored.len()))),
    }
}

/// Reads a stored transaction id.
///
/// # Errors
/// [`Error::Stored`] if it is invalid.
pub fn transaction_id(stored: &str) -> Result<TransactionId, Error> {
    TransactionId::new(stored).map_err(|why| Error::stored("a transaction id", format!("{stored:?}: {why}")))
}

/// Converts a time to Unix milliseconds; 0 before 1970.
#[must_use]
pub fn millis(stored: SystemTime) -> UnixMillis {
    let since = stored.duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixMillis::try_from(since.as_millis()).unwrap_or(UnixMillis::MAX)
}

/// Converts a counter for PostgreSQL, which has no unsigned types. No counter reaches 2^63.
pub(crate) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

pub(crate) fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

pub(crate) fn decision(committed: bool) -> Decision {
    if committed {
        Decision::Commit
    } else {
        Decision::Abort
    }
}

pub(crate) fn lineage(stored: Uuid) -> Lineage {
    Lineage(stored.as_u128())
}

pub(crate) fn position(row: &Row, column: &str) -> Lsn {
    unsigned(row.get(column))
}

fn trace(row: &Row) -> Trace {
    let ids = row
        .get::<_, Option<Uuid>>("trace")
        .zip(row.get::<_, Option<i64>>("span"));
    Noted(ids.map(|(trace, span)| {
        Arc::new(TraceContext {
            trace_id: trace.as_u128(),
            span_id: span.cast_unsigned(),
            sampled: true,
            state: row
                .get::<_, Option<&str>>("trace_state")
                .unwrap_or_default()
                .into(),
        })
    }))
}

/// A row of `covenant.announced`.
pub(crate) fn announced(row: &Row) -> Result<Announced, Error> {
    Ok(Announced {
        branch: Branch {
            xid: xid(row.get("xid"))?,
            transaction_id: transaction_id(row.get("transaction_id"))?,
            operation: row.get::<_, &[u8]>("operation").into(),
            position: position(row, "position"),
            trace: trace(row),
        },
        since: millis(row.get("since")),
    })
}
