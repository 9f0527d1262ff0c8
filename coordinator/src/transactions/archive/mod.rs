//! Keeps finished outcomes in the journal's archive, and finds them by the caller's id and by attempt.
//!
//! Checkpoints write outcomes to the archive. Outcomes that finished since the last checkpoint are in the log, and wait
//! in memory, encoded ([`Waiting`]). The two indexes take 16 to 27 bytes of memory per outcome. An id that is not
//! indexed is certainly absent, so a new transaction never reads the disk.

mod attempts;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;

use covenant_codec::Error as CodecError;
use covenant_codec::outcome::{decode_outcome, encode_outcome, summarize_with_abort};
use covenant_journal::{ArchiveReader, Error as JournalError, Filling, IdIndex, Tag, Tags};
use covenant_rules::coordinator::Archived;
use covenant_rules::{AbortReason, Floor, Lineage, Outcome, TransactionId, UnixMillis, Xid};

use super::corruption::{CorruptItem, CorruptItems, shown};
use super::unconfirmed::UnconfirmedAborts;
use crate::Error;
use attempts::Attempts;

/// How many outcomes one call of [`OutcomeArchive::expire`] examines, so that the loop is never held up.
pub(crate) const EXPIRE_SLICE: usize = 256;

/// Outcomes finished since the last checkpoint, already encoded for the next. That takes a quarter of the memory.
type Waiting = VecDeque<Vec<u8>>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Item {
    Outcome(Arc<Outcome>),
    Corrupt(CorruptItem),
}

/// The result of a lookup: the outcome, and corrupt items that may be the wanted one.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Found {
    pub(crate) outcome: Option<Arc<Outcome>>,
    pub(crate) corrupt: Vec<CorruptItem>,
}

/// The fields of an outcome that the scan at startup needs.
struct Indexed {
    id: Tag,
    xid: Xid,
    retained_by: UnixMillis,
    decided: UnixMillis,
    fence: bool,
    abort: Option<Box<Outcome>>,
}

impl Indexed {
    fn of(item: &[u8], tags: &Tags) -> Result<Self, CodecError> {
        let (summary, is_abort) = summarize_with_abort(item)?;
        Ok(Self {
            id: tags.of(summary.transaction_id.as_bytes()),
            xid: summary.xid,
            retained_by: summary.retained_by,
            decided: summary.decided,
            fence: summary.fence,
            abort: is_abort
                .then(|| decode_outcome(item).ok().map(Box::new))
                .flatten(),
        })
    }
}

pub(crate) struct OutcomeArchive {
    reader: ArchiveReader,
    ids: IdIndex,
    attempts: Attempts,
    corrupt_items: CorruptItems,
    /// The aborts found by the scan at startup. The loop takes them over.
    pub(crate) aborts_at_start: UnconfirmedAborts,
    /// Number of the first item that is not expired.
    start: u64,
    /// Number of the first waiting item. All earlier items are on disk.
    written: u64,
    waiting: Waiting,
    /// Items older than this expire.
    expire_before: UnixMillis,
}

impl OutcomeArchive {
    /// Reads the whole archive once and builds its indexes and its summary.
    pub(crate) fn open(reader: ArchiveReader) -> Result<(Self, Archived), Error> {
        let start = reader.start();
        let mut archive = Self {
            ids: IdIndex::new(start),
            attempts: Attempts::default(),
            corrupt_items: CorruptItems::default(),
            aborts_at_start: UnconfirmedAborts::default(),
            start,
            written: reader.end(),
            waiting: VecDeque::new(),
            expire_before: 0,
            reader: reader.clone(),
        };
        let mut ids = IdIndex::filling(start, usize::try_from(reader.end() - start).unwrap_or(0));
        let mut archived = Archived::default();
        let tags = ids.tags();
        let see = |item: &[u8]| Indexed::of(item, &tags);
        reader.read_all(see, |item| archive.take_in(item, &mut ids, &mut archived))?;
        archive.ids = ids.finish();
        Ok((archive, archived))
    }

    /// Moves a standby's indexes on to the archive of a later checkpoint.
    pub(crate) fn follow(&mut self, next: ArchiveReader, archived: &mut Archived) -> Result<(), Error> {
        let read = |reader: &ArchiveReader, index| {
            let outcome = reader.get(index)?.and_then(|bytes| decode_outcome(&bytes).ok());
            outcome.ok_or(JournalError::ArchiveDamaged {
                first: index,
                last: index,
                why: "an outcome does not decode",
            })
        };
        for index in self.start..next.start().min(self.written) {
            let outcome = read(&self.reader, index)?;
            self.forget(index, &outcome);
            archived.remove(&outcome);
        }
        self.ids.raise_base(next.start());
        for index in self.written.max(next.start())..next.end() {
            let outcome = read(&next, index)?;
            self.ids.insert(outcome.transaction_id.as_str().as_bytes(), index);
            self.attempts.insert(outcome.xid, index);
            let is_fence = outcome.aborted == Some(AbortReason::Fence);
            archived.add(outcome.retained_by(), outcome.decided, is_fence);
            if outcome.aborted.is_some() {
                self.aborts_at_start.track_archived(&outcome);
            }
        }
        (self.start, self.written, self.reader) = (next.start(), next.end(), next);
        Ok(())
    }

    /// Indexes one item of the scan at startup, or quarantines it if it does not decode.
    fn take_in(
        &mut self,
        item: Result<(u64, Result<Indexed, CodecError>), JournalError>,
        ids: &mut Filling,
        archived: &mut Archived,
    ) -> Result<(), Error> {
        let (index, seen) = match item {
            Ok(item) => item,
            Err(corrupt) => return self.quarantine_run(corrupt),
        };
        match seen {
            Ok(seen) => {
                archived.add(seen.retained_by, seen.decided, seen.fence);
                if let Some(abort) = &seen.abort {
                    self.aborts_at_start.track_archived(abort);
                }
                ids.insert(seen.id, index);
                self.attempts.insert(seen.xid, index);
                Ok(())
            }
            Err(why) => self.quarantine_item(index, None, why),
        }
    }

    /// Quarantines a range of unreadable items. Any other error is returned.
    fn quarantine_run(&mut self, error: JournalError) -> Result<(), Error> {
        let JournalError::ArchiveDamaged { first, last, why } = error else {
            return Err(error.into());
        };
        (first..=last).try_for_each(|index| self.quarantine_item(index, None, why))
    }

    fn quarantine_item(&mut self, index: u64, bytes: Option<&[u8]>, why: impl ToString) -> Result<(), Error> {
        let (shows, why) = (shown(bytes, None, None), why.to_string());
        self.quarantine(&CorruptItem { index, shows, why })
    }

    /// Records an item that does not decode, once. It stays until the items around it expire.
    ///
    /// # Errors
    /// [`Error::TooManyQuarantined`].
    pub(crate) fn quarantine(&mut self, corrupt: &CorruptItem) -> Result<(), Error> {
        self.corrupt_items.insert(corrupt)
    }

    pub(crate) fn corrupt_items(&self) -> &CorruptItems {
        &self.corrupt_items
    }

    fn end(&self) -> u64 {
        self.written + self.waiting.len() as u64
    }

    /// The number of the first item, and one past the last.
    pub(crate) fn bounds(&self) -> (u64, u64) {
        (self.start, self.end())
    }

    pub(crate) fn add(&mut self, outcome: &Outcome) {
        let index = self.end();
        self.ids.insert(outcome.transaction_id.as_str().as_bytes(), index);
        self.attempts.insert(outcome.xid, index);
        self.waiting.push_back(encode_outcome(outcome));
    }

    pub(crate) fn get(&self, index: u64) -> Result<Option<Item>, Error> {
        self.get_for(index, None, None)
    }

    /// Reads an item. If it is unreadable, it is assumed to belong to the `xid` or `id` that was looked up.
    fn get_for(
        &self,
        index: u64,
        xid: Option<Xid>,
        id: Option<&TransactionId>,
    ) -> Result<Option<Item>, Error> {
        if index < self.start {
            return Ok(None);
        }
        let read = match index.checked_sub(self.written) {
            Some(slot) => Ok(self
                .waiting
                .get(usize::try_from(slot).unwrap_or(usize::MAX))
                .cloned()),
            None => self.reader.get(index),
        };
        let corrupt = |bytes: Option<&[u8]>, why: String| {
            let shows = shown(bytes, xid, id);
            Ok(Some(Item::Corrupt(CorruptItem { index, shows, why })))
        };
        match read {
            Ok(None) => Ok(None),
            Ok(Some(bytes)) => match decode_outcome(&bytes) {
                Ok(outcome) => Ok(Some(Item::Outcome(Arc::new(outcome)))),
                Err(why) => corrupt(Some(&bytes), why.to_string()),
            },
            Err(JournalError::ArchiveDamaged { why, .. }) => corrupt(None, why.to_owned()),
            Err(other) => Err(other.into()),
        }
    }

    /// The outcome of this id. A COMMIT wins over an ABORT, and a later outcome over an earlier one (R2).
    ///
    /// An ABORT is not returned if a corrupt item may belong to the same id.
    pub(crate) fn by_id(&self, id: &TransactionId) -> Result<Found, Error> {
        let mut best: Option<(bool, u64, Arc<Outcome>)> = None;
        let mut corrupt = Vec::new();
        for index in self.ids.candidates(id.as_str().as_bytes()) {
            let outcome = match self.get_for(index, None, Some(id))? {
                Some(Item::Outcome(outcome)) if outcome.transaction_id == *id => outcome,
                Some(Item::Corrupt(item)) => {
                    if item.shows.transaction_id.as_ref().is_none_or(|shown| shown == id) {
                        corrupt.push(item);
                    }
                    continue;
                }
                Some(Item::Outcome(_)) | None => continue,
            };
            let rank = (outcome.aborted.is_none(), index);
            if best
                .as_ref()
                .is_none_or(|(committed, at, _)| rank > (*committed, *at))
            {
                best = Some((rank.0, rank.1, outcome));
            }
        }
        let best = best.filter(|(committed, ..)| *committed || corrupt.is_empty());
        Ok(Found {
            outcome: best.map(|(_, _, outcome)| outcome),
            corrupt,
        })
    }

    /// The outcome of this attempt (Q1).
    pub(crate) fn by_xid(&self, xid: Xid) -> Result<Found, Error> {
        let mut found = Found::default();
        if let Some(index) = self.attempts.get(xid, self.start) {
            match self.get_for(index, Some(xid), None)? {
                Some(Item::Outcome(outcome)) => found.outcome = Some(outcome).filter(|o| o.xid == xid),
                Some(Item::Corrupt(item)) => found.corrupt.push(item),
                None => {}
            }
        }
        Ok(found)
    }

    /// The attempts of one log that are not below the mark, in order, after this one or from the first.
    pub(crate) fn attempts(
        &self,
        log: Lineage,
        mark: Floor,
        after: Option<Xid>,
    ) -> impl Iterator<Item = Xid> {
        self.attempts.above(log, mark, after)
    }

    /// Whether this item is the latest of its attempt. An attempt that a heuristic reopened is archived again when the
    /// heuristic is forgotten.
    pub(crate) fn is_latest(&self, xid: Xid, index: u64) -> bool {
        self.attempts.get(xid, self.start) == Some(index)
    }

    /// Marks outcomes older than this as expired. Each call of [`OutcomeArchive::expire`] drops a slice of them.
    pub(crate) fn expire_before(&mut self, since: UnixMillis) {
        self.expire_before = self.expire_before.max(since);
    }

    /// Drops expired outcomes, oldest first. Returns whether there may be more.
    ///
    /// Items are only roughly in time order, so an unexpired one delays those behind it. Answers stay exact, because
    /// the machine checks each outcome's time itself (R2).
    pub(crate) fn expire(&mut self) -> Result<bool, Error> {
        // A corrupt item has no time to compare, so it expires with the next readable item.
        let from = self.corrupt_items.step_over(self.start);
        let reader = self.reader.clone();
        let mut looked_at = 0;
        for item in reader.scan(from).take(EXPIRE_SLICE) {
            looked_at += 1;
            let (index, bytes) = match item {
                // Waiting items never expire, even if a checkpoint has just written them.
                Ok((index, _)) if index >= self.written => return Ok(false),
                Ok(item) => item,
                Err(corrupt) => {
                    self.quarantine_run(corrupt)?;
                    continue;
                }
            };
            match decode_outcome(&bytes) {
                Ok(outcome) if outcome.retained_by() < self.expire_before => self.forget(index, &outcome),
                Ok(_) => return Ok(false),
                Err(why) => self.quarantine_item(index, Some(&bytes), why)?,
            }
        }
        Ok(looked_at == EXPIRE_SLICE)
    }

    /// Drops this item and the corrupt items before it.
    fn forget(&mut self, index: u64, outcome: &Outcome) {
        for index in self.start..index {
            if let Some(shown) = self.corrupt_items.remove(index) {
                if let Some(id) = shown.transaction_id {
                    self.ids.remove(id.as_str().as_bytes(), index);
                }
                if let Some(xid) = shown.xid {
                    self.attempts.remove(xid, index);
                }
            }
        }
        self.ids.remove(outcome.transaction_id.as_str().as_bytes(), index);
        self.attempts.remove(outcome.xid, index);
        self.start = index + 1;
        self.ids.raise_base(self.start);
    }

    /// Returns the waiting items for a checkpoint to write, and the number below which it may delete items.
    pub(crate) fn checkpoint(&self) -> (Vec<Vec<u8>>, u64) {
        (self.waiting.iter().cloned().collect(), self.start)
    }

    /// A checkpoint wrote the items up to this number.
    pub(crate) fn checkpointed(&mut self, end: u64) {
        let written = usize::try_from(end.saturating_sub(self.written)).unwrap_or(usize::MAX);
        self.waiting.drain(..written.min(self.waiting.len()));
        self.written = self.written.max(end);
    }
}
