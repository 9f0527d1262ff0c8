//! Reads the messages of `emit_to_slot` from a logical slot of PostgreSQL 14 or later, and advances it after delivery.
//!
//! The plug-in `pgoutput` needs a publication, so the relay creates an empty one. Its comment records that the slot has
//! existed, so a slot that disappears, as in a fail-over, is reported instead of silently created again.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use covenant_postgres::{Purpose, sql};
use covenant_proto::v1::CommittedEvent;
use prost::Message;
use tokio::time::{Instant, sleep};
use tokio_postgres::types::PgLsn;

use super::postgres::Session;
use super::{BATCH_EVENTS, Backlog, Entry, IDLE_PAUSE, MEASURE_EVERY, unusable, uri};
use crate::{Batch, Error, Metrics, Source};

/// The name must fit into an identifier after the prefix `covenant_`.
const MAX_SLOT_BYTES: usize = 54;
/// Large, because while a branch is in doubt every read decodes all retained WAL again.
const PEEK_ROWS: usize = 8_192;
/// PostgreSQL counts time from the year 2000.
const POSTGRES_EPOCH: Duration = Duration::from_secs(946_684_800);

/// Also turns off the server's timeouts: creating a slot waits for open transactions, and a read decodes all retained WAL.
const SURVEY: &str = "
    SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1::text
            AND (confirmed_flush_lsn IS NOT NULL OR slot_type = 'physical')) AS has_slot,
        EXISTS (SELECT FROM pg_publication WHERE pubname = 'covenant_' || $1) AS has_publication,
        EXISTS (SELECT FROM pg_publication WHERE pubname = 'covenant_' || $1
            AND obj_description(oid, 'pg_publication') IS NOT NULL) AS has_existed,
        (SELECT min(gid) FROM pg_prepared_xacts WHERE prepared < now() - interval '5 s') AS in_doubt,
        set_config('statement_timeout', '0', false), set_config('lock_timeout', '0', false)";
const STATE: &str = "
    SELECT confirmed_flush_lsn, flushed, CASE WHEN wal_status <> 'lost' THEN (flushed - restart_lsn)::int8 END
    FROM pg_current_wal_flush_lsn() AS flushed
    LEFT JOIN pg_replication_slots ON slot_name = $1::text AND database = current_database()";
const PEEK: &str = "
    SELECT lsn, data FROM pg_logical_slot_peek_binary_changes($1::text::name, $2, $3,
        'proto_version', '1', 'publication_names', 'covenant_' || $1, 'messages', 'true')";

/// A logical slot, which is created at the first read.
pub struct SlotSource {
    session: Session,
    slot: String,
    is_set_up: bool,
    /// Read and not yet delivered. PostgreSQL returns whole transactions, which may be more than a batch.
    pending: Vec<Entry>,
    /// The position to advance the slot to, once nothing is pending.
    read_to: Option<PgLsn>,
    pause: Duration,
    retained: Backlog,
}

impl SlotSource {
    /// Names the database and the slot. It connects at the first read.
    ///
    /// # Errors
    /// If the address does not parse, or the slot's name is not valid.
    pub fn new(url: &str, slot: &str) -> Result<Self, Error> {
        let is_plain = slot
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
        if !is_plain || !(1..=MAX_SLOT_BYTES).contains(&slot.len()) {
            return Err(unusable(format!(
                "the slot is named {slot:?}; use 1 to {MAX_SLOT_BYTES} of a-z, 0-9 and _"
            )));
        }
        Ok(Self {
            session: Session::new(url, Purpose::Slot)?,
            slot: slot.into(),
            is_set_up: false,
            pending: Vec::new(),
            read_to: None,
            pause: Duration::ZERO,
            retained: Backlog::default(),
        })
    }

    async fn set_up(&mut self) -> Result<(), Error> {
        let (session, slot) = (&mut self.session, &self.slot);
        let found = session.query(SURVEY, &[slot]).await?.remove(0);
        let has = |what| found.get::<_, bool>(what);
        if has("has_existed") {
            return Ok(());
        }
        if !has("has_publication") {
            if has("has_slot") {
                return Err(unusable(format!(
                    "the slot {slot} was not created by a relay of this database, and its current reader would lose data if the relay used it; \
                     choose another name"
                )));
            }
            session
                .query(&format!("CREATE PUBLICATION covenant_{slot}"), &[])
                .await?;
        }
        if !has("has_slot") {
            let waits = format!("creating the slot {slot} waits for all open and prepared transactions");
            // Behind a branch in doubt, the unfinished slot would retain WAL, and the metric would not show it.
            if let Some(gid) = found.get::<_, Option<&str>>("in_doubt") {
                return Err(Error::Again(format!(
                    "{waits}, such as {gid:?}; see `covenant in-doubt`"
                )));
            }
            tracing::warn!("{waits}");
            let create = "SELECT FROM pg_create_logical_replication_slot($1, 'pgoutput')";
            session.query(create, &[slot]).await?;
            tracing::info!("the slot {slot} is created, so services can emit to it");
        }
        let mark = format!("COMMENT ON PUBLICATION covenant_{slot} IS 'covenant relay has created its slot'");
        session.query(&mark, &[]).await.map(drop)
    }

    /// Updates the metric, and returns the end of the WAL if the slot is behind it.
    async fn measure(&mut self) -> Result<Option<PgLsn>, Error> {
        let slot = &self.slot;
        let state = self.session.query(STATE, &[slot]).await?.remove(0);
        let (confirmed, flushed): (Option<PgLsn>, PgLsn) = (state.get(0), state.get(1));
        if let Some(bytes) = state.get(2) {
            self.retained.set(bytes);
            return Ok((confirmed < Some(flushed)).then_some(flushed));
        }
        let (what, from, drop_slot) = match confirmed {
            Some(lsn) => (
                "has lost its WAL",
                lsn.to_string(),
                format!("SELECT pg_drop_replication_slot('{slot}'); "),
            ),
            None => ("is gone", "the last one published".into(), String::new()),
        };
        Err(Error::Fatal {
            code: "OUTBOX_SLOT_LOST",
            message: format!(
                "the slot {slot} {what}: events between {from} and the WAL position {flushed} cannot be read, and \
                 must be emitted again. To accept the gap, run: {drop_slot}DROP PUBLICATION covenant_{slot}"
            ),
        })
    }

    async fn read(&mut self, end: PgLsn) -> Result<(), Error> {
        let began = Instant::now();
        let rows = self
            .session
            .query(PEEK, &[&self.slot, &end, &(PEEK_ROWS as i32)])
            .await?;
        let prefix = format!("covenant/{}\0", self.slot);
        let mut committed = UNIX_EPOCH;
        let entries = rows
            .iter()
            .filter_map(|row| decode(row.get(0), row.get(1), &prefix, &mut committed));
        self.pending = entries.collect();
        if !self.pending.is_empty() {
            // A slot shows a commit as soon as this server's disk has it, but a fail-over could still take it back.
            self.session.query(sql::FLUSH, &[]).await?;
        }
        self.read_to = rows.last().map(|row| row.get(0));
        self.pause = Duration::ZERO;
        if rows.len() < PEEK_ROWS {
            // All was read, so the slot also moves over the WAL of other tables and databases.
            self.read_to = self.read_to.max(Some(end));
            // Reads are slow behind a branch in doubt. Pause as long, so that they do not occupy a server's core.
            self.pause = IDLE_PAUSE.max(began.elapsed());
        }
        Ok(())
    }
}

/// Reads one record of `pgoutput`. Begin has an LSN and the time of the commit; Message has a flag, an LSN, the prefix,
/// a length and the content.
fn decode(lsn: PgLsn, record: &[u8], prefix: &str, committed: &mut SystemTime) -> Option<Entry> {
    match record {
        [b'B', rest @ ..] => {
            let micros = u64::from_be_bytes(*rest.get(8..)?.first_chunk()?);
            *committed = UNIX_EPOCH + POSTGRES_EPOCH + Duration::from_millis(micros / 1_000);
            None
        }
        [b'M', transactional, rest @ ..] => {
            let raw = rest.get(8..)?.strip_prefix(prefix.as_bytes())?.get(4..)?;
            let decoded = match CommittedEvent::decode(raw) {
                _ if *transactional == 0 => {
                    Err("it is not transactional, so it may have been rolled back".into())
                }
                Err(error) => Err(error.to_string()),
                Ok(CommittedEvent { id, event, .. }) => Ok(CommittedEvent {
                    id,
                    event,
                    time: Some((*committed).into()),
                    ..CommittedEvent::default()
                }),
            };
            Some(Entry::new(&format!("message-{:X}", u64::from(lsn)), raw, decoded))
        }
        _ => None,
    }
}

impl Source for SlotSource {
    fn uri(&self) -> String {
        uri(&self.session.database)
    }

    async fn next(&mut self) -> Result<Batch, Error> {
        if !self.session.has_lock {
            // Another relay may have moved the slot meanwhile.
            (self.is_set_up, self.pending, self.read_to) = (false, Vec::new(), None);
        }
        if self.pending.is_empty() {
            sleep(std::mem::replace(&mut self.pause, IDLE_PAUSE)).await;
        }
        let mut batch = Batch::default();
        if !self.session.lock(&format!("hashtext('{}')", self.slot)).await? {
            batch.standing_by = true;
            return Ok(batch);
        }
        if !self.is_set_up {
            self.set_up().await?;
            self.is_set_up = true;
        }
        if let Some(end) = self.measure().await?
            && self.pending.is_empty()
        {
            self.read(end).await?;
        }
        for entry in self.pending.iter().take(BATCH_EVENTS) {
            entry.clone().add_to(&mut batch);
        }
        Ok(batch)
    }

    async fn done(&mut self, finished: &[bool]) -> Result<(), Error> {
        let mut finished = finished.iter();
        self.pending.retain(|_| finished.next() != Some(&true));
        if let Some(lsn) = self.read_to.take_if(|_| self.pending.is_empty()) {
            let advance = "SELECT FROM pg_replication_slot_advance($1, $2)";
            self.session.query(advance, &[&self.slot, &lsn]).await?;
        }
        Ok(())
    }

    /// Also keeps the metric current while the sink is down.
    async fn lost(&mut self) {
        sleep(MEASURE_EVERY).await;
        while self.measure().await.is_ok() {
            sleep(MEASURE_EVERY).await;
        }
    }

    fn metrics(&self) -> Option<Metrics> {
        let help = "WAL that PostgreSQL keeps for the relay's slot.";
        Some(self.retained.gauge("covenant_outbox_slot_retained_bytes", help))
    }
}
