//! Keeps a second copy of the state with durable records only, for readers and checkpoints.
//!
//! A crash cannot lose anything that this copy shows (section 4), and checkpoints never see the live state (section 2).
//! Entries made since the last checkpoint wait here, encoded, until the next one moves them to the archive.

use std::collections::VecDeque;

use covenant_journal::{ArchiveReader, Checkpoint, Records};
use covenant_rules::Lsn;

use crate::account::AccountName;
use crate::entry::Entry;
use crate::error::Error;
use crate::live::Appended;
use crate::state::{Source, State};

/// The durable state and the entries that the archive does not have yet.
pub(crate) struct DurableState {
    pub(crate) state: State,
    /// The LSN of the last record applied.
    pub(crate) lsn: Lsn,
    archive: ArchiveReader,
    /// The number of the first entry of `waiting`.
    first: u64,
    waiting: VecDeque<Vec<u8>>,
}

impl DurableState {
    /// Starts from the state after replay and the entries that replay produced.
    pub(crate) fn new(state: State, lsn: Lsn, archive: ArchiveReader, waiting: VecDeque<Vec<u8>>) -> Self {
        let first = archive.end();
        assert!(
            first + waiting.len() as u64 == state.entries,
            "the archive ends at {first} and {} entries wait, but there are {}",
            waiting.len(),
            state.entries
        );
        Self {
            state,
            lsn,
            archive,
            first,
            waiting,
        }
    }

    /// Applies the next durable record, and keeps the entry that the live state made for it.
    pub(crate) fn take(&mut self, Appended { lsn, record, entry }: Appended) -> Result<(), Error> {
        assert!(lsn == self.lsn + 1, "record {lsn} does not follow {}", self.lsn);
        let applied = self.state.apply(&record, Source::Durable);
        applied.map_err(|why| Error::Record { lsn: Some(lsn), why })?;
        self.lsn = lsn;
        self.waiting.extend(entry);
        while self.first < self.archive.end() && self.waiting.pop_front().is_some() {
            self.first += 1;
        }
        Ok(())
    }

    /// Builds a checkpoint of this state. No other checkpoint may be running.
    pub(crate) fn checkpoint(&self) -> Checkpoint {
        let mut records = Records::new();
        for record in self.state.checkpoint() {
            record.push(&mut records);
        }
        let archived = usize::try_from(self.archive.end() - self.first).unwrap_or(usize::MAX);
        let archive = self.waiting.iter().skip(archived).cloned().collect();
        Checkpoint {
            lsn: self.lsn,
            records,
            archive,
            archive_drop_before: self.archive.start(),
        }
    }

    /// Reads an entry and, if it has kept one, its operation.
    pub(crate) fn entry(&self, index: u64) -> Result<Option<(Entry, Vec<u8>)>, Error> {
        let item = match index.checked_sub(self.first) {
            Some(at) => self
                .waiting
                .get(usize::try_from(at).unwrap_or(usize::MAX))
                .cloned(),
            None => self.archive.get(index)?,
        };
        let entry = item.map(|item| Entry::decode_with_operation(&item)).transpose();
        entry.map_err(|why| Error::Entry { index, why })
    }

    /// Lists up to `limit` entries of an account, newest first, starting at number `from` or at the newest. Also
    /// returns the next entry's number.
    pub(crate) fn entries(
        &self,
        account: &AccountName,
        from: Option<u64>,
        limit: usize,
    ) -> Result<(Vec<Entry>, Option<u64>), Error> {
        let found = self.state.books.get(account.as_str());
        let held = found.ok_or_else(|| Error::NoAccount(account.clone()))?;
        let mut next = from.or(held.last_entry);
        let mut entries = Vec::new();
        while let Some(index) = next.filter(|_| entries.len() < limit) {
            let no_such_place = || Error::NoSuchPlace {
                account: account.clone(),
                index,
            };
            let (entry, _) = self.entry(index)?.ok_or_else(no_such_place)?;
            next = entry.line(account.as_str()).ok_or_else(no_such_place)?.previous;
            entries.push(entry);
        }
        Ok((entries, next))
    }
}
