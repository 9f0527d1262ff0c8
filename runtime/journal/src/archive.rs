//! Stores and reads the archive: numbered items that checkpoints append and later drop.
//!
//! Items are numbered from 0. Consecutive items share a block of bounded size (see `packing`), keyed by the number of
//! its first item; a larger item gets its own block. Blocks are stored in chunks of `CHUNK_BYTES`. Readers see an
//! addition or a drop once its checkpoint is durable. Items are opaque; to find one by id, the caller uses `IdIndex`.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::{iter, thread};

use crate::entry::{Assembled, Assembler, ChunkKey};
use crate::envelope::read_u32;
use crate::error::Error;
use crate::image::{Image, Key, Space};
use crate::limits::{
    CHUNK_BYTES, KEPT_BLOCKS, MAX_BLOCK_ITEMS, MAX_ITEM_BYTES, READ_AHEAD_BATCHES, READ_BATCH_BLOCKS,
    SEEN_AHEAD_BATCHES,
};
use crate::manifest::Manifest;
use crate::packing::{block_bytes, unpack};

const CRC_BYTES: usize = 4;
/// Checksum and count.
const FIXED_BYTES: usize = CRC_BYTES + 2;
const LEN_BYTES: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlockKey {
    /// Number of its first item.
    pub(crate) first: u64,
}

impl BlockKey {
    pub(crate) fn key(self, part: u16) -> Key {
        Key::from_parts(&[&self.first.to_be_bytes(), &part.to_be_bytes()])
    }
}

impl ChunkKey for BlockKey {
    fn parse(key: &Key) -> Option<(Self, u16)> {
        let (first, rest) = key.as_bytes().split_first_chunk::<8>()?;
        let part: [u8; 2] = rest.try_into().ok()?;
        let key = Self {
            first: u64::from_be_bytes(*first),
        };
        Some((key, u16::from_be_bytes(part)))
    }
}

/// Encodes as many of the first `items` as fit one block into `buffer`, replacing its content. Returns their count.
///
/// # Panics
/// If an item exceeds [`MAX_ITEM_BYTES`], or there is none.
pub(crate) fn encode_block(buffer: &mut Vec<u8>, space: Space, items: &[impl AsRef<[u8]>]) -> usize {
    let first = |count| items.iter().take(count).map(AsRef::as_ref);
    let mut total = FIXED_BYTES;
    let mut count = 0;
    for item in first(MAX_BLOCK_ITEMS) {
        assert!(
            item.len() <= MAX_ITEM_BYTES,
            "an item of {} bytes exceeds {MAX_ITEM_BYTES}",
            item.len()
        );
        total += LEN_BYTES + item.len();
        if count > 0 && total > block_bytes(space) {
            break;
        }
        count += 1;
    }
    assert!(count > 0, "a block holds at least one item");
    buffer.clear();
    buffer.reserve(total);
    buffer.extend_from_slice(&[0; CRC_BYTES]);
    buffer.extend_from_slice(&(count as u16).to_le_bytes());
    for item in first(count) {
        buffer.extend_from_slice(&(item.len() as u16).to_le_bytes());
    }
    for item in first(count) {
        buffer.extend_from_slice(item);
    }
    let crc = crc32c::crc32c(&buffer[CRC_BYTES..]);
    buffer[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
    count
}

/// Verifies a block and returns the byte range of each item.
fn decode_block(bytes: &[u8]) -> Result<impl Iterator<Item = Range<usize>>, &'static str> {
    let fixed = bytes
        .first_chunk::<FIXED_BYTES>()
        .ok_or("the block is shorter than its header")?;
    if crc32c::crc32c(&bytes[CRC_BYTES..]) != read_u32(fixed) {
        return Err("the block's checksum does not match");
    }
    let count = usize::from(u16::from_le_bytes([fixed[4], fixed[5]]));
    let lens_end = FIXED_BYTES + LEN_BYTES * count;
    let lens = bytes
        .get(FIXED_BYTES..lens_end)
        .ok_or("the block is shorter than its lengths")?;
    let sum: usize = block_lens(lens).sum();
    if lens_end + sum != bytes.len() {
        return Err("the block's length does not match its items");
    }
    let mut end = lens_end;
    Ok(block_lens(lens).map(move |len| {
        let start = end;
        end += len;
        start..end
    }))
}

/// If `bytes` begins with a valid one-chunk block, passes its items to `take` and returns its length.
pub(crate) fn find_block(bytes: &[u8], mut take: impl FnMut(&[u8])) -> Option<usize> {
    let count = block_lens(bytes.get(CRC_BYTES..FIXED_BYTES)?).next()?;
    let lens_end = FIXED_BYTES + LEN_BYTES * count;
    let lens = bytes
        .get(FIXED_BYTES..lens_end)
        .filter(|_| (1..=MAX_BLOCK_ITEMS).contains(&count))?;
    let fits = |sum, len| (len > 0 && sum + len <= CHUNK_BYTES).then_some(sum + len);
    let block = bytes.get(..block_lens(lens).try_fold(lens_end, fits)?)?;
    decode_block(block).ok()?.for_each(|place| take(&block[place]));
    Some(block.len())
}

fn block_lens(lens: &[u8]) -> impl Iterator<Item = usize> {
    let (pairs, _) = lens.as_chunks::<LEN_BYTES>();
    pairs.iter().map(|pair| usize::from(u16::from_le_bytes(*pair)))
}

/// The range of item numbers that exist. Only the committer writes it.
#[derive(Debug, Default)]
pub(crate) struct Bounds {
    start: AtomicU64,
    end: AtomicU64,
}

impl Bounds {
    pub(crate) fn publish(&self, start: u64, end: u64) {
        // A reader between the two stores may still see dropped items, but never an unfinished one.
        self.end.store(end, Ordering::Release);
        self.start.store(start, Ordering::Release);
    }
}

/// A block cached by [`ArchiveReader::get`]. Blocks never change.
struct CachedBlock {
    first: u64,
    bytes: Vec<u8>,
    items: Vec<Range<usize>>,
}

impl CachedBlock {
    fn item(&self, index: u64) -> Option<&[u8]> {
        let at = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.items.get(at).map(|place| &self.bytes[place.clone()])
    }
}

/// Reads the archive; clones are cheap and independent of the journal's handle.
#[derive(Clone)]
pub struct ArchiveReader {
    space: Space,
    image: Arc<dyn Image>,
    bounds: Arc<Bounds>,
    /// Recently read blocks, newest first. Successive lookups usually want neighbouring items, and each block costs a
    /// disk search.
    kept: Arc<Mutex<VecDeque<CachedBlock>>>,
}

impl ArchiveReader {
    pub(crate) fn new(image: Arc<dyn Image>, space: Space, bounds: Arc<Bounds>) -> Self {
        Self {
            space,
            image,
            bounds,
            kept: Arc::default(),
        }
    }

    /// Creates a reader for one archive of an image that has no open journal, as of the current checkpoint.
    ///
    /// # Errors
    /// If the checkpoint's switch cannot be read.
    pub fn of_image(image: &Arc<dyn Image>, space: Space) -> Result<Self, Error> {
        let (archives, bounds) = (Manifest::load(&**image)?.archives(), Bounds::default());
        if let Some((_, items)) = archives.iter().find(|(of, _)| *of == space) {
            bounds.publish(items.start, items.end);
        }
        Ok(Self::new(Arc::clone(image), space, Arc::new(bounds)))
    }

    /// Number of the first item that is kept.
    pub fn start(&self) -> u64 {
        self.bounds.start.load(Ordering::Acquire)
    }

    /// Number of the next item that will be added: one above the last.
    pub fn end(&self) -> u64 {
        self.bounds.end.load(Ordering::Acquire)
    }

    /// The item with this number; `None` below `start` and from `end` on.
    ///
    /// # Errors
    /// [`Error::ArchiveDamaged`] for an item that is missing or does not decode, [`Error::Image`].
    pub fn get(&self, index: u64) -> Result<Option<Vec<u8>>, Error> {
        if index < self.start() || index >= self.end() {
            return Ok(None);
        }
        let copied = |block: &CachedBlock| block.item(index).map(<[u8]>::to_vec);
        if let Some(item) = self.kept().iter().find_map(copied) {
            return Ok(Some(item));
        }
        let found = self.block_with(index);
        // A checkpoint may have dropped the block while it was read.
        if index < self.start() {
            return Ok(None);
        }
        let block = found?;
        let item = copied(&block);
        let mut kept = self.kept();
        kept.truncate(KEPT_BLOCKS - 1);
        kept.push_front(block);
        Ok(item)
    }

    fn kept(&self) -> MutexGuard<'_, VecDeque<CachedBlock>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn block_with(&self, index: u64) -> Result<CachedBlock, Error> {
        let corrupt = |why| Error::ArchiveDamaged {
            first: index,
            last: index,
            why,
        };
        let mut back = self
            .image
            .scan_back(self.space, &BlockKey { first: index }.key(u16::MAX));
        let (key, value) = back
            .next()
            .transpose()?
            .ok_or_else(|| corrupt("its block is missing"))?;
        let (block, part) = BlockKey::parse(&key).ok_or_else(|| corrupt("its block has a foreign key"))?;
        let bytes = if part == 0 {
            value
        } else {
            let mut parts = Assembler::<BlockKey>::new(self.image.scan(self.space, &block.key(0)));
            match parts.next().transpose()? {
                Some(found) if found.key == block && found.whole => found.bytes,
                _ => return Err(corrupt("a part of its block is missing")),
            }
        };
        let bytes = unpack(self.space, bytes);
        let items = decode_block(&bytes).map_err(corrupt)?.collect();
        let found = CachedBlock {
            first: block.first,
            bytes,
            items,
        };
        if found.item(index).is_none() {
            return Err(corrupt("its block is missing"));
        }
        Ok(found)
    }

    /// Reads every item in ascending order. `see` converts each item on a worker thread, and `take` receives the
    /// results on the calling thread.
    ///
    /// At startup, reading, decoding and indexing a million items each cost about the same, so they run in parallel.
    /// Corruption is reported as by [`ArchiveReader::scan`].
    ///
    /// # Errors
    /// The first error that `take` returns, which ends the reading.
    pub fn read_all<T: Send, E>(
        &self,
        see: impl Fn(&[u8]) -> T + Send,
        take: impl FnMut(Result<(u64, T), Error>) -> Result<(), E>,
    ) -> Result<(), E> {
        thread::scope(|scope| {
            let (blocks, read) = mpsc::sync_channel(READ_AHEAD_BATCHES);
            let (items, seen) = mpsc::sync_channel(SEEN_AHEAD_BATCHES);
            scope.spawn(move || {
                let mut scan = self.scan(self.start());
                loop {
                    let next = iter::from_fn(|| scan.next_block());
                    let batch: Vec<_> = next.take(READ_BATCH_BLOCKS).collect();
                    if batch.is_empty() || blocks.send(batch).is_err() {
                        return;
                    }
                }
            });
            scope.spawn(move || {
                let mut batches = read.into_iter().map(|batch| see_all(batch, &see));
                batches.try_for_each(|batch| items.send(batch))
            });
            seen.into_iter().flatten().try_for_each(take)
        })
    }

    /// Iterates over the items from number `from` on, ascending. Items that are dropped meanwhile may be skipped.
    ///
    /// A run of corrupt items yields one [`Error::ArchiveDamaged`] and the scan continues after it. [`Error::Image`]
    /// ends the scan.
    pub fn scan(&self, from: u64) -> ArchiveScan {
        let next = from.max(self.start());
        let mut back = self
            .image
            .scan_back(self.space, &BlockKey { first: next }.key(u16::MAX));
        // The block that holds `next` may start before it.
        let first = match back.next() {
            Some(Ok((key, _))) => BlockKey::parse(&key).map_or(next, |(block, _)| block.first),
            Some(Err(_)) | None => next,
        };
        ArchiveScan {
            space: self.space,
            blocks: Assembler::new(self.image.scan(self.space, &BlockKey { first }.key(0))),
            bounds: Arc::clone(&self.bounds),
            end: self.end(),
            next,
            block: Block::default(),
            pending: None,
            ended: false,
            _image: Arc::clone(&self.image),
        }
    }
}

/// The items of one block that have not been returned yet.
#[derive(Default)]
struct Block {
    /// Number of the next item.
    next: u64,
    bytes: Vec<u8>,
    /// Their ranges in `bytes`.
    items: VecDeque<Range<usize>>,
}

impl Block {
    fn give(&mut self) -> Option<(u64, &[u8])> {
        let place = self.items.pop_front()?;
        self.next += 1;
        Some((self.next - 1, &self.bytes[place]))
    }
}

/// Applies `see` to each item of these blocks. Errors keep their place in the order.
fn see_all<T>(blocks: Vec<Result<Block, Error>>, see: impl Fn(&[u8]) -> T) -> Vec<Result<(u64, T), Error>> {
    let mut seen = Vec::new();
    for block in blocks {
        match block {
            Ok(mut block) => {
                while let Some((index, item)) = block.give() {
                    seen.push(Ok((index, see(item))));
                }
            }
            Err(corrupt) => seen.push(Err(corrupt)),
        }
    }
    seen
}

/// Iterates over archive items; see [`ArchiveReader::scan`].
pub struct ArchiveScan {
    // Keeps the store open and its directory locked while the scan lives.
    _image: Arc<dyn Image>,
    space: Space,
    blocks: Assembler<BlockKey>,
    bounds: Arc<Bounds>,
    end: u64,
    /// Number of the first item after `block`.
    next: u64,
    block: Block,
    /// A block that was read after a gap, held back until the gap is reported.
    pending: Option<Assembled<BlockKey>>,
    ended: bool,
}

impl ArchiveScan {
    fn corrupt_up_to(&mut self, next: u64, why: &'static str) -> Error {
        let first = std::mem::replace(&mut self.next, next);
        Error::ArchiveDamaged {
            first,
            last: next - 1,
            why,
        }
    }

    /// The next block with items to return, or the error for a gap before it.
    fn next_block(&mut self) -> Option<Result<Block, Error>> {
        while self.next < self.end && !self.ended {
            match self.advance() {
                // A block that does not decode has no items; its gap is reported at the next block or at the end.
                Ok(Some(block)) if block.items.is_empty() => {}
                Ok(block) => return block.map(Ok),
                Err(error) => {
                    self.ended |= matches!(error, Error::Image(_));
                    return Some(Err(error));
                }
            }
        }
        None
    }

    fn advance(&mut self) -> Result<Option<Block>, Error> {
        let found = match self.pending.take() {
            Some(block) => block,
            None => match self.blocks.next().transpose()? {
                Some(block) if block.key.first < self.end => block,
                Some(_) | None => return self.finish(),
            },
        };
        let first = found.key.first;
        // A checkpoint may drop blocks while the scan runs.
        self.next = self
            .next
            .max(self.bounds.start.load(Ordering::Acquire).min(first));
        if first > self.next {
            self.pending = Some(found);
            return Err(self.corrupt_up_to(first, "their block is missing or does not decode"));
        }
        let skipped = usize::try_from(self.next - first).unwrap_or(usize::MAX);
        let wanted = usize::try_from(self.end - self.next).unwrap_or(usize::MAX);
        let bytes = unpack(self.space, found.bytes);
        let items = match decode_block(&bytes) {
            Ok(items) if found.whole => items.skip(skipped).take(wanted).collect(),
            Ok(_) | Err(_) => VecDeque::new(),
        };
        let next = self.next;
        self.next += items.len() as u64;
        Ok(Some(Block { next, bytes, items }))
    }

    fn finish(&mut self) -> Result<Option<Block>, Error> {
        self.ended = true;
        self.next = self.next.max(self.bounds.start.load(Ordering::Acquire));
        if self.next < self.end {
            return Err(self.corrupt_up_to(self.end, "their block is missing or does not decode"));
        }
        Ok(None)
    }
}

impl Iterator for ArchiveScan {
    type Item = Result<(u64, Vec<u8>), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((index, item)) = self.block.give() {
                return Some(Ok((index, item.to_vec())));
            }
            match self.next_block()? {
                Ok(block) => self.block = block,
                Err(error) => return Some(Err(error)),
            }
        }
    }
}
