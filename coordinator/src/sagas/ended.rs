//! Keeps ended sagas in an archive of the journal, finds them by id, and expires the oldest (G12).
//!
//! Expiry works in slices, so it never holds up the loop.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use covenant_journal::{ArchiveReader, Error, FeedUpdate, IdIndex};
use covenant_rules::UnixMillis;
use covenant_saga::SagaRecord;
use prost::Message;

use crate::config;

/// How many sagas one call of [`Ended::expire`] drops, so that the loop is never held up.
const EXPIRE_SLICE: usize = 256;
/// `max_retained` drops no saga younger than this, so that a new saga is never mistaken for an expired one.
const MIN_RETENTION_MS: u64 = 120_000;

pub(crate) struct Ended {
    reader: ArchiveReader,
    ids: IdIndex,
    /// The number of the first item that has not expired, and of the first in `waiting`.
    start: u64,
    written: u64,
    /// Items that no checkpoint has written yet.
    waiting: VecDeque<Bytes>,
    retained_since: UnixMillis,
}

impl Ended {
    pub(crate) fn open(reader: ArchiveReader) -> Result<Self, Error> {
        let (start, written) = (reader.start(), reader.end());
        let mut ended = Self {
            reader,
            ids: IdIndex::new(start),
            start,
            written,
            waiting: VecDeque::new(),
            retained_since: 0,
        };
        let mut is_corrupt = false;
        for index in start..written {
            let Some(record) = ended.get(index)? else {
                is_corrupt = true;
                continue;
            };
            ended.ids.insert(record.saga_id.as_bytes(), index);
            if std::mem::take(&mut is_corrupt) {
                ended.lost_before(record.time_unix_ms);
            }
        }
        if is_corrupt {
            ended.lost_before(crate::clock::unix_millis());
        }
        Ok(ended)
    }

    /// Moves a standby's index on to the archive of a later checkpoint.
    pub(crate) fn follow(&mut self, next: ArchiveReader) -> Result<(), Error> {
        let id = |ended: &Self, index| {
            ended
                .get(index)?
                .map(|record| record.saga_id)
                .ok_or_else(|| corrupt(index))
        };
        for index in self.start..next.start().min(self.written) {
            self.ids.remove(id(self, index)?.as_bytes(), index);
        }
        let added = self.written.max(next.start())..next.end();
        (self.start, self.written, self.reader) = (next.start(), next.end(), next);
        self.ids.raise_base(self.start);
        for index in added {
            self.ids.insert(id(self, index)?.as_bytes(), index);
        }
        Ok(())
    }

    /// Corrupt items count as expired, so that their ids are not run again.
    fn lost_before(&mut self, time: UnixMillis) {
        tracing::error!(until = %crate::clock::timestamp(time), "ended sagas are corrupt, and count as expired");
        // A corrupt saga's `created` may have been ahead of the clock (R5).
        self.raise_mark(time + covenant_rules::Limits::DEFAULT.max_created_ahead_ms + 1);
    }

    pub(super) fn raise_mark(&mut self, since: UnixMillis) {
        self.retained_since = self.retained_since.max(since);
    }

    /// A saga whose `created` is earlier than this may have run and expired.
    pub(crate) fn retained_since(&self) -> UnixMillis {
        self.retained_since
    }

    pub(crate) fn numbers(&self) -> Range<u64> {
        self.start..self.written + self.waiting.len() as u64
    }

    pub(super) fn add(&mut self, record: &SagaRecord) {
        self.ids.insert(record.saga_id.as_bytes(), self.numbers().end);
        self.waiting.push_back(record.encode_to_vec().into());
    }

    /// `None` if it is corrupt.
    pub(crate) fn get(&self, index: u64) -> Result<Option<SagaRecord>, Error> {
        let bytes = match index.checked_sub(self.written) {
            Some(place) => self.waiting.get(place as usize).cloned(),
            None => match self.reader.get(index) {
                Err(Error::ArchiveDamaged { .. }) => None,
                read => read?.map(Bytes::from),
            },
        };
        Ok(bytes.and_then(|bytes| SagaRecord::decode(bytes).ok()))
    }

    /// The latest item of an id. There can be several, because a late completion reopens an ended saga.
    pub(crate) fn find(&self, id: &str) -> Result<Option<(u64, SagaRecord)>, Error> {
        let indexed = self.ids.candidates(id.as_bytes());
        let mut candidates: Vec<u64> = indexed.filter(|index| self.numbers().contains(index)).collect();
        candidates.sort_unstable();
        for index in candidates.into_iter().rev() {
            let record = self.get(index)?.ok_or_else(|| corrupt(index))?;
            if record.saga_id == id {
                return Ok(Some((index, record)));
            }
        }
        Ok(None)
    }

    /// Drops one slice of expired sagas. Returns whether more may be due.
    pub(crate) fn expire(&mut self, now: UnixMillis, config: &config::Sagas) -> Result<bool, Error> {
        for _ in 0..EXPIRE_SLICE {
            let keep_ms = match self.numbers().end - self.start {
                0 => return Ok(false),
                count if count > config.max_retained => config.retention_ms.min(MIN_RETENTION_MS),
                _ => config.retention_ms,
            };
            let Some(oldest) = self.get(self.start)? else {
                self.drop_corrupt(now)?;
                continue;
            };
            if oldest.time_unix_ms + keep_ms > now {
                return Ok(false);
            }
            self.raise_mark(oldest.time_unix_ms + 1);
            self.ids.remove(oldest.saga_id.as_bytes(), self.start);
            self.start += 1;
            self.ids.raise_base(self.start);
        }
        Ok(true)
    }

    /// Drops the corrupt items at the start. They ended no later than the next readable one.
    fn drop_corrupt(&mut self, now: UnixMillis) -> Result<(), Error> {
        let mut until = now;
        while !self.numbers().is_empty() {
            if let Some(next) = self.get(self.start)? {
                until = next.time_unix_ms;
                break;
            }
            self.start += 1;
        }
        self.ids.raise_base(self.start);
        self.lost_before(until);
        Ok(())
    }

    /// Frees the waiting items that a checkpoint has written.
    pub(crate) fn checkpointed(&mut self) {
        let written = self.reader.end();
        self.waiting.drain(..(written - self.written) as usize);
        self.written = written;
    }

    pub(super) fn checkpoint(&mut self) -> FeedUpdate {
        self.checkpointed();
        FeedUpdate {
            items: self.waiting.iter().cloned().collect(),
            drop_before: self.start,
        }
    }
}

fn corrupt(index: u64) -> Error {
    Error::ArchiveDamaged {
        first: index,
        last: index,
        why: "an ended saga does not decode",
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use covenant_journal::{Checkpoint, Journal, MemoryImage, Options, Space};

    use super::*;

    #[tokio::test]
    async fn g12_a_saga_that_is_corrupt_while_the_server_runs_counts_as_expired() {
        let opened = Journal::open_image(Arc::new(MemoryImage::new()), Options::new("test"));
        let journal = opened.unwrap().journal;
        let (mut ended, config) = (Ended::open(journal.sagas()).unwrap(), config::Sagas::default());
        for time_unix_ms in [10, 20, 30] {
            ended.add(&SagaRecord {
                saga_id: format!("S{time_unix_ms}"),
                time_unix_ms,
                ..SagaRecord::default()
            });
        }
        // In the second round nothing readable follows the corruption.
        for (corrupt, kept, since) in [(0..1, 1..3, 60_021), (1..3, 3..3, 60_041)] {
            corrupt.for_each(|index| ended.waiting[index] = Bytes::from_static(b"\xff"));
            ended.expire(40, &config).unwrap();
            assert_eq!((ended.numbers(), ended.retained_since()), (kept, since));
        }
    }

    #[tokio::test]
    async fn a_standby_finds_the_sagas_that_the_owner_finds() {
        let image = MemoryImage::new();
        let opened = Journal::open_image(Arc::new(image.clone()), Options::new("test"));
        let journal = opened.unwrap().journal;
        // A standby follows before expired items are deleted; here each reader has a copy for that.
        let reader = || ArchiveReader::of_image(&(Arc::new(image.crash(0)) as _), Space::Sagas).unwrap();
        let [mut owner, mut standby] = [journal.sagas(), reader()].map(|one| Ended::open(one).unwrap());
        let config = config::Sagas::default();
        for (added, kept_from) in [(0..70, 0), (70..75, 30), (75..75, 75), (75..90, 75), (90..95, 92)] {
            let kept = kept_from..added.end;
            for number in added {
                owner.add(&SagaRecord {
                    saga_id: format!("S{}", number % 50),
                    time_unix_ms: number + 1,
                    ..SagaRecord::default()
                });
            }
            while owner.expire(kept_from + config.retention_ms, &config).unwrap() {}
            let (mut checkpoints, sagas) = (journal.checkpoints(), owner.checkpoint());
            let feed = FeedUpdate::default();
            let written = journal.start_checkpoint(
                Checkpoint::default(),
                covenant_journal::ArchiveUpdates { feed, sagas },
            );
            written.unwrap();
            checkpoints
                .wait_for(|status| status.running.is_none())
                .await
                .unwrap();
            standby.follow(reader()).unwrap();
            assert_eq!((standby.numbers(), standby.ids.len()), (kept, owner.ids.len()));
            for id in (0..50).map(|number| format!("S{number}")) {
                assert_eq!(standby.find(&id).unwrap(), owner.find(&id).unwrap(), "{id}");
            }
        }
    }
}
