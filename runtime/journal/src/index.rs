//! A compact in-memory index from an id to the archive items that may hold it. It saves disk reads for absent ids.
//!
//! An entry is 8 bytes: a 32-bit hash and a 32-bit index relative to a base. With the hash table's control byte and its
//! load of 7/16 to 7/8, that is about 10 to 21 bytes an entry: 19 MB for 1,000,000 entries, 75 MB for 5,000,000.
//!
//! An id without candidates is certainly absent. With 5,000,000 entries about one absent id in 900 has a false
//! candidate, so the caller must compare the whole id. Each index has its own random hash key, because clients choose
//! the ids and the index is never stored.

use std::hash::{BuildHasher, RandomState};

use hashbrown::HashTable;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Slot {
    tag: Tag,
    index: u32,
}

/// The keyed hash that an index stores in place of an id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tag(u32);

/// Makes the tags of one index, on any thread.
#[derive(Debug, Clone, Default)]
pub struct Tags(RandomState);

impl Tags {
    /// The tag of an id.
    pub fn of(&self, id: &[u8]) -> Tag {
        Tag((self.0.hash_one(id) >> 32) as u32)
    }
}

/// A multi-map from the hash of an id to archive indices; see the module's documentation.
#[derive(Debug, Default)]
pub struct IdIndex {
    table: HashTable<Slot>,
    tags: Tags,
    base: u64,
}

impl IdIndex {
    /// An empty index; `base` is the lowest archive index it will hold.
    pub fn new(base: u64) -> Self {
        Self {
            base,
            ..Self::default()
        }
    }

    // The table needs 64 well-mixed bits, but only the 32-bit tag is stored.
    fn spread(tag: Tag) -> u64 {
        (u64::from(tag.0) | 1 << 32)
            .wrapping_mul(0x9E37_79B9_7F4A_7C15)
            .rotate_left(32)
    }

    fn absolute(&self, index: u32) -> u64 {
        self.base + u64::from(index.wrapping_sub(self.base as u32))
    }

    /// Starts a bulk load of a new index, with room for `entries` entries.
    pub fn filling(base: u64, entries: usize) -> Filling {
        let mut index = Self::new(base);
        index.table.reserve(entries, |slot| Self::spread(slot.tag));
        Filling {
            index,
            waiting: Vec::with_capacity(entries.min(FILLING_SLOTS)),
        }
    }

    /// Records that the item at `index` holds `id`. One id may have several items.
    ///
    /// # Panics
    /// If `index` is below the base, or 2^32 or more above it. The archive's size limit prevents the latter.
    pub fn insert(&mut self, id: &[u8], index: u64) {
        self.put(self.slot(self.tags.of(id), index));
    }

    fn put(&mut self, slot: Slot) {
        self.table
            .insert_unique(Self::spread(slot.tag), slot, |slot| Self::spread(slot.tag));
    }

    fn slot(&self, tag: Tag, index: u64) -> Slot {
        assert!(
            index
                .checked_sub(self.base)
                .is_some_and(|above| above <= u64::from(u32::MAX)),
            "index {index} is not within 2^32 of the base {}",
            self.base
        );
        Slot {
            tag,
            index: index as u32,
        }
    }

    /// The indices of the items that may hold `id`, in no order. If there are none, no item holds it.
    pub fn candidates(&self, id: &[u8]) -> impl Iterator<Item = u64> {
        let tag = self.tags.of(id);
        self.table
            .iter_hash(Self::spread(tag))
            .filter(move |slot| slot.tag == tag)
            .map(|slot| self.absolute(slot.index))
    }

    /// Removes the entry for `id` at `index`, and returns whether it existed.
    pub fn remove(&mut self, id: &[u8], index: u64) -> bool {
        let slot = Slot {
            tag: self.tags.of(id),
            index: index as u32,
        };
        match self
            .table
            .find_entry(Self::spread(slot.tag), |found| *found == slot)
        {
            Ok(entry) => {
                entry.remove();
                true
            }
            Err(_) => false,
        }
    }

    /// Raises the base, after the entries below it were removed.
    ///
    /// # Panics
    /// If `base` is below the present one.
    pub fn raise_base(&mut self, base: u64) {
        assert!(
            base >= self.base,
            "the base {base} would fall below {}",
            self.base
        );
        self.base = base;
    }

    /// How many entries there are.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Bytes of memory that the table holds.
    pub fn memory_bytes(&self) -> usize {
        self.table.allocation_size()
    }
}

/// Entries that a bulk load buffers and sorts at a time: 512 KiB.
const FILLING_SLOTS: usize = 64 * 1024;

/// A bulk load of an [`IdIndex`]. It inserts entries in bucket order, because in random order most of the time goes to
/// CPU cache misses.
pub struct Filling {
    index: IdIndex,
    waiting: Vec<Slot>,
}

impl Filling {
    /// The hasher that makes the tags for this index.
    #[must_use]
    pub fn tags(&self) -> Tags {
        self.index.tags.clone()
    }

    /// Records that the item at `index` holds the id with this tag.
    ///
    /// # Panics
    /// As [`IdIndex::insert`].
    pub fn insert(&mut self, tag: Tag, index: u64) {
        self.waiting.push(self.index.slot(tag, index));
        if self.waiting.len() == FILLING_SLOTS {
            self.put_waiting();
        }
    }

    fn put_waiting(&mut self) {
        // The number of buckets is a power of two, and the hash's lowest bits select the first bucket to probe.
        let buckets = self.index.table.num_buckets() as u64;
        self.waiting
            .sort_unstable_by_key(|slot| IdIndex::spread(slot.tag) & (buckets.max(1) - 1));
        for slot in self.waiting.drain(..) {
            self.index.put(slot);
        }
    }

    /// The index with all that was inserted.
    #[must_use]
    pub fn finish(mut self) -> IdIndex {
        self.put_waiting();
        self.index
    }
}
