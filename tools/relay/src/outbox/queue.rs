//! Reads the table `covenant_outbox` as a queue: the oldest visible rows are published, then deleted.
//!
//! There is no position, because the rows of a prepared transaction appear after rows with higher numbers. No
//! transaction stays open during a delivery, so an outage of the sink does not hold VACUUM back.

use std::collections::HashSet;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use covenant_postgres::Purpose;
use covenant_proto::events::MAX_EVENTS_BYTES;
use covenant_proto::v1::{CommittedEvent, Event};
use prost::Message;
use tokio::time::sleep;

use super::postgres::Session;
use super::sqlite::Database;
use super::{BATCH_EVENTS, Backlog, Entry, IDLE_PAUSE, MEASURE_EVERY, uri};
use crate::{Batch, Error, Metrics, Source};

/// The maximum number of undelivered rows that are skipped to reach the rows behind them.
const MAX_PASSED_ROWS: usize = 10_000;
/// A time in the year 9999, the last year that CloudEvents can express.
const MAX_TIME_MS: i64 = 253_400_000_000_000;

/// A locked row is returned too, so that later rows of its subject wait for it.
///
/// `FOR UPDATE` also keeps events of commits that may yet be lost from being published. Locking a row writes to the WAL, so
/// this statement's own commit waits until the disk and the synchronous standbys have every commit that it saw.
const READ_POSTGRES: &str = "
    SELECT seq, id, time_ms, substr(event, 1, $3::int8::int4),
        EXISTS (SELECT FROM covenant_outbox WHERE seq = head.seq FOR UPDATE SKIP LOCKED)
    FROM (SELECT * FROM covenant_outbox WHERE seq <> ALL($1) ORDER BY seq LIMIT $2) AS head ORDER BY seq";
/// The casts are needed because a column of SQLite can hold any type.
const READ_SQLITE: &str = "
    SELECT seq, CAST(id AS BLOB), iif(typeof(time_ms) = 'integer', time_ms, -1),
        coalesce(substr(CAST(event AS BLOB), 1, ?3), x'')
    FROM covenant_outbox WHERE seq NOT IN (SELECT value FROM json_each(?1)) ORDER BY seq LIMIT ?2";
/// The id is compared too, because after a restore or a fail-over a number may belong to another event.
const DELIVERED_POSTGRES: &str = "FROM covenant_outbox WHERE seq = ANY($1) AND (seq, id) IN (SELECT * FROM unnest($1::int8[], $2::text[]))";
const DELIVERED_SQLITE: &str = "FROM covenant_outbox WHERE seq IN (SELECT value FROM json_each(?1))";
const LOCK_KEY: &str = "'covenant_outbox'::regclass::oid::int4";
const COUNT: &str = "SELECT count(*) FROM (SELECT 1 FROM covenant_outbox LIMIT 100000) AS waiting";

/// The outbox table of a service's database.
pub struct QueueSource {
    table: Table,
    uri: String,
    /// The key and the subject of each row of the last batch.
    batch: Vec<(Key, String)>,
    /// Rows that are delivered and not yet deleted. Nothing is read until they are gone, or they would be repeated.
    delivered: Vec<Key>,
    /// Skipped, undelivered rows. They are read again at the end of the table, or once there are `MAX_PASSED_ROWS`.
    passed: Vec<(i64, String)>,
    at_end: bool,
    backlog: Backlog,
}

/// A row's number and id.
type Key = (i64, String);

enum Table {
    Postgres(Box<Session>),
    Sqlite(Database),
}

impl QueueSource {
    /// The outbox of a PostgreSQL database. It connects at the first read.
    ///
    /// # Errors
    /// If the address does not parse.
    pub fn postgres(url: &str) -> Result<Self, Error> {
        let session = Session::new(url, Purpose::Outbox)?;
        Ok(Self::new(uri(&session.database), Table::Postgres(session.into())))
    }

    /// The outbox of an SQLite file.
    ///
    /// # Errors
    /// If the file is missing or cannot be written.
    pub fn sqlite(path: &Path) -> Result<Self, Error> {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        Ok(Self::new(uri(&name), Table::Sqlite(Database::open(path)?)))
    }

    fn new(uri: String, table: Table) -> Self {
        Self {
            table,
            uri,
            batch: Vec::new(),
            delivered: Vec::new(),
            passed: Vec::new(),
            at_end: false,
            backlog: Backlog::default(),
        }
    }

    /// The oldest rows that were not skipped, each with whether it is unlocked. `None` while standing by.
    async fn read(&mut self) -> Result<Option<Vec<(Key, Entry, bool)>>, Error> {
        let passed: Vec<i64> = self.passed.iter().map(|(seq, _)| *seq).collect();
        let (rows, bytes) = (BATCH_EVENTS as i64, MAX_EVENTS_BYTES as i64 + 1);
        match &mut self.table {
            Table::Postgres(session) => {
                if !session.lock(LOCK_KEY).await? {
                    return Ok(None);
                }
                let rows = session.query(READ_POSTGRES, &[&passed, &rows, &bytes]).await?;
                let read = rows.iter().map(|row| {
                    let (seq, id) = (row.get(0), row.get::<_, &str>(1));
                    let entry = entry(seq, id, row.get(2), row.get(3));
                    ((seq, id.to_owned()), entry, row.get(4))
                });
                Ok(Some(read.collect()))
            }
            Table::Sqlite(database) if !database.lock()? => Ok(None),
            Table::Sqlite(database) => {
                let read = |row: &rusqlite::Row| {
                    let (seq, id, time_ms, raw): (_, Vec<u8>, _, Vec<u8>) = row.try_into()?;
                    let id = String::from_utf8_lossy(&id).into_owned();
                    let entry = entry(seq, &id, time_ms, &raw);
                    Ok(((seq, id), entry, true))
                };
                let values = (format!("{passed:?}"), rows, bytes);
                database
                    .with(move |db| db.prepare_cached(READ_SQLITE)?.query_map(values, read)?.collect())
                    .await
                    .map(Some)
            }
        }
    }

    async fn delete_delivered(&mut self) -> Result<(), Error> {
        if self.delivered.is_empty() {
            return Ok(());
        }
        let (numbers, ids): (Vec<_>, Vec<_>) = self.delivered.iter().cloned().unzip();
        let left: i64 = match &mut self.table {
            Table::Postgres(session) => {
                if !session.has_lock {
                    session.lock(LOCK_KEY).await?;
                }
                session
                    .query(&format!("DELETE {DELIVERED_POSTGRES}"), &[&numbers, &ids])
                    .await?;
                let count = format!("SELECT count(*) {DELIVERED_POSTGRES}");
                session.query(&count, &[&numbers, &ids]).await?[0].get(0)
            }
            Table::Sqlite(database) => {
                let delete = move |db: &rusqlite::Connection| {
                    let numbers = [format!("{numbers:?}")];
                    db.execute(&format!("DELETE {DELIVERED_SQLITE}"), numbers.clone())?;
                    db.query_row(&format!("SELECT count(*) {DELIVERED_SQLITE}"), numbers, |row| {
                        row.get(0)
                    })
                };
                database.with(delete).await?
            }
        };
        if left > 0 {
            return Err(Error::Again(format!(
                "DELETE leaves {left} delivered rows in covenant_outbox, so the relay waits instead of repeating them; \
                 drop the trigger, rule or row-level security policy that keeps them"
            )));
        }
        self.delivered.clear();
        Ok(())
    }

    async fn measure(&mut self) -> Result<(), Error> {
        if self.backlog.is_due() {
            self.backlog.set(match &mut self.table {
                Table::Postgres(session) => session.query(COUNT, &[]).await?[0].get(0),
                Table::Sqlite(database) => {
                    database
                        .with(|db| db.query_row(COUNT, [], |row| row.get(0)))
                        .await?
                }
            });
        }
        Ok(())
    }
}

fn entry(seq: i64, id: &str, time_ms: i64, raw: &[u8]) -> Entry {
    let decoded = match Event::decode(raw) {
        _ if raw.len() > MAX_EVENTS_BYTES => Err(format!("it has more than {MAX_EVENTS_BYTES} bytes")),
        _ if !(0..=MAX_TIME_MS).contains(&time_ms) => {
            Err(format!("time_ms is {time_ms}, not 0 to {MAX_TIME_MS}"))
        }
        Err(error) => Err(error.to_string()),
        Ok(event) => Ok(CommittedEvent {
            id: id.into(),
            time: Some((UNIX_EPOCH + Duration::from_millis(time_ms.unsigned_abs())).into()),
            event: Some(event),
            ..CommittedEvent::default()
        }),
    };
    let decoded = decoded.map_err(|why| format!("{id:?}: {why}"));
    Entry::new(&format!("row-{seq}"), raw, decoded)
}

impl Source for QueueSource {
    fn uri(&self) -> String {
        self.uri.clone()
    }

    async fn next(&mut self) -> Result<Batch, Error> {
        self.delete_delivered().await?;
        if self.at_end {
            self.passed.clear();
            if self.batch.is_empty() {
                sleep(IDLE_PAUSE).await;
            }
        }
        let rows = self.read().await?;
        let mut batch = Batch {
            standing_by: rows.is_none(),
            ..Batch::default()
        };
        let rows = rows.unwrap_or_default();
        self.measure().await?;
        self.at_end = rows.len() < BATCH_EVENTS || self.passed.len() >= MAX_PASSED_ROWS;
        self.batch.clear();
        let mut waiting: HashSet<_> = self.passed.iter().map(|(_, subject)| subject.clone()).collect();
        for (key, entry, is_unlocked) in rows {
            let event = entry.event.event.as_ref();
            let subject = event.map_or("", |event| &event.subject).to_owned();
            if is_unlocked && !waiting.contains(&subject) {
                self.batch.push((key, subject));
                entry.add_to(&mut batch);
            } else {
                waiting.insert(subject.clone());
                self.passed.push((key.0, subject));
            }
        }
        Ok(batch)
    }

    async fn done(&mut self, finished: &[bool]) -> Result<(), Error> {
        for ((key, subject), is_finished) in self.batch.iter().zip(finished) {
            match is_finished {
                true => self.delivered.push(key.clone()),
                false => self.passed.push((key.0, subject.clone())),
            }
        }
        self.delete_delivered().await
    }

    /// Also keeps the metric current while the sink is down.
    async fn lost(&mut self) {
        while self.measure().await.is_ok() {
            sleep(MEASURE_EVERY).await;
        }
    }

    fn metrics(&self) -> Option<Metrics> {
        let help = "Committed events that wait in the outbox table, counted up to 100,000.";
        Some(self.backlog.gauge("covenant_outbox_waiting_events", help))
    }
}
