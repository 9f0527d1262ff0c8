//! Keeps finished outcomes in the journal's archive, and finds them by the caller's id and by attempt.
//!
//! The disk holds what checkpoints wrote; outcomes finished since the last one wait in memory and are in the
//! log. Memory: 16 to 27 bytes an outcome for the two indexes, and [`Waiting`] outcomes encoded. An id
//! that no index knows is surely absent: a new transaction never touches the disk.

mod attempts;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;

use covenant_codec::Error as CodecError;
use covenant_codec::outcome::{decode_outcome, encode_outcome, summarize_with_abort};
use covenant_journal::{ArchiveReader, Error as JournalError, Filling, IdIndex, Tag, Tags};
use covenant_rules::coordinator::Archived;
use covenant_rules::{AbortReason, Outcome, TransactionId, UnixMillis, Xid};

use crate::Error;
use crate::damage::{Damage, DamagedItem, shown};
use crate::unconfirmed::UnconfirmedAborts;
use attempts::Attempts;

/// How many outcomes one pass of [`OutcomeArchive::expire`] looks at, so that the loop is never held up.
pub(crate) const EXPIRE_SLICE: usize = 256;

/// Outcomes finished since the last checkpoint, encoded: a quarter of their size, and ready for the next one.
type Waiting = VecDeque<Vec<u8>>;

/// What the archive has under a number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Item {
    Outcome(Arc<Outcome>),
    Damaged(DamagedItem),
}

/// What a look-up gave: the outcome, and damaged items that may be the one that was looked for.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Found {
    pub(crate) outcome: Option<Arc<Outcome>>,
    pub(crate) damaged: Vec<DamagedItem>,
}

/// What a start takes of each outcome.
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
    damage: Damage,
    /// The aborts that the first scan met; the loop takes them over.
    pub(crate) aborts_at_start: UnconfirmedAborts,
    /// Number of the first item that is not expired.
    start: u64,
    /// Number of the first waiting item: what the last finished checkpoint wrote up to.
    written: u64,
    waiting: Waiting,
    /// Items whose time lies below it go.
    expire_before: UnixMillis,
}

impl OutcomeArchive {
    /// Reads the whole archive once and builds its indexes and its summary.
    pub(crate) fn open(reader: ArchiveReader) -> Result<(Self, Archived), Error> {
        let start = reader.start();
        let mut archive = Self {
            ids: IdIndex::new(start),
            attempts: Attempts::default(),
            damage: Damage::default(),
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

    /// For a standby: goes on with the archive of a later checkpoint, as if it had been opened there.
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
            archived.add(
                outcome.retained_by(),
                outcome.decided,
                outcome.aborted == Some(AbortReason::Fence),
            );
            if outcome.aborted.is_some() {
                self.aborts_at_start.track_archived(&outcome);
            }
        }
        (self.start, self.written, self.reader) = (next.start(), next.end(), next);
        Ok(())
    }

    /// One item of the first scan. What does not decode is quarantined.
    fn take_in(
        &mut self,
        item: Result<(u64, Result<Indexed, CodecError>), JournalError>,
        ids: &mut Filling,
        archived: &mut Archived,
    ) -> Result<(), Error> {
        let (index, seen) = match item {
            Ok(item) => item,
            Err(damaged) => return self.quarantine_run(damaged),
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

    /// Items that cannot be read are noted like those that do not decode; any other error is one.
    fn quarantine_run(&mut self, error: JournalError) -> Result<(), Error> {
        let JournalError::ArchiveDamaged { first, last, why } = error else {
            return Err(error.into());
        };
        (first..=last).try_for_each(|index| self.quarantine_item(index, None, why))
    }

    fn quarantine_item(&mut self, index: u64, bytes: Option<&[u8]>, why: impl ToString) -> Result<(), Error> {
        let (shows, why) = (shown(bytes, None, None), why.to_string());
        self.quarantine(&DamagedItem { index, shows, why })
    }

    /// An item does not decode: it is noted once, and stays until the items around it expire.
    ///
    /// # Errors
    /// [`Error::TooManyQuarantined`].
    pub(crate) fn quarantine(&mut self, damaged: &DamagedItem) -> Result<(), Error> {
        self.damage.insert(damaged)
    }

    /// What does not decode.
    pub(crate) fn damage(&self) -> &Damage {
        &self.damage
    }

    fn end(&self) -> u64 {
        self.written + self.waiting.len() as u64
    }

    /// Number of the first outcome and one above the last, for listings.
    pub(crate) fn bounds(&self) -> (u64, u64) {
        (self.start, self.end())
    }

    /// Takes a finished outcome.
    pub(crate) fn add(&mut self, outcome: &Outcome) {
        let index = self.end();
        self.ids.insert(outcome.transaction_id.as_str().as_bytes(), index);
        self.attempts.insert(outcome.xid, index);
        self.waiting.push_back(encode_outcome(outcome));
    }

    /// The item with this number.
    pub(crate) fn get(&self, index: u64) -> Result<Option<Item>, Error> {
        self.get_for(index, None, None)
    }

    /// The item with this number, which was looked for by attempt or by id.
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
        let damaged = |bytes: Option<&[u8]>, why: String| {
            let shows = shown(bytes, xid, id);
            Ok(Some(Item::Damaged(DamagedItem { index, shows, why })))
        };
        match read {
            Ok(None) => Ok(None),
            Ok(Some(bytes)) => match decode_outcome(&bytes) {
                Ok(outcome) => Ok(Some(Item::Outcome(Arc::new(outcome)))),
                Err(why) => damaged(Some(&bytes), why.to_string()),
            },
            Err(JournalError::ArchiveDamaged { why, .. }) => damaged(None, why.to_owned()),
            Err(other) => Err(other.into()),
        }
    }

    /// The outcome of this id: a COMMIT before an ABORT, the latest before an earlier one (R2).
    ///
    /// Beside an item that does not decode and may be of this id an ABORT is not told.
    pub(crate) fn by_id(&self, id: &TransactionId) -> Result<Found, Error> {
        let mut best: Option<(bool, u64, Arc<Outcome>)> = None;
        let mut damaged = Vec::new();
        for index in self.ids.candidates(id.as_str().as_bytes()) {
            let outcome = match self.get_for(index, None, Some(id))? {
                Some(Item::Outcome(outcome)) if outcome.transaction_id == *id => outcome,
                Some(Item::Damaged(item)) => {
                    if item.shows.transaction_id.as_ref().is_none_or(|shown| shown == id) {
                        damaged.push(item);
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
        let best = best.filter(|(committed, ..)| *committed || damaged.is_empty());
        Ok(Found {
            outcome: best.map(|(_, _, outcome)| outcome),
            damaged,
        })
    }

    /// The outcome of this attempt (Q1).
    pub(crate) fn by_xid(&self, xid: Xid) -> Result<Found, Error> {
        let mut found = Found::default();
        if let Some(index) = self.attempts.get(xid, self.start) {
            match self.get_for(index, Some(xid), None)? {
                Some(Item::Outcome(outcome)) => found.outcome = Some(outcome).filter(|o| o.xid == xid),
                Some(Item::Damaged(item)) => found.damaged.push(item),
                None => {}
            }
        }
        Ok(found)
    }

    /// Whether the item of this number is the last one of its attempt: one that a heuristic opened again is archived once
    /// more when that is forgotten.
    pub(crate) fn is_latest(&self, xid: Xid, index: u64) -> bool {
        self.attempts.get(xid, self.start) == Some(index)
    }

    /// Outcomes below this time go, a slice at every call of [`OutcomeArchive::expire`].
    pub(crate) fn expire_before(&mut self, since: UnixMillis) {
        self.expire_before = self.expire_before.max(since);
    }

    /// Drops expired outcomes from the oldest on. Returns whether there may be more.
    ///
    /// They lie nearly in the order of their times; one that is not expired yet keeps the later ones for a
    /// while, and the machine looks at the time itself (R2).
    pub(crate) fn expire(&mut self) -> Result<bool, Error> {
        // One that does not decode has no time to compare: it goes with the first one behind it.
        let from = self.damage.step_over(self.start);
        let reader = self.reader.clone();
        let mut looked_at = 0;
        for item in reader.scan(from).take(EXPIRE_SLICE) {
            looked_at += 1;
            let (index, bytes) = match item {
                // Waiting ones are younger than a checkpoint, also when it has just written them.
                Ok((index, _)) if index >= self.written => return Ok(false),
                Ok(item) => item,
                Err(damaged) => {
                    self.quarantine_run(damaged)?;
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

    /// Drops this item and those before it, of which none decodes.
    fn forget(&mut self, index: u64, outcome: &Outcome) {
        for index in self.start..index {
            if let Some(shown) = self.damage.remove(index) {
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

    /// What a checkpoint has to write: all that waits, and the number below which items go.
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
