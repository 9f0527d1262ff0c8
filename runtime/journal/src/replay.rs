//! Checks a journal at open, and replays its records in order: the checkpoint's, then those of the log above it.
//!
//! Records are streamed one entry at a time. A record that does not decode is returned as [`Damaged`], and the replay
//! continues. `Survey` has already checked that the log has no gap.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;

use crate::archive::BlockKey;
use crate::entry::{Assembler, ChunkKey, LogKey, SliceKey, decode_records};
use crate::envelope::{Damaged, Envelope};
use crate::error::Error;
use crate::image::{Image, ImageError, Key, Space};
use crate::manifest::Manifest;
use crate::options::{Probe, Stage};

/// One record of the replay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replayed {
    /// Its LSN, or all LSNs of a corrupt entry; `None` for the checkpoint's records.
    pub lsns: Option<RangeInclusive<u64>>,
    /// The record, or what is left of it.
    pub record: Result<Envelope, Damaged>,
}

/// Iterates over the records; it ends after an error.
pub struct Replay {
    // Keeps the store open and its directory locked while the scans live.
    _image: Arc<dyn Image>,
    checkpoint: Assembler<SliceKey>,
    log: Assembler<LogKey>,
    manifest: Manifest,
    ready: VecDeque<Replayed>,
    in_checkpoint: bool,
    given: u64,
    total: u64,
    probe: Option<Probe>,
    ended: bool,
}

impl Replay {
    pub(crate) fn new(image: Arc<dyn Image>, survey: &Survey, probe: Option<Probe>) -> Self {
        let manifest = survey.manifest;
        Self {
            checkpoint: Assembler::new(image.scan(Space::Checkpoint, &Key::number(manifest.generation))),
            log: Assembler::new(image.scan(Space::Log, &Key::from_parts(&[]))),
            manifest,
            ready: VecDeque::new(),
            in_checkpoint: true,
            _image: image,
            given: 0,
            total: manifest.records + (survey.last_lsn - manifest.lsn),
            probe,
            ended: false,
        }
    }

    /// The number of records, including corrupt ones.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// LSN of the checkpoint that the replay starts from; 0 for none.
    pub fn checkpoint_lsn(&self) -> u64 {
        self.manifest.lsn
    }

    /// Reads the next entry, and returns whether there was one.
    fn refill(&mut self) -> Result<bool, Error> {
        if self.in_checkpoint {
            match self.checkpoint.next().transpose()? {
                Some(slice) if slice.key.generation == self.manifest.generation => {
                    let records = decode_records(slice.bytes, slice.key.count, slice.whole);
                    self.ready
                        .extend(records.into_iter().map(|record| Replayed { lsns: None, record }));
                    return Ok(true);
                }
                Some(_) | None => self.in_checkpoint = false,
            }
        }
        let Some(entry) = self.log.next().transpose()? else {
            return Ok(false);
        };
        let mut first = entry.key.first;
        for record in decode_records(entry.bytes, entry.key.count, entry.whole) {
            let records = record.as_ref().map_or_else(|corrupt| corrupt.records, |_| 1);
            let last = first + records - 1;
            // An entry may span the checkpoint's LSN.
            if last > self.manifest.lsn {
                self.ready.push_back(Replayed {
                    lsns: Some(first.max(self.manifest.lsn + 1)..=last),
                    record,
                });
            }
            first = last + 1;
        }
        Ok(true)
    }

    fn advance(&mut self) -> Result<Option<Replayed>, Error> {
        while self.ready.is_empty() {
            if !self.refill()? {
                return Ok(None);
            }
        }
        Ok(self.ready.pop_front())
    }

    fn call_probe(&mut self, next: &Replayed) {
        if self.given >= self.total / 2
            && let Some(probe) = self.probe.take()
        {
            let (first, last) = next.lsns.clone().map_or((0, 0), RangeInclusive::into_inner);
            probe(Stage::ReplayMid, first, last);
        }
    }
}

impl Iterator for Replay {
    type Item = Result<Replayed, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let next = self.advance().transpose();
        match &next {
            Some(Ok(replayed)) => {
                self.call_probe(replayed);
                self.given += replayed
                    .record
                    .as_ref()
                    .map_or_else(|corrupt| corrupt.records, |_| 1);
            }
            Some(Err(_)) | None => self.ended = true,
        }
        next
    }
}

/// The result of the scan at open, which runs before anything is changed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Survey {
    pub(crate) manifest: Manifest,
    pub(crate) last_lsn: u64,
    pub(crate) log_bytes: u64,
}

impl Survey {
    /// Scans the checkpoint, the log and the archive, so that their corruption shows under the open's watchdog. Refuses
    /// gaps.
    pub(crate) fn of(image: &Arc<dyn Image>) -> Result<Self, Error> {
        let manifest = Manifest::load(&**image)?;
        survey_checkpoint(&**image, &manifest)?;
        let (last_lsn, log_bytes) = survey_log(&**image, &manifest)?;
        survey_archive(&**image, &manifest)?;
        Ok(Self {
            manifest,
            last_lsn,
            log_bytes,
        })
    }
}

/// Reads the whole archive, on two threads because it is the largest part of the store.
fn survey_archive(image: &dyn Image, manifest: &Manifest) -> Result<(), ImageError> {
    let items = manifest.archive_end.saturating_sub(manifest.archive_start);
    let middle = BlockKey {
        first: manifest.archive_start + items / 2,
    }
    .key(0);
    thread::scope(|scope| {
        let upper = scope.spawn(|| {
            let mut blocks = image.scan(Space::Archive, &middle);
            blocks.try_for_each(|block| block.map(drop))
        });
        for block in image.scan(Space::Archive, &Key::from_parts(&[])) {
            if block?.0 >= middle {
                break;
            }
        }
        upper.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

fn survey_checkpoint(image: &dyn Image, manifest: &Manifest) -> Result<(), Error> {
    let mut found: u64 = 0;
    for item in image.scan(Space::Checkpoint, &Key::number(manifest.generation)) {
        match SliceKey::parse(&item?.0) {
            Some((slice, _)) if slice.generation != manifest.generation => break,
            Some((slice, _)) if u64::from(slice.first) == found => found += u64::from(slice.count),
            // Another chunk of the previous slice, or a slice after a missing one, which leaves `found` too low.
            Some(_) | None => {}
        }
    }
    if found == manifest.records {
        return Ok(());
    }
    Err(Error::CheckpointIncomplete {
        generation: manifest.generation,
        expected: manifest.records,
        found,
    })
}

/// Returns the last LSN, and the bytes of the entries above the checkpoint.
fn survey_log(image: &dyn Image, manifest: &Manifest) -> Result<(u64, u64), Error> {
    let mut last = manifest.lsn;
    let mut bytes = 0;
    let mut present = None;
    for item in image.scan(Space::Log, &Key::from_parts(&[])) {
        let (key, value) = item?;
        let Some((entry, _)) = LogKey::parse(&key).filter(|(entry, _)| entry.last() > manifest.lsn) else {
            continue;
        };
        bytes += value.len() as u64;
        if present == Some(entry) {
            continue;
        }
        let reaches_over = present.is_none() && entry.first <= manifest.lsn;
        if entry.first != last + 1 && !reaches_over {
            return Err(Error::Gap {
                expected: last + 1,
                found: entry.first,
            });
        }
        present = Some(entry);
        last = entry.last();
    }
    Ok((last, bytes))
}
