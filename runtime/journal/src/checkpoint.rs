//! Writes checkpoints, in bounded slices between forced groups.
//!
//! A checkpoint replaces the log up to an LSN, L, by its *fold*: records with which the caller sums up that part of the
//! log. The order is *forced before dropped*:
//! 1. Write the archive blocks, and the records under a new generation.
//! 2. Force them.
//! 3. Write and force the *switch*, one key that names the generation, L and the archives' bounds.
//! 4. Delete what is now stale, in bounded slices (`sweep`).
//!
//! A crash at any point leaves either the old or the new checkpoint complete.

use std::ops::Range;

use bytes::Bytes;

use crate::archive::{self, BlockKey};
use crate::entry::{self, SliceKey};
use crate::envelope::{Records, read_u32};
use crate::error::Error;
use crate::image::{Batch, Image, ImageError, Key, Space};
use crate::limits::MAX_ENTRY_BYTES;
use crate::packing::{block_bytes, pack};
use crate::sweep::Sweep;

/// A checkpoint to write.
#[derive(Debug, Default)]
pub struct Checkpoint {
    /// The last LSN that `records` replace. It must be durable.
    pub lsn: u64,
    /// The fold: every later replay starts with these records, in this order.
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

/// The progress of checkpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CheckpointStatus {
    /// LSN of the last checkpoint whose switch is durable; 0 before the first.
    pub lsn: u64,
    /// Number of the first archive item kept.
    pub archive_start: u64,
    /// Number of the next archive item.
    pub archive_end: u64,
    /// LSN of the checkpoint that is being written or cleaned up after.
    pub running: Option<u64>,
}

/// The content of the switch, which names the current checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Manifest {
    pub(crate) generation: u64,
    pub(crate) lsn: u64,
    pub(crate) records: u64,
    pub(crate) archive_start: u64,
    pub(crate) archive_end: u64,
    pub(crate) feed_start: u64,
    pub(crate) feed_end: u64,
    pub(crate) sagas_start: u64,
    pub(crate) sagas_end: u64,
}

/// Each version with its number of fields. The oldest version with enough fields is written, so that older releases can
/// read it.
const MANIFEST_VERSIONS: [(u8, usize); 3] = [(1, 5), (2, 7), (3, 9)];

impl Manifest {
    fn key() -> Key {
        Key::from_parts(&[b"checkpoint"])
    }

    /// The numbers of the items that each archive keeps.
    pub(crate) fn archives(&self) -> [(Space, Range<u64>); 3] {
        [
            (Space::Archive, self.archive_start..self.archive_end),
            (Space::Feed, self.feed_start..self.feed_end),
            (Space::Sagas, self.sagas_start..self.sagas_end),
        ]
    }

    fn encode(&self) -> Vec<u8> {
        let last_used = self.archives().iter().rposition(|(_, items)| items.end > 0);
        let (version, count) = MANIFEST_VERSIONS[last_used.unwrap_or(0)];
        let fields = [
            self.generation,
            self.lsn,
            self.records,
            self.archive_start,
            self.archive_end,
            self.feed_start,
            self.feed_end,
            self.sagas_start,
            self.sagas_end,
        ];
        let mut bytes = vec![version];
        bytes.extend(fields[..count].iter().flat_map(|field| field.to_le_bytes()));
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        let Some((body @ [version, ..], crc)) = bytes.split_last_chunk::<4>() else {
            return Err("it has another length");
        };
        if crc32c::crc32c(body) != read_u32(crc) {
            return Err("its checksum does not hold");
        }
        let fields = body[1..].as_chunks::<8>().0;
        if !MANIFEST_VERSIONS.contains(&(*version, fields.len())) {
            return Err("it was written by an unknown version");
        }
        let field = |number: usize| fields.get(number).copied().map_or(0, u64::from_le_bytes);
        Ok(Self {
            generation: field(0),
            lsn: field(1),
            records: field(2),
            archive_start: field(3),
            archive_end: field(4),
            feed_start: field(5),
            feed_end: field(6),
            sagas_start: field(7),
            sagas_end: field(8),
        })
    }

    /// Loads the current manifest, or that of an empty journal if none was written.
    pub(crate) fn load(image: &dyn Image) -> Result<Self, Error> {
        match image.get(Space::Meta, &Self::key())? {
            None => Ok(Self::default()),
            Some(bytes) => Self::decode(&bytes).map_err(|why| Error::Corrupted {
                what: "the checkpoint's switch".to_owned(),
                why: why.to_owned(),
            }),
        }
    }

    pub(crate) fn status(&self, running: Option<u64>) -> CheckpointStatus {
        CheckpointStatus {
            lsn: self.lsn,
            archive_start: self.archive_start,
            archive_end: self.archive_end,
            running,
        }
    }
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
        blocks.push((
            BlockKey {
                first: first + taken as u64,
            },
            block,
        ));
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
