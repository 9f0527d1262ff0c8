//! The journal's main limits, with their reasons.

/// Maximum bytes of a stored value. sled writes pages above 128 KiB to `blobs/`, which nothing syncs; a page holds at
/// most about 20 values, so this size keeps it well below that. Smaller values would be slower, because sled's cost is
/// per key.
pub const CHUNK_BYTES: usize = 4096;

/// Bytes of the longest key; sled keeps keys of this length inline.
pub const KEY_BYTES_MAX: usize = 20;

/// Bytes of the largest encoded record (see `Records`), 48 KiB.
pub const MAX_RECORD_BYTES: usize = 48 * 1024;

/// Maximum bytes of records in one forced group, and in one slice of a checkpoint. It bounds the time of one force and
/// the memory of one batch.
pub const MAX_ENTRY_BYTES: usize = 60_000;

/// Maximum records in one forced group, and in one slice of a checkpoint.
pub(crate) const MAX_ENTRY_RECORDS: usize = 4096;

/// Bytes of the longest transaction id that an envelope can carry.
pub(crate) const MAX_TRANSACTION_ID_BYTES: usize = 255;

/// Milliseconds within which a lazy record is forced.
pub const LAZY_FORCE_MS: u64 = 5;

/// Bytes of appended but not yet durable records above which `Journal::is_backlogged` asks callers to shed work.
pub const MAX_BACKLOG_BYTES: usize = 16 * 1024 * 1024;

/// Bytes of the largest archive item.
pub const MAX_ITEM_BYTES: usize = 48 * 1024;

/// Bytes of the largest item of the chain.
pub(crate) const MAX_LINK_BYTES: usize = 32 * 1024;

/// Maximum items in one block of the archive.
pub(crate) const MAX_BLOCK_ITEMS: usize = 512;

/// Blocks in one batch that `ArchiveReader::read_all` passes between its threads.
pub(crate) const READ_BATCH_BLOCKS: usize = 32;

/// Maximum batches that `read_all` has read but not yet decoded.
pub(crate) const READ_AHEAD_BATCHES: usize = 8;

/// Maximum decoded batches that wait for the caller of `read_all`. An index takes them in bursts, while reading goes
/// on.
pub(crate) const SEEN_AHEAD_BATCHES: usize = 64;

/// Blocks that an archive reader caches.
pub(crate) const KEPT_BLOCKS: usize = 8;

/// Keys deleted in one slice: large batches collapse sled's throughput and memory.
pub(crate) const DELETE_KEYS_PER_SLICE: usize = 64;

/// Bytes of sled's page cache.
pub(crate) const SLED_CACHE_BYTES: u64 = 8 * 1024 * 1024;

/// Extra lookups of each item in an ascending scan, which make sled's cache evict. A page holds about 17 items.
pub(crate) const SCAN_TOUCHES: u32 = 2;

/// The same for a descending scan, which reads one item of a page.
pub(crate) const LOOKUP_TOUCHES: u32 = 16;

/// Attempts, 10 ms apart, to take sled's own lock while threads of a dropped sled instance still hold it.
pub(crate) const SLED_LOCK_ATTEMPTS: u32 = 500;

/// Forces between two calls of `Image::verify`.
pub(crate) const FORCES_PER_VERIFY: u64 = 1024;

/// Attempts to drop the log file from the page cache.
pub(crate) const DROP_CACHE_ATTEMPTS: u32 = 10;

/// Buffers kept for the next groups of records.
pub(crate) const SPARE_GROUPS_MAX: usize = 4;

const _: () = assert!(MAX_RECORD_BYTES <= MAX_ENTRY_BYTES && MAX_RECORD_BYTES <= u16::MAX as usize);
const _: () = assert!(MAX_ITEM_BYTES <= MAX_ENTRY_BYTES && MAX_ITEM_BYTES <= u16::MAX as usize);
const _: () = assert!(MAX_ENTRY_RECORDS <= u16::MAX as usize);
const _: () = assert!(MAX_BLOCK_ITEMS <= u16::MAX as usize);
