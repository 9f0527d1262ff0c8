//! The outbox and the inbox on SQLite.
//!
//! `tx` is a `Transaction`, or a connection with an open one. Begin it as IMMEDIATE: SQLite does not let a transaction
//! that has already read wait for another writer.

use std::time::SystemTime;

use prost::Message;
use rusqlite::{CachedStatement, Connection, OptionalExtension, Params};

use crate::{Error, Event, RELEASE, SAVEPOINT, Taken, UNDO, checks, statement};

/// Creates the tables if they are missing. Call it at every start.
///
/// # Errors
/// A database error.
pub fn create_tables(db: &Connection) -> Result<(), Error> {
    Ok(db.execute_batch(statement("sqlite_tables"))?)
}

/// Queues all events of one business operation, and returns their ids: `BUSINESS_ID/1`, `BUSINESS_ID/2`, ...
///
/// # Errors
/// [`Error::Invalid`], [`Error::NoTransaction`], [`Error::IdInUse`], or a database error.
pub fn emit(tx: &Connection, business_id: &str, events: &[Event]) -> Result<Vec<String>, Error> {
    let ids = checks::ids(business_id, events)?;
    in_transaction(tx)?;
    let now = checks::millis(SystemTime::now());
    for (id, event) in ids.iter().zip(events) {
        if run(tx, "enqueue", (id, now, event.encode_to_vec()))? == 0 {
            let queued = prepare(tx, "queued")?.query_row([id], |row| row.get(0));
            checks::same(id, event, queued.optional()?)?;
        }
    }
    Ok(ids)
}

/// Calls `effect` and records the event, unless `consumer` has recorded it before. `time` is the event's own.
///
/// The effect must use `tx`. A concurrent duplicate waits for the first one's transaction, up to its busy timeout.
///
/// # Errors
/// The effect's error, [`Error::TooOld`], [`Error::NoTransaction`], or a database error. The record and the effect's
/// writes are then rolled back.
pub fn once<E: From<Error>>(
    tx: &Connection,
    consumer: &str,
    event_id: &str,
    time: SystemTime,
    effect: impl FnOnce() -> Result<Vec<u8>, E>,
) -> Result<Taken, E> {
    checks::consumer(consumer).and(checks::check_event_id(event_id))?;
    in_transaction(tx)?;
    tx.execute_batch(SAVEPOINT).map_err(Error::from)?;
    let attempt = || {
        if let Some(stored) = claim(tx, consumer, event_id, checks::millis(time))? {
            return Ok(stored);
        }
        let result = effect()?;
        run(tx, "record", (consumer, event_id, &result))?;
        Ok::<_, E>(Taken {
            result,
            repeat: false,
        })
    };
    let taken = attempt();
    let ended = tx.execute_batch(if taken.is_ok() { RELEASE } else { UNDO });
    taken.and_then(|taken| Ok(ended.map(|()| taken).map_err(Error::from)?))
}

fn claim(tx: &Connection, consumer: &str, event_id: &str, time_ms: i64) -> Result<Option<Taken>, Error> {
    let claimed = run(tx, "claim", (consumer, event_id, time_ms))? == 1;
    let (result, horizon_ms) =
        prepare(tx, "recall")?.query_row([consumer, event_id], |row| row.try_into())?;
    checks::judge(event_id, time_ms, claimed, result, horizon_ms)
}

/// Forgets a consumer's events from before a time, and returns how many. [`once`] refuses such events from now on.
///
/// # Errors
/// [`Error::Invalid`] for a time in the future, or a database error.
pub fn prune(db: &Connection, consumer: &str, before: SystemTime) -> Result<u64, Error> {
    let horizon = checks::consumer(consumer).and(checks::horizon(before))?;
    run(db, "raise_horizon", (consumer, horizon))?;
    run(db, "forget", (consumer, horizon))
}

fn prepare<'a>(db: &'a Connection, name: &str) -> Result<CachedStatement<'a>, Error> {
    Ok(db.prepare_cached(&statement(name).replace('$', "?"))?)
}

fn run(db: &Connection, name: &str, values: impl Params) -> Result<u64, Error> {
    Ok(prepare(db, name)?.execute(values)? as u64)
}

fn in_transaction(tx: &Connection) -> Result<(), Error> {
    if tx.is_autocommit() {
        return Err(Error::NoTransaction);
    }
    Ok(())
}
