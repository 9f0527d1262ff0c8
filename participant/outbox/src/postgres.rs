//! The outbox and the inbox on PostgreSQL.
//!
//! `tx` is a connection with an open transaction: `transaction.client()`, or the connection that a `Work` is given.

use std::time::SystemTime;

use covenant_proto::v1::CommittedEvent;
use prost::Message;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};

use crate::{Error, Event, RELEASE, SAVEPOINT, Taken, UNDO, checks, statement};

/// Creates the tables if they are missing. Call it at every start.
///
/// # Errors
/// A database error.
pub async fn create_tables(client: &Client) -> Result<(), Error> {
    Ok(client.batch_execute(statement("postgres_tables")).await?)
}

/// Queues all events of one business operation, and returns their ids: `BUSINESS_ID/1`, `BUSINESS_ID/2`, ...
///
/// For order per subject, lock or change the subject's own row before this call.
///
/// # Errors
/// [`Error::Invalid`], [`Error::NoTransaction`], [`Error::IdInUse`], or a database error.
pub async fn emit(tx: &Client, business_id: &str, events: &[Event]) -> Result<Vec<String>, Error> {
    let ids = checks::ids(business_id, events)?;
    in_transaction(tx, &format!("{SAVEPOINT}; {RELEASE}")).await?;
    let now = checks::millis(SystemTime::now());
    for (id, event) in ids.iter().zip(events) {
        let bytes = event.encode_to_vec();
        if run(
            tx,
            "enqueue",
            &[(id, Type::TEXT), (&now, Type::INT8), (&bytes, Type::BYTEA)],
        )
        .await?
            == 0
        {
            let queued = tx
                .query_typed_opt(statement("queued"), &[(id, Type::TEXT)])
                .await?;
            checks::same(id, event, queued.map(|row| row.get(0)))?;
        }
    }
    Ok(ids)
}

/// Like [`emit`], but writes to the WAL instead of a table, for `covenant relay --slot`. The order is that of the commits.
///
/// # Errors
/// [`Error::Invalid`], [`Error::NoTransaction`], [`Error::NoSlot`], or a database error.
pub async fn emit_to_slot(
    tx: &Client,
    slot: &str,
    business_id: &str,
    events: &[Event],
) -> Result<Vec<String>, Error> {
    let ids = checks::ids(business_id, events)?;
    in_transaction(tx, &format!("{SAVEPOINT}; {RELEASE}")).await?;
    for (id, event) in ids.iter().zip(events) {
        // The relay adds the time of the commit.
        let message = CommittedEvent {
            id: id.clone(),
            event: Some(event.clone()),
            ..CommittedEvent::default()
        };
        let bytes = message.encode_to_vec();
        if run(tx, "emit_to_slot", &[(&slot, Type::TEXT), (&bytes, Type::BYTEA)]).await? == 0 {
            return Err(Error::NoSlot(slot.into()));
        }
    }
    Ok(ids)
}

/// Awaits `effect` and records the event, unless `consumer` has recorded it before. `time` is the event's own.
///
/// The effect must use `tx`. A concurrent duplicate waits for the first one's transaction. Above READ COMMITTED it then
/// gets a serialization failure, and the stored result when it is tried again. If you drop this future, roll back.
///
/// # Errors
/// The effect's error, [`Error::TooOld`], [`Error::NoTransaction`], or a database error. The record and the effect's
/// writes are then rolled back.
pub async fn once<E: From<Error>>(
    tx: &Client,
    consumer: &str,
    event_id: &str,
    time: SystemTime,
    effect: impl Future<Output = Result<Vec<u8>, E>>,
) -> Result<Taken, E> {
    checks::consumer(consumer).and(checks::check_event_id(event_id))?;
    in_transaction(tx, SAVEPOINT).await?;
    let attempt = async {
        if let Some(stored) = claim(tx, consumer, event_id, checks::millis(time)).await? {
            return Ok(stored);
        }
        let result = effect.await?;
        let row: &Values = &[
            (&consumer, Type::TEXT),
            (&event_id, Type::TEXT),
            (&result, Type::BYTEA),
        ];
        run(tx, "record", row).await?;
        Ok::<_, E>(Taken {
            result,
            repeat: false,
        })
    };
    let taken = attempt.await;
    let ended = in_transaction(tx, if taken.is_ok() { RELEASE } else { UNDO }).await;
    taken.and_then(|taken| Ok(ended.map(|()| taken)?))
}

async fn claim(tx: &Client, consumer: &str, event_id: &str, time_ms: i64) -> Result<Option<Taken>, Error> {
    let row: &Values = &[
        (&consumer, Type::TEXT),
        (&event_id, Type::TEXT),
        (&time_ms, Type::INT8),
    ];
    let claimed = run(tx, "claim", row).await? == 1;
    run(tx, "check_snapshot", &[]).await?;
    let found = tx.query_typed_one(statement("recall"), &row[..2]).await?;
    checks::judge(event_id, time_ms, claimed, found.get(0), found.get(1))
}

/// Forgets a consumer's events from before a time, and returns how many. [`once`] refuses such events from now on.
///
/// Call it outside a transaction, so that nobody waits for the deletion.
///
/// # Errors
/// [`Error::Invalid`] for a time in the future, or a database error.
pub async fn prune(client: &Client, consumer: &str, before: SystemTime) -> Result<u64, Error> {
    let horizon = checks::consumer(consumer).and(checks::horizon(before))?;
    let values: &Values = &[(&consumer, Type::TEXT), (&horizon, Type::INT8)];
    run(client, "raise_horizon", values).await?;
    run(client, "forget", values).await
}

/// Parameters with their types. A typed statement takes one round trip, and works through any connection pooler.
type Values<'a> = [(&'a (dyn ToSql + Sync), Type)];

async fn run(client: &Client, name: &str, values: &Values<'_>) -> Result<u64, Error> {
    Ok(client.execute_typed(statement(name), values).await?)
}

/// The driver does not tell whether a transaction is open, but the server refuses savepoints outside one.
async fn in_transaction(tx: &Client, savepoint: &str) -> Result<(), Error> {
    tx.batch_execute(savepoint)
        .await
        .map_err(|error| match error.code() {
            Some(&SqlState::NO_ACTIVE_SQL_TRANSACTION) => Error::NoTransaction,
            _ => error.into(),
        })
}
