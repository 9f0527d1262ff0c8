//! Runs statements with a timeout, and converts column values.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use covenant_participant::Branch;
use covenant_rules::{Decision, Lineage, Lsn, Noted, Trace, TraceContext, TransactionId, UnixMillis, Xid};
use deadpool_postgres::ClientWrapper as Connection;
use futures_util::FutureExt;
use tokio_postgres::Row;
use tokio_postgres::types::ToSql;
use uuid::Uuid;

use crate::{ANSWER_TIMEOUT_MS, Announced, Error};

/// Makes every commit that was visible before it durable, on the synchronous standbys too. The WAL is flushed in order,
/// and the empty message gives this transaction something to flush.
pub const FLUSH: &str = "SELECT FROM pg_logical_emit_message(true, 'covenant', '')";

/// Waits `limit_ms` for statements. After a timeout their result is unknown, and their connection must be dropped.
///
/// # Errors
/// [`Error::Unanswered`], or the error of `work`.
pub fn within<T, E: Into<Error>>(
    limit_ms: u64,
    work: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = Result<T, Error>> {
    // Not an async function, whose future would hold `work` twice.
    tokio::time::timeout(Duration::from_millis(limit_ms), work).map(move |answered| match answered {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(Error::Unanswered { limit_ms }),
    })
}

/// Runs statements without parameters.
///
/// # Errors
/// If one fails, or they take longer than [`ANSWER_TIMEOUT_MS`].
pub async fn batch(connection: &Connection, statements: &str) -> Result<(), Error> {
    within(ANSWER_TIMEOUT_MS, connection.batch_execute(statements)).await
}

/// Runs a statement, cached on the connection, and returns its rows.
///
/// # Errors
/// If the statement fails, or takes longer than [`ANSWER_TIMEOUT_MS`].
pub async fn query(
    connection: &Connection,
    statement: &str,
    parameters: &[&(dyn ToSql + Sync)],
) -> Result<Vec<Row>, Error> {
    let run = async {
        let statement = connection.prepare_cached(statement).await?;
        connection.query(&statement, parameters).await
    };
    within(ANSWER_TIMEOUT_MS, run).await
}

/// Runs a statement, cached on the connection, and returns the number of rows changed.
///
/// # Errors
/// If the statement fails, or takes longer than [`ANSWER_TIMEOUT_MS`].
pub async fn execute(
    connection: &Connection,
    statement: &str,
    parameters: &[&(dyn ToSql + Sync)],
) -> Result<u64, Error> {
    let run = async {
        let statement = connection.prepare_cached(statement).await?;
        connection.execute(&statement, parameters).await
    };
    within(ANSWER_TIMEOUT_MS, run).await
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
