//! Defines the log that the live state appends to, and implements it on the journal.
//!
//! The simulation has its own implementation. LSNs have no gaps. The trait cannot read records back or wait for
//! durability; the log's owner does that.

use std::ops::Range;
use std::sync::Arc;

use covenant_journal::limits::MAX_BACKLOG_BYTES;
use covenant_journal::{ArchiveReader, Journal, Records, Room};
use covenant_rules::Lsn;

use crate::crash::Armed;
use crate::error::Error;
use crate::record::Record;
use crate::state::State;

/// Reports that too many bytes are waiting to be forced.
pub(crate) struct Backlog {
    pub(crate) waiting: usize,
    pub(crate) bound: usize,
}

pub(crate) trait Log {
    /// The LSN of the next record.
    fn next_lsn(&self) -> Lsn;

    /// Called before a record is applied and appended; `before` is the state without it.
    fn note(&self, record: &Record, before: &State);

    fn append(&mut self, record: &Record) -> Lsn;

    /// Adds an admin command to the audit, in the same batch as the last appended record.
    fn keep(&mut self, _command: Vec<u8>) {}

    /// `Some` if too many bytes are waiting to be forced.
    fn backlog(&self) -> Option<Backlog>;

    /// What to tell operators if its directory was removed or replaced.
    fn why_gone(&self) -> Option<String> {
        None
    }

    /// Whether its disk has no room for new work.
    fn is_full(&self) -> bool {
        false
    }

    /// The numbers of the archived entries.
    fn archived(&self) -> Range<u64>;

    /// One archived entry, encoded; `None` if it is not there.
    fn entry(&self, index: u64) -> Result<Option<Vec<u8>>, Error>;

    /// Maps each encoded archived entry with `see`, and passes its number and the result to `take`. Stops at the first
    /// error.
    fn read_entries<T: Send>(
        &self,
        see: impl Fn(&[u8]) -> T + Send,
        take: impl FnMut(u64, T) -> Result<(), Error>,
    ) -> Result<(), Error>;
}

/// The journal as a `Log`. Records get their LSN at once, but are buffered until `hand_over`.
pub(crate) struct JournalLog {
    journal: Journal,
    archive: ArchiveReader,
    armed: Option<Arc<Armed>>,
    room: Option<Room>,
    /// The LSN of the first record in `waiting`.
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
        record.push(&mut self.waiting);
        if let Record::Heuristic(by_hand) = record {
            self.waiting.keep(by_hand.audited());
        }
        self.next_lsn() - 1
    }

    fn keep(&mut self, command: Vec<u8>) {
        self.waiting.keep(command);
    }

    fn backlog(&self) -> Option<Backlog> {
        let waiting = self.journal.backlog_bytes() + self.waiting.encoded_bytes();
        let bound = MAX_BACKLOG_BYTES;
        (waiting > bound).then_some(Backlog { waiting, bound })
    }

    fn why_gone(&self) -> Option<String> {
        let room = self.room.as_ref().filter(|_| self.journal.is_gone())?;
        Some(covenant_journal::gone_text(room.path()))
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
