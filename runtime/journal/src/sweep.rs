//! Deletes the keys that the current checkpoint made stale, a bounded number at a time.
//!
//! These are log entries up to the checkpoint's LSN, records of other generations, archive blocks wholly below the
//! archive's start, and blocks from its end on, which an unfinished checkpoint left. The sweep runs after each switch
//! and at every open, and can be interrupted and restarted at any point.

use std::ops::Range;

use crate::archive::BlockKey;
use crate::entry::{ChunkKey, LogKey};
use crate::image::{Batch, Image, ImageError, Key, Space};
use crate::limits::DELETE_KEYS_PER_SLICE;
use crate::manifest::Manifest;

#[derive(Debug)]
struct Stale {
    space: Space,
    from: Key,
    /// The first key to keep; `None` deletes the rest of the space.
    to: Option<Key>,
}

/// A sweep under way.
#[derive(Debug)]
pub(crate) struct Sweep {
    stale: Vec<Stale>,
}

/// What one step removed.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Swept {
    /// Keys deleted.
    pub(crate) keys: usize,
    /// Bytes deleted from the log.
    pub(crate) log_bytes: u64,
    /// Whether nothing stale is left.
    pub(crate) ended: bool,
}

impl Sweep {
    /// Finds what `manifest` makes stale. While a backup reads the archive, its expired blocks are left for the next sweep.
    pub(crate) fn new(image: &dyn Image, manifest: &Manifest, backup_runs: bool) -> Result<Self, ImageError> {
        let range = |space, from, to: Option<u64>| Stale {
            space,
            from: Key::number(from),
            to: to.map(Key::number),
        };
        let mut stale = vec![
            range(Space::Log, 0, Some(first_kept_entry(image, manifest.lsn)?)),
            range(Space::Checkpoint, 0, Some(manifest.generation)),
            range(Space::Checkpoint, manifest.generation + 1, None),
        ];
        for (space, items) in manifest.archives() {
            if !backup_runs {
                stale.push(range(space, 0, first_kept_block(image, space, &items)?));
            }
            stale.push(range(space, items.end, None));
        }
        Ok(Self { stale })
    }

    /// Deletes the next keys, at most [`DELETE_KEYS_PER_SLICE`].
    pub(crate) fn step(&mut self, image: &dyn Image) -> Result<Swept, ImageError> {
        let mut swept = Swept::default();
        let mut batch = Batch::new();
        while let Some(stale) = self.stale.last_mut() {
            let mut left = false;
            for item in image.scan(stale.space, &stale.from) {
                let (key, value) = item?;
                if stale.to.is_some_and(|to| key >= to) {
                    break;
                }
                // Resume here next time, to avoid scanning deleted keys.
                stale.from = key;
                if swept.keys == DELETE_KEYS_PER_SLICE {
                    left = true;
                    break;
                }
                batch.delete(stale.space, key);
                swept.keys += 1;
                if stale.space == Space::Log {
                    swept.log_bytes += value.len() as u64;
                }
            }
            if left {
                break;
            }
            self.stale.pop();
        }
        swept.ended = self.stale.is_empty();
        if !batch.is_empty() {
            image.apply_in_order(&batch)?;
        }
        Ok(swept)
    }
}

/// First LSN of the first entry with a record above `lsn`. An entry may span a checkpoint's LSN.
pub(crate) fn first_kept_entry(image: &dyn Image, lsn: u64) -> Result<u64, ImageError> {
    let last_key = LogKey {
        first: lsn,
        count: u16::MAX,
    }
    .key(u16::MAX);
    let last = image.scan_back(Space::Log, &last_key).next().transpose()?;
    Ok(last
        .and_then(|(key, _)| LogKey::parse(&key))
        .filter(|(entry, _)| entry.last() > lsn)
        .map_or(lsn + 1, |(entry, _)| entry.first))
}

/// First item of the block that holds the archive's start; `None` if no block is needed.
pub(crate) fn first_kept_block(
    image: &dyn Image,
    space: Space,
    items: &Range<u64>,
) -> Result<Option<u64>, ImageError> {
    if items.is_empty() {
        return Ok(None);
    }
    let start = BlockKey { first: items.start };
    let block = image.scan_back(space, &start.key(u16::MAX)).next().transpose()?;
    let block = block.and_then(|(key, _)| BlockKey::parse(&key));
    Ok(Some(block.map_or(items.start, |(block, _)| block.first)))
}
