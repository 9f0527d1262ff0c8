//! Writes checkpoints, in bounded slices between forced groups.
//!
//! A checkpoint replaces the log up to an LSN, L, by a *summary*: records with which the caller sums up that part of
//! the log. The order is *forced before dropped*:
//! 1. Write the archive blocks, and the records under a new generation.
//! 2. Force them.
//! 3. Write and force the *switch*, one key that names the generation, L and the archives' bounds.
//! 4. Delete what is now stale, in bounded slices (`sweep`).
//!
//! A crash at any point leaves either the old or the new checkpoint complete.

use bytes::Bytes;

use crate::archive::{self, BlockKey};
use crate::entry::{self, SliceKey};
use crate::envelope::Records;
use crate::image::{Batch, Image, ImageError, Space};
use crate::limits::MAX_ENTRY_BYTES;
use crate::manifest::Manifest;
use crate::packing::{block_bytes, pack};
use crate::sweep::Sweep;

/// A checkpoint to write.
#[derive(Debug, Default)]
pub struct Checkpoint {
    /// The last LSN that `records` replace. It must be durable.
    pub lsn: u64,
    /// The summary: every later replay starts with these records, in this order.
    pub records: Records,
    /// Items to append to the archive, each at most `MAX_ITEM_BYTES`.
    pub archive: Vec<Vec<u8>>,
    /// Archive items below this number are dropped. At most the archive's end after `archive` is appended.
    pub archive_drop_before: u64,
}

/// What a checkpoint does to the feed, or to the ended sagas.
#[derive(Debug, Default)]
pub struct FeedUpdate {
    /// Items to append, each at most `MAX_ITEM_BYTES`.
    pub items: Vec<Bytes>,
    /// Items below this number are dropped.
    pub drop_before: u64,
}

/// What a checkpoint does to the other two archives. The default leaves both as they are.
#[derive(Debug, Default)]
pub struct ArchiveUpdates {
    /// The change to the feed.
    pub feed: FeedUpdate,
    /// The change to the ended sagas.
    pub sagas: FeedUpdate,
}

/// The state of a job after a force.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// More slices to come.
    Running,
    /// The switch is durable, so this is now the current checkpoint.
    Switched(Manifest),
    /// All stale keys are deleted.
    Done,
}

enum Phase {
    Items { archive: usize, next: usize },
    Records { next: usize, offset: usize },
    Switch,
    Switched,
    Sweep(Sweep),
    Done,
}

/// One running checkpoint, advanced slice by slice by the committer.
pub(crate) struct Job {
    work: Checkpoint,
    /// The new items of the feed and of the ended sagas.
    more: [Vec<Bytes>; 2],
    new: Manifest,
    phase: Phase,
}

impl Job {
    /// # Panics
    /// If the checkpoint lies below the current one, or drops items that it does not have.
    pub(crate) fn new(current: &Manifest, work: Checkpoint, updates: ArchiveUpdates) -> Self {
        let ArchiveUpdates { feed, sagas } = updates;
        let sagas_end = current.sagas_end + sagas.items.len() as u64;
        let feed_end = current.feed_end + feed.items.len() as u64;
        let archive_end = current.archive_end + work.archive.len() as u64;
        assert!(
            work.lsn >= current.lsn,
            "checkpoint {} lies below {}",
            work.lsn,
            current.lsn
        );
        assert!(
            work.archive_drop_before <= archive_end,
            "cannot drop items below {}: the archive ends at {archive_end}",
            work.archive_drop_before
        );
        assert!(
            u32::try_from(work.records.len()).is_ok(),
            "a checkpoint holds fewer than 2^32 records"
        );
        let new = Manifest {
            generation: current.generation + 1,
            lsn: work.lsn,
            records: work.records.len() as u64,
            archive_start: work.archive_drop_before.max(current.archive_start),
            archive_end,
            feed_start: feed.drop_before.clamp(current.feed_start, feed_end),
            feed_end,
            sagas_start: sagas.drop_before.clamp(current.sagas_start, sagas_end),
            sagas_end,
        };
        Self {
            work,
            more: [feed.items, sagas.items],
            new,
            phase: Phase::Items { archive: 0, next: 0 },
        }
    }

    pub(crate) fn lsn(&self) -> u64 {
        self.new.lsn
    }

    /// Applies the next slice, and returns the number of bytes deleted from the log.
    pub(crate) fn step(&mut self, image: &dyn Image) -> Result<u64, ImageError> {
        let counts = [self.work.archive.len(), self.more[0].len(), self.more[1].len()];
        while let Phase::Items { archive, next } = self.phase
            && next == counts[archive]
        {
            self.phase = match archive + 1 {
                archive if archive < counts.len() => Phase::Items { archive, next: 0 },
                _ => Phase::Records { next: 0, offset: 0 },
            };
        }
        if let Phase::Records { next, .. } = self.phase
            && next == self.work.records.len()
        {
            self.phase = Phase::Switch;
        }
        match &mut self.phase {
            Phase::Items { archive, next } => {
                let (space, items) = &self.new.archives()[*archive];
                let first = items.end - (counts[*archive] - *next) as u64;
                *next += match archive.checked_sub(1) {
                    None => put_items(image, *space, &self.work.archive[*next..], first)?,
                    Some(more) => put_items(image, *space, &self.more[more][*next..], first)?,
                };
            }
            Phase::Records { next, offset } => {
                let (bytes, lens) = self.work.records.slice(*next, *offset);
                let key = SliceKey {
                    generation: self.new.generation,
                    first: *next as u32,
                    count: lens.len() as u16,
                };
                put_slice(image, key, bytes, lens)?;
                *next += lens.len();
                *offset += bytes.len();
            }
            Phase::Switch => {
                let manifest = self.new.encode();
                let mut batch = Batch::new();
                batch.put(Space::Meta, Manifest::key(), &manifest);
                image.apply(&batch)?;
                self.phase = Phase::Switched;
            }
            Phase::Sweep(sweep) => {
                let swept = sweep.step(image)?;
                if swept.ended {
                    self.phase = Phase::Done;
                }
                return Ok(swept.log_bytes);
            }
            Phase::Switched | Phase::Done => {}
        }
        Ok(0)
    }

    /// Advances the job after everything that `step` applied has become durable.
    pub(crate) fn forced(&mut self, image: &dyn Image, backup_runs: bool) -> Result<Progress, ImageError> {
        match self.phase {
            Phase::Switched => {
                // The checkpoint is on disk, so free its memory before the sweep.
                (self.work, self.more) = Default::default();
                self.phase = Phase::Sweep(Sweep::new(image, &self.new, backup_runs)?);
                Ok(Progress::Switched(self.new))
            }
            Phase::Done => Ok(Progress::Done),
            Phase::Items { .. } | Phase::Records { .. } | Phase::Switch | Phase::Sweep(_) => {
                Ok(Progress::Running)
            }
        }
    }
}

/// Writes about `MAX_ENTRY_BYTES` of blocks from the first `items`. Returns how many items it wrote.
fn put_items(
    image: &dyn Image,
    space: Space,
    items: &[impl AsRef<[u8]>],
    first: u64,
) -> Result<usize, ImageError> {
    let mut blocks = Vec::new();
    let mut taken = 0;
    let mut bytes = 0;
    // The second bound keeps a slice short however well it compresses.
    while taken < items.len() && blocks.len() * block_bytes(space) < 4 * MAX_ENTRY_BYTES {
        let mut block = Vec::new();
        let count = archive::encode_block(&mut block, space, &items[taken..]);
        let block = pack(space, block);
        if bytes + block.len() > MAX_ENTRY_BYTES && taken > 0 {
            break;
        }
        bytes += block.len();
        let key = BlockKey {
            first: first + taken as u64,
        };
        blocks.push((key, block));
        taken += count;
    }
    let mut batch = Batch::new();
    for (key, block) in &blocks {
        entry::put_chunks(&mut batch, space, block, |part| key.key(part));
    }
    // No atomic batch is needed: the blocks are invisible until the switch.
    image.apply_in_order(&batch)?;
    Ok(taken)
}

fn put_slice(image: &dyn Image, key: SliceKey, bytes: &[u8], lens: &[u16]) -> Result<(), ImageError> {
    let mut encoded = Vec::new();
    entry::encode(&mut encoded, bytes, lens);
    let mut batch = Batch::new();
    entry::put_chunks(&mut batch, Space::Checkpoint, &encoded, |part| key.key(part));
    image.apply_in_order(&batch)
}
