//! Derives the feed of events and its consumers from the log (protocol.md, section 12).
//!
//! The machine never sees events. They wait in `undecided`, are written into the COMMIT record, and enter the `store`
//! when that record is durable. A replay fills the store from the same records.

mod consumers;
mod health;
mod store;
mod undecided;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use covenant_journal::{FeedUpdate, Force, HeadRef, Journal, Records};
use covenant_losses::{LossRecord, Losses};
pub(crate) use covenant_proto::log::v1::CommitEvents;
use covenant_proto::log::v1::consumer_record::Change;
use covenant_proto::log::v1::{ConsumerRecord, CoordinatorRecordKind as Kind, SiteBackupRecord};
use covenant_proto::v1;
pub(crate) use covenant_proto::v1::{Consumer as ConsumerView, Event};
use covenant_rules::{Lsn, Millis, Outcome, Record, UnixMillis};
use prost::{DecodeError, Message};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::timestamp;
use crate::config;
pub(crate) use consumers::{Consumer, Consumers, MAX_CONSUMERS, Reader, Subscribers, id_of};
use health::Health;
use store::Header;
pub(crate) use store::{MAX_GRACE, Store};
#[cfg(test)]
pub(crate) use undecided::MAX_TRANSACTION_EVENT_BYTES;
pub(crate) use undecided::{Undecided, encode};

pub(crate) const CONSUMER_KIND: u8 = Kind::Consumer as u8;

/// The code with which new events are refused while unread ones take all the room.
pub(crate) const FEED_FULL: &str = "FEED_FULL";

/// A record that is appended but not yet durable.
enum Appended {
    Commit(Arc<Outcome>, CommitEvents),
    Consumer(Box<ConsumerRecord>),
}

pub(crate) struct Feed {
    pub(crate) undecided: Undecided,
    appended: VecDeque<(Lsn, Appended)>,
    /// The position of the last event that is appended.
    last_position: u64,
    pub(crate) store: Store,
    /// The oldest event that some consumer had not read at the last look. It spares most commits another look.
    oldest_unread: Header,
    /// Wakes subscribers with the position of the last durable event.
    pub(crate) newest: watch::Sender<u64>,
    /// Includes changes that are not durable yet, so that each request is checked against all earlier ones.
    pub(crate) consumers: Consumers,
    /// The LSN of the last change to a consumer. Answers wait until it is durable.
    pub(crate) changed_at: Lsn,
    /// Includes only durable changes; used for checkpoints.
    durable_consumers: Consumers,
    pub(crate) subscribers: Subscribers,
    pub(crate) health: Health,
    /// They are stored in CONSUMER records.
    pub(crate) losses: Losses,
    /// The newest site backup that was reported. It is stored in the same way.
    pub(crate) site_backup: Option<SiteBackupRecord>,
}

impl Feed {
    /// The feed as of the last checkpoint; the replay follows.
    pub(crate) fn new(journal: &Journal) -> Self {
        Self {
            undecided: Undecided::default(),
            appended: VecDeque::new(),
            last_position: 0,
            store: Store::open(journal.feed()),
            oldest_unread: Header::default(),
            newest: watch::Sender::new(0),
            consumers: Consumers::default(),
            changed_at: 0,
            durable_consumers: Consumers::default(),
            subscribers: Subscribers::default(),
            health: Health::new(Instant::now()),
            losses: Losses::default(),
            site_backup: None,
        }
    }

    pub(crate) fn retaining(mut self, retention: config::Events) -> Self {
        self.store.retention = retention;
        self
    }

    pub(crate) fn replay_commit(&mut self, outcome: &Outcome, payload: &[u8]) -> Result<(), DecodeError> {
        let events = CommitEvents::decode(payload)?;
        if !events.added.is_empty() {
            self.store.add(outcome, &events);
            self.last_position = self.store.end();
        }
        Ok(())
    }

    pub(crate) fn replay_consumer(&mut self, payload: &[u8]) -> Result<(), DecodeError> {
        let record = ConsumerRecord::decode(payload)?;
        if let Some(Change::Position(position)) = record.change {
            self.last_position = self.last_position.max(position);
        }
        self.durable_consumers.apply(record);
        self.losses.apply(LossRecord::decode(payload)?);
        let backup = SiteBackupRecord::decode(payload)?;
        if backup.reported_unix_ms > 0 {
            self.site_backup = Some(backup);
        }
        Ok(())
    }

    /// A corrupt COMMIT may have had events. They get one position, unless a later record shows how many (E6).
    pub(crate) fn replay_corrupt(&mut self, kind: Option<u8>) {
        if kind.is_none_or(|kind| kind == Kind::Commit as u8) {
            self.last_position = self.last_position.max(self.store.end() + 1);
        }
    }

    pub(crate) fn replayed(&mut self) {
        self.store.lose_up_to(self.last_position);
        self.last_position = self.store.end();
        self.newest.send_replace(self.last_position);
        self.consumers = self.durable_consumers.clone();
        self.health = Health::new(Instant::now());
    }

    /// Observes a record that the machine appends, and returns the events to write into it.
    pub(crate) fn appended(&mut self, lsn: Lsn, record: &Record) -> Option<&CommitEvents> {
        let (Record::Commit(outcome) | Record::Abort(outcome)) = record else {
            return None;
        };
        let added = self
            .undecided
            .take(outcome.xid)
            .filter(|_| outcome.aborted.is_none())?;
        let first_position = self.last_position + 1;
        self.last_position += added.iter().map(|one| one.events.len() as u64).sum::<u64>();
        let positions = CommitEvents {
            first_position,
            added,
        };
        let commit = Appended::Commit(Arc::clone(outcome), positions);
        match self.appended.push_back_mut((lsn, commit)) {
            (_, Appended::Commit(_, events)) => Some(events),
            (_, Appended::Consumer(_)) => None,
        }
    }

    pub(crate) fn change(&mut self, lsn: Lsn, record: ConsumerRecord, records: &mut Records) {
        push(records, &record);
        match record.change {
            Some(Change::Position(_)) => self.health.moved(&record.consumer, Instant::now()),
            Some(Change::Deleted(_)) => self.health.forget(&record.consumer),
            _ => {}
        }
        self.consumers.apply(record.clone());
        self.changed_at = lsn;
        self.appended
            .push_back((lsn, Appended::Consumer(Box::new(record))));
    }

    pub(crate) fn change_loss(&mut self, lsn: Lsn, record: LossRecord, records: &mut Records) {
        push(records, &record);
        self.losses.apply(record);
        self.changed_at = lsn;
    }

    pub(crate) fn note_site_backup(&mut self, record: SiteBackupRecord, records: &mut Records) {
        push(records, &record);
        self.site_backup = Some(record);
    }

    pub(crate) fn durable(&mut self, lsn: Lsn) {
        let before = self.store.end();
        while let Some((_, record)) = self.appended.pop_front_if(|(at, _)| *at <= lsn) {
            match record {
                Appended::Commit(outcome, events) => self.store.add(&outcome, &events),
                Appended::Consumer(record) => self.durable_consumers.apply(*record),
            }
        }
        if self.store.end() > before {
            self.newest.send_replace(self.store.end());
        }
    }

    /// Expires old events, and those that all consumers have read if the feed is too large (E8).
    pub(crate) fn expire(&mut self, wall: UnixMillis) {
        // A crash may take back an acknowledgement that is not durable.
        let positions = [&self.consumers, &self.durable_consumers].map(|all| Some(all.slowest()?.1));
        let read = positions.into_iter().flatten().min().unwrap_or(u64::MAX);
        self.store.expire(wall, read);
        self.oldest_unread = self.store.header_or_next(read.min(self.store.end()));
    }

    /// Why new events must be refused, if they must (E8).
    pub(crate) fn why_full(&mut self) -> Option<String> {
        if !self.store.is_full_from(self.oldest_unread) {
            return None;
        }
        let (name, position) = self.consumers.slowest()?;
        self.oldest_unread = self.store.header_or_next(position);
        self.store.is_full_from(self.oldest_unread).then(|| {
            format!(
                "events that the consumer {name} has not read fill the feed; start it, end its backlog with `covenant event consumer \
                 delete` or `reset`, or raise events.max_bytes"
            )
        })
    }

    /// Adds all that CONSUMER records store to a checkpoint, and returns the events that so far are only in the log.
    pub(crate) fn checkpoint(&mut self, records: &mut Records) -> FeedUpdate {
        for record in self.durable_consumers.records() {
            push(records, &record);
        }
        self.losses.records().for_each(|record| push(records, record));
        self.site_backup.iter().for_each(|record| push(records, record));
        self.store.checkpoint()
    }

    /// A consumer counts as stalled once it has been waited for longer than `too_long_ms`.
    pub(crate) fn view(&self, now: UnixMillis, too_long_ms: Millis) -> v1::GetFeedResponse {
        let (store, expired, newest) = (&self.store, self.store.start(), self.store.end());
        let consumer = |(name, consumer): (&String, &Consumer)| {
            let position = consumer.position.unwrap_or(newest);
            let oldest = store.header(position);
            let used = oldest.map_or(0.0, |header| store.retention_used(header, now));
            let mut view = ConsumerView {
                name: name.clone(),
                position: consumer.position,
                connected: self.subscribers.is_connected(name),
                lag: newest - position,
                oldest_unacknowledged: oldest.map(|header| timestamp(header.time)),
                missed: expired.saturating_sub(position),
                retention_used: if position < expired { 1.0 } else { used },
                dead_letters: consumer.letters().count() as u64,
                ..ConsumerView::default()
            };
            let waited = oldest.map(|header| Duration::from_millis(now.saturating_sub(header.time)));
            let problem =
                self.health
                    .problem(&view, waited, Instant::now(), Duration::from_millis(too_long_ms));
            (view.problem, view.stalled) = problem.unwrap_or_default();
            view
        };
        // The relay of an outbox has nothing stored here, unless it has dead letters.
        let (unstored, nothing) = (self.health.reporters(), Consumer::default());
        let unstored = unstored.filter(|name| self.consumers.get(name).is_none());
        let unstored = unstored.map(|name| consumer((name, &nothing)));
        let mut consumers = Vec::from_iter(self.consumers.0.iter().map(consumer));
        consumers.extend(unstored.filter(|one| !one.problem.is_empty()));
        consumers.sort_by(|one, other| one.name.cmp(&other.name));
        let oldest = store.header(expired);
        v1::GetFeedResponse {
            expired,
            retention_ms: store.retention.retention_ms,
            newest,
            bytes: oldest.map_or(0, |header| store.bytes_from(header)),
            oldest: oldest.map(|header| timestamp(header.time)),
            consumers,
        }
    }
}

/// The append is lazy: under load it shares the next decision's force, so consumers add no forces.
fn push(records: &mut Records, record: &impl Message) {
    let head = HeadRef {
        kind: CONSUMER_KIND,
        xid: None,
        transaction_id: None,
    };
    records.push(head, Force::Lazy, &record.encode_to_vec());
}
