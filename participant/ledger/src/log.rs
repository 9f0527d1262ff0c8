//! What the live side needs of a log: to append, and the entries that checkpoints took out of it.
//!
//! The ledger's log is the journal; a simulation brings its own. A log numbers its records without gaps and hands
//! an appended record back never: what is durable is the business of whoever owns the log.

use std::ops::Range;
use std::sync::Arc;

use covenant_journal::limits::MAX_BACKLOG_BYTES;
use covenant_journal::{ArchiveReader, FORMAT_WITH_SAGAS, Journal, Records, Room};
use covenant_rules::Lsn;

use crate::crash::Armed;
use crate::error::Error;
use crate::record::Record;
use crate::state::State;

/// More waits to be forced than may.
pub(crate) struct Backlog {
    /// What waits, in bytes.
    pub(crate) waiting: usize,
    /// The bound, in bytes.
    pub(crate) bound: usize,
}

/// A log that the live side appends to.
pub(crate) trait Log {
    /// The LSN of the next record.
    fn next_lsn(&self) -> Lsn;

    /// Hears of a record before it is applied to this state and appended.
    fn note(&self, record: &Record, before: &State);

    /// Appends, and says as what.
    fn append(&mut self, record: &Record) -> Lsn;

    /// Keeps an operator's order for ever, with the record that was appended last.
    fn keep(&mut self, _order: Vec<u8>) {}

    /// Whether too much waits to be forced.
    fn backlog(&self) -> Option<Backlog>;

    /// Whether its disk has no room for new work.
    fn is_full(&self) -> bool {
        false
    }

    /// The numbers of the archived entries.
    fn archived(&self) -> Range<u64>;

    /// One archived entry, encoded; `None` if it is not there.
    fn entry(&self, index: u64) -> Result<Option<Vec<u8>>, Error>;

    /// Takes what `see` makes of each archived entry, encoded, with the entry's number; ends with the first error.
    fn read_entries<T: Send>(
        &self,
        see: impl Fn(&[u8]) -> T + Send,
        take: impl FnMut(u64, T) -> Result<(), Error>,
    ) -> Result<(), Error>;
}

/// The journal as the log. Appended records have their numbers at once, and wait here to be handed over together.
pub(crate) struct JournalLog {
    journal: Journal,
    archive: ArchiveReader,
    armed: Option<Arc<Armed>>,
    room: Option<Room>,
    /// The next record that the journal gets, and those from it on.
    next: Lsn,
    waiting: Records,
}

impl JournalLog {
    pub(crate) fn new(
        journal: Journal,
        archive: ArchiveReader,
        armed: Option<Arc<Armed>>,
        room: Option<Room>,
    ) -> Self {
        Self {
            next: journal.next_lsn(),
            journal,
            archive,
            armed,
            room,
            waiting: Records::new(),
        }
    }

    /// Hands everything that was appended to the journal, as one batch.
    pub(crate) fn hand_over(&mut self) {
        if self.waiting.is_empty() {
            return;
        }
        let last = self.next_lsn() - 1;
        let numbered = self.journal.append(&self.waiting);
        assert!(
            numbered == last,
            "record {last} was appended as {numbered}: somebody else appends"
        );
        self.next = last + 1;
        self.waiting.clear();
    }
}

impl Log for JournalLog {
    fn next_lsn(&self) -> Lsn {
        self.next + self.waiting.len() as u64
    }

    fn note(&self, record: &Record, before: &State) {
        if let Some(armed) = &self.armed {
            let (xid, transaction_id) = record.about();
            let branch = xid.and_then(|xid| before.branches.get(&xid));
            let whose = transaction_id
                .or(branch.map(|branch| &branch.transaction_id))
                .cloned();
            armed.note(self.next_lsn(), record.kind(), whose);
        }
    }

    fn append(&mut self, record: &Record) -> Lsn {
        // Every other record that an older version cannot read comes after such a one.
        if matches!(record, Record::Prepared(prepared) if !prepared.claims.is_empty()) {
            self.journal.use_format(FORMAT_WITH_SAGAS);
        }
        record.push(&mut self.waiting);
        if let Record::Heuristic(by_hand) = record {
            self.waiting.keep(by_hand.audited());
        }
        self.next_lsn() - 1
    }

    fn keep(&mut self, order: Vec<u8>) {
        self.waiting.keep(order);
    }

    fn backlog(&self) -> Option<Backlog> {
        let (waiting, bound) = (
            self.journal.backlog_bytes() + self.waiting.encoded_bytes(),
            MAX_BACKLOG_BYTES,
        );
        (waiting > bound).then_some(Backlog { waiting, bound })
    }

    fn is_full(&self) -> bool {
        self.room.as_ref().is_some_and(Room::is_full)
    }

    fn archived(&self) -> Range<u64> {
        self.archive.start()..self.archive.end()
    }

    fn entry(&self, index: u64) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.archive.get(index)?)
    }

    fn read_entries<T: Send>(
        &self,
        see: impl Fn(&[u8]) -> T + Send,
        mut take: impl FnMut(u64, T) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.archive.read_all(see, |item| {
            let (index, seen) = item?;
            take(index, seen)
        })
    }
}
