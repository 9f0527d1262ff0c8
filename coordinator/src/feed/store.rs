//! Stores committed events in order, reads them by position, and expires the oldest.
//!
//! Item `n` of the journal's feed is the event with the position `n + 1`, so a consumer's position is the number of its
//! next item. An item is a [`Header`] and a `CommittedEvent` without position and time; a header alone stands for a lost event.
//! Items since the last checkpoint are in memory, and their COMMITs in the log.

use std::collections::VecDeque;
use std::fmt::Write;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use covenant_journal::{ArchiveReader, Error, FeedUpdate};
use covenant_proto::log::v1::CommitEvents;
use covenant_proto::v1::CommittedEvent;
use covenant_rules::{Outcome, UnixMillis};
use prost::{Message, encoding};
use tonic::{Code, Status};

use crate::clock::{timestamp, unix_millis};
use crate::{config, refusal};

/// How much longer than configured an event is kept during a grace period.
pub(crate) const MAX_GRACE: Duration = Duration::from_secs(600);

const HEADER_BYTES: usize = 16;
const MAX_PAGE_EVENTS: usize = 1_024;
const MAX_PAGE_BYTES: usize = 256 * 1024;

/// The header of an item. Neither field ever falls from one item to the next, so a binary search needs no index.
#[derive(Clone, Copy, Default)]
pub(crate) struct Header {
    pub(crate) time: UnixMillis,
    /// The bytes of all items before this one.
    offset: u64,
}

impl Header {
    fn of(item: &[u8]) -> Option<Self> {
        let [time, offset] = item.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
        Some(Self { time, offset })
    }
}

pub(crate) struct Store {
    disk: ArchiveReader,
    pub(super) retention: config::Events,
    start: u64,
    /// The number of the first item of `recent`.
    written: u64,
    recent: VecDeque<Bytes>,
    /// New items are split off this buffer, which saves an allocation per item and per copy.
    arena: BytesMut,
    next: Header,
    /// The monotonic clock and the wall clock at startup.
    opened: (Instant, UnixMillis),
    grace_until: Instant,
}

impl Store {
    pub(super) fn open(disk: ArchiveReader) -> Self {
        let (start, written) = (disk.start(), disk.end());
        let last = (start..written)
            .rev()
            .find_map(|n| disk.get(n).ok()?)
            .unwrap_or_default();
        let mut next = Header::of(&last).unwrap_or_default();
        next.offset += last.len() as u64;
        Self {
            disk,
            retention: config::Events::default(),
            start,
            written,
            recent: VecDeque::new(),
            arena: BytesMut::new(),
            next,
            opened: (Instant::now(), unix_millis()),
            grace_until: Instant::now(),
        }
    }

    /// The position up to which events have expired.
    pub(crate) fn start(&self) -> u64 {
        self.start
    }

    /// The position of the newest event.
    pub(crate) fn end(&self) -> u64 {
        self.written + self.recent.len() as u64
    }

    pub(super) fn add(&mut self, outcome: &Outcome, commit: &CommitEvents) {
        self.next.time = self.next.time.max(outcome.decided);
        self.lose_up_to(commit.first_position.saturating_sub(1));
        let mut id = String::with_capacity(covenant_proto::events::MAX_EVENT_ID_BYTES);
        let added = commit.added.iter();
        let events = added.flat_map(|added| added.events.iter().map(|event| (&added.participant, event)));
        for ((participant, event), number) in events.zip(1_u32..) {
            outcome.transaction_id.as_str().clone_into(&mut id);
            // Writing to a string cannot fail.
            let _ = write!(id, "/{number}");
            // The fields of CommittedEvent, written one by one because the event is encoded already.
            self.push(id.len() + participant.len() + event.len() + 12, |item| {
                encoding::string::encode(1, &id, item);
                encoding::string::encode(4, participant, item);
                encoding::encode_key(5, encoding::WireType::LengthDelimited, item);
                encoding::encode_varint(event.len() as u64, item);
                item.extend_from_slice(event);
            });
        }
    }

    /// Keeps the positions of events whose COMMIT is corrupt, so that no later event takes them.
    pub(super) fn lose_up_to(&mut self, position: u64) {
        while self.end() < position {
            self.push(0, |_| ());
        }
    }

    fn push(&mut self, capacity: usize, write: impl FnOnce(&mut BytesMut)) {
        let item = &mut self.arena;
        if item.capacity() < HEADER_BYTES + capacity {
            *item = BytesMut::with_capacity(MAX_PAGE_BYTES);
        }
        item.extend_from_slice(&self.next.time.to_le_bytes());
        item.extend_from_slice(&self.next.offset.to_le_bytes());
        write(item);
        self.next.offset += item.len() as u64;
        self.recent.push_back(item.split().freeze());
    }

    fn drop_written(&mut self) {
        let written = self.disk.end();
        self.recent.drain(..(written - self.written) as usize);
        self.written = written;
    }

    /// No other checkpoint may be running.
    pub(super) fn checkpoint(&mut self) -> FeedUpdate {
        self.drop_written();
        FeedUpdate {
            items: self.recent.iter().cloned().collect(),
            drop_before: self.start,
        }
    }

    /// The header of the first readable item after a position.
    pub(crate) fn header(&self, position: u64) -> Option<Header> {
        let number = position.max(self.start);
        if number < self.written {
            let later = || Some(self.disk.scan(number).find_map(Result::ok)?.1);
            if let Some(item) = self.disk.get(number).ok().flatten().or_else(later) {
                return Header::of(&item);
            }
        }
        Header::of(self.recent.get(number.saturating_sub(self.written) as usize)?)
    }

    /// The position of the last event for which `is_before` holds.
    pub(crate) fn search(&self, is_before: impl Fn(Header) -> bool) -> u64 {
        let (mut low, mut high, mut step) = (self.start, self.end(), 0);
        while low < high {
            // The steps grow from the front, because expiry usually finds its answer in the first blocks.
            let probe = low + step.min((high - low) / 2);
            if self.header(probe).is_some_and(&is_before) {
                (low, step) = (probe + 1, step.saturating_mul(2) | 1);
            } else {
                high = probe;
            }
        }
        low
    }

    pub(super) fn bytes_from(&self, header: Header) -> u64 {
        self.next.offset.saturating_sub(header.offset)
    }

    pub(super) fn retention_used(&self, header: Header, now: UnixMillis) -> f64 {
        let by_time = now.saturating_sub(header.time) as f64 / self.retention.retention_ms as f64;
        by_time.max(self.bytes_from(header) as f64 / self.retention.max_bytes as f64)
    }

    /// Extends retention for `time`, so that a reader at the oldest event can read it before it expires.
    pub(crate) fn give_grace(&mut self, time: Duration) {
        self.grace_until = self.grace_until.max(Instant::now() + time);
    }

    /// Expires events by age, and those up to the position `read` also by total size. The next checkpoint deletes them from
    /// the disk.
    pub(super) fn expire(&mut self, wall: UnixMillis, read: u64) {
        self.drop_written();
        // A wall clock that jumps ahead must not destroy events.
        let now = wall.min(self.opened.1 + self.opened.0.elapsed().as_millis() as u64);
        let (mut age, mut bytes) = (self.retention.retention_ms, self.retention.max_bytes);
        if Instant::now() < self.grace_until {
            (age, bytes) = (age + MAX_GRACE.as_millis() as u64, bytes + bytes / 2);
        }
        let by_size = self.search(|header| self.bytes_from(header) > bytes).min(read);
        self.start = self
            .search(|header| now.saturating_sub(header.time) > age)
            .max(by_size);
    }

    /// Whether the events from this one on take all the room.
    pub(super) fn is_full_from(&self, header: Header) -> bool {
        self.bytes_from(header) >= self.retention.max_bytes
    }

    /// The header of the first event after a position, also if that is yet to come.
    pub(super) fn header_or_next(&self, position: u64) -> Header {
        self.header(position).unwrap_or(self.next)
    }

    /// Locates the events after a position. The subscriber's task does any disk read, outside the loop.
    pub(crate) fn page(&self, position: u64) -> Result<Page, Status> {
        if position < self.start {
            return Err(expired(position, self.start));
        }
        let Some(slot) = position.checked_sub(self.written) else {
            return Ok(Page::Disk(self.disk.clone()));
        };
        let items = self.recent.range(slot as usize..).cloned();
        Ok(Page::Memory(one_page(items)))
    }
}

fn one_page(items: impl Iterator<Item = Bytes>) -> Vec<Bytes> {
    let mut bytes = 0;
    let fits = |item: &Bytes| {
        bytes += item.len();
        bytes <= MAX_PAGE_BYTES
    };
    items.take(MAX_PAGE_EVENTS).take_while(fits).collect()
}

/// A page of events, or the reader to fetch it with.
pub(crate) enum Page {
    Memory(Vec<Bytes>),
    Disk(ArchiveReader),
}

impl Page {
    /// The events up to the first gap, or the error that names the gap if it comes first.
    pub(crate) async fn events(self, position: u64) -> Result<Vec<CommittedEvent>, Status> {
        let items = match self {
            Self::Memory(items) => items,
            Self::Disk(disk) => {
                let read = tokio::task::spawn_blocking(move || read(&disk, position));
                read.await.map_err(refusal::unreadable)??
            }
        };
        let mut decoded = items.into_iter().zip(position + 1..).map(decode);
        let events: Vec<_> = decoded.by_ref().map_while(|event| event).collect();
        if events.is_empty() {
            let more = decoded.take_while(Option::is_none).count() as u64;
            return Err(corrupt(position, position + 1 + more));
        }
        Ok(events)
    }
}

fn read(disk: &ArchiveReader, position: u64) -> Result<Vec<Bytes>, Status> {
    let mut scan = disk.scan(position).peekable();
    match scan.peek() {
        // A checkpoint may delete items at any time, and a scan would silently skip them.
        _ if position < disk.start() => Err(expired(position, disk.start())),
        Some(Err(Error::ArchiveDamaged { last, .. })) => Err(corrupt(position, last + 1)),
        Some(Err(error)) => Err(refusal::unreadable(error)),
        _ => {
            let numbered = scan.map_while(Result::ok).zip(position..);
            Ok(one_page(numbered.map_while(|((number, item), due)| {
                (number == due).then(|| item.into())
            })))
        }
    }
}

fn decode((item, position): (Bytes, u64)) -> Option<CommittedEvent> {
    let time = Some(timestamp(Header::of(&item)?.time));
    let stored = CommittedEvent::decode(item.slice(HEADER_BYTES..)).ok()?;
    stored.event.is_some().then_some(CommittedEvent {
        position,
        time,
        ..stored
    })
}

fn expired(position: u64, last: u64) -> Status {
    let why = "are no longer kept (events.retention_ms, events.max_bytes)";
    gap(Code::OutOfRange, "EVENTS_EXPIRED", position + 1, last, why)
}

fn corrupt(position: u64, last: u64) -> Status {
    gap(
        Code::DataLoss,
        "EVENTS_DAMAGED",
        position + 1,
        last,
        "are corrupt on disk",
    )
}

fn gap(code: Code, reason: &str, first: u64, last: u64, why: &str) -> Status {
    let message = format!(
        "the events {first} to {last} {why}; to continue without them, run: covenant event consumer reset \
         NAME --to {last}"
    );
    refusal::with_values(code, reason, message, &[("first", &first), ("last", &last)])
}

#[cfg(test)]
mod tests {
    use covenant_journal::{Journal, MemoryImage, Options};

    use super::*;

    #[test]
    fn a_jump_of_the_clock_expires_nothing_and_a_grace_is_bounded() {
        let opened = Journal::open_image(std::sync::Arc::new(MemoryImage::new()), Options::new("test"));
        let mut store = Store::open(opened.unwrap().journal.feed());
        store.next.time = unix_millis();
        store.lose_up_to(100);
        store.expire(u64::MAX, u64::MAX);
        assert_eq!(store.start(), 0);
        store.retention.max_bytes = 10 * HEADER_BYTES as u64;
        store.give_grace(MAX_GRACE);
        store.expire(unix_millis(), 40);
        assert_eq!(store.start(), 40);
        store.expire(unix_millis(), u64::MAX);
        assert_eq!(store.start(), 85);
        store.grace_until = Instant::now();
        store.expire(unix_millis(), u64::MAX);
        assert_eq!(store.start(), 90);
    }
}
