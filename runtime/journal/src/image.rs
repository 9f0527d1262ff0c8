//! Defines the *image*, the journal's storage: a small ordered key-value store with a live and a durable state.
//!
//! An image guarantees:
//! * A [`Batch`] is applied completely or not at all.
//! * The durable state is a prefix of the batches, in the order they were applied.
//! * After `flush` and then `sync` succeed, every batch applied before them is durable.
//!
//! Entries, checkpoints and archives use only this trait, so disk, memory and etcd run the same code. An image has no
//! read transactions and no merging, and does not interpret what it stores.

use std::fmt;

use crate::format::FORMAT;
use crate::limits::{CHUNK_BYTES, KEY_BYTES_MAX};

/// A separate key space inside an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Space {
    /// The log: entries above the checkpoint.
    Log = 1,
    /// The records of checkpoints, by generation.
    Checkpoint = 2,
    /// The archive's blocks.
    Archive = 3,
    /// The switch that names the current checkpoint.
    Meta = 4,
    /// The links of the chain.
    Chain = 5,
    /// The feed's blocks.
    Feed = 6,
    /// The blocks of ended sagas.
    Sagas = 7,
}

impl Space {
    /// Every space.
    pub const ALL: [Self; 7] = [
        Self::Log,
        Self::Checkpoint,
        Self::Archive,
        Self::Meta,
        Self::Chain,
        Self::Feed,
        Self::Sagas,
    ];
}

/// A short key, stored inline; at most [`KEY_BYTES_MAX`] bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    // `bytes` is zero after `len`, so the derived order equals that of the byte strings: keys that differ only in
    // trailing zeros are ordered by `len`.
    bytes: [u8; KEY_BYTES_MAX],
    len: u8,
}

impl Key {
    /// The key with these bytes; `None` above [`KEY_BYTES_MAX`].
    pub fn new(bytes: &[u8]) -> Option<Self> {
        let mut key = Self {
            bytes: [0; KEY_BYTES_MAX],
            len: u8::try_from(bytes.len()).ok()?,
        };
        key.bytes.get_mut(..bytes.len())?.copy_from_slice(bytes);
        Some(key)
    }

    /// A key from parts that are known to fit.
    ///
    /// # Panics
    /// If the parts together exceed [`KEY_BYTES_MAX`].
    pub(crate) fn from_parts(parts: &[&[u8]]) -> Self {
        let mut key = Self {
            bytes: [0; KEY_BYTES_MAX],
            len: 0,
        };
        for part in parts {
            let start = usize::from(key.len);
            let end = start + part.len();
            assert!(
                end <= KEY_BYTES_MAX,
                "a key of {end} bytes exceeds {KEY_BYTES_MAX}"
            );
            key.bytes[start..end].copy_from_slice(part);
            key.len = end as u8;
        }
        key
    }

    /// The lowest key that begins with this number.
    pub(crate) fn number(number: u64) -> Self {
        Self::from_parts(&[&number.to_be_bytes()])
    }

    /// The key's bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key(")?;
        self.as_bytes()
            .iter()
            .try_for_each(|byte| write!(f, "{byte:02x}"))?;
        write!(f, ")")
    }
}

/// One change of a batch: a value to put, or `None` to delete.
#[derive(Debug, Clone, Copy)]
pub struct Change<'a> {
    /// The space of the key.
    pub space: Space,
    /// The key.
    pub key: Key,
    /// The new value, or `None` to delete the key.
    pub value: Option<&'a [u8]>,
}

/// Puts and deletes, in any spaces, that are applied atomically.
#[derive(Debug, Default)]
pub struct Batch<'a> {
    changes: Vec<Change<'a>>,
}

impl<'a> Batch<'a> {
    /// An empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a put.
    ///
    /// # Panics
    /// If the value exceeds [`CHUNK_BYTES`]: sled might store a larger one outside the log file (see `limits`).
    pub fn put(&mut self, space: Space, key: Key, value: &'a [u8]) {
        assert!(
            value.len() <= CHUNK_BYTES,
            "a value of {} bytes exceeds {CHUNK_BYTES}",
            value.len()
        );
        self.changes.push(Change {
            space,
            key,
            value: Some(value),
        });
    }

    /// Adds a delete; deleting what is not there is no error.
    pub fn delete(&mut self, space: Space, key: Key) {
        self.changes.push(Change {
            space,
            key,
            value: None,
        });
    }

    /// The changes in the order they were added. Of two changes to one key, the later wins.
    pub fn changes(&self) -> &[Change<'a>] {
        &self.changes
    }

    /// Whether the batch changes nothing.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }
}

impl<'a> From<Change<'a>> for Batch<'a> {
    fn from(change: Change<'a>) -> Self {
        Self {
            changes: vec![change],
        }
    }
}

/// A failure of an image. After a failed `apply`, `flush` or `sync` the durable state is unknown.
#[derive(Debug, thiserror::Error)]
#[error("{action} failed: {why}")]
pub struct ImageError {
    /// What was tried.
    pub action: &'static str,
    /// The cause, in words.
    pub why: String,
    /// The cause, where there is one.
    #[source]
    pub source: Option<Box<dyn std::error::Error + Send + Sync>>,
}

impl ImageError {
    /// An error without a source.
    pub fn new(action: &'static str, why: impl Into<String>) -> Self {
        Self {
            action,
            why: why.into(),
            source: None,
        }
    }

    /// An error with its cause.
    pub fn caused(action: &'static str, source: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self {
            action,
            why: source.to_string(),
            source: Some(Box::new(source)),
        }
    }
}

/// A key and its value, or why it could not be read.
pub type Item = Result<(Key, Vec<u8>), ImageError>;

/// An iterator over keys of one space; it does not borrow the image.
pub type Scan = Box<dyn Iterator<Item = Item> + Send>;

/// A tiny ordered key-value store with a live and a durable state; see the module's documentation.
pub trait Image: Send + Sync + 'static {
    /// Applies the batch atomically to the live state. Reads see it after the next `sync` at the latest.
    fn apply(&self, batch: &Batch<'_>) -> Result<(), ImageError>;

    /// Applies the changes one by one, so a crash keeps a prefix of them. On disk this is cheaper than an atomic batch,
    /// whose end must be marked in the file.
    fn apply_in_order(&self, batch: &Batch<'_>) -> Result<(), ImageError> {
        let mut changes = batch.changes().iter();
        changes.try_for_each(|change| self.apply(&Batch::from(*change)))
    }

    /// Writes every applied batch to the file, without making it durable.
    fn flush(&self) -> Result<(), ImageError> {
        Ok(())
    }

    /// Makes what was flushed durable.
    fn sync(&self) -> Result<(), ImageError>;

    /// Sets the end mark, a note outside the store that record `lsn` is durable. The mark survives a process crash;
    /// after a power cut it may have an earlier value.
    fn note_end(&self, _lsn: u64) -> Result<(), ImageError> {
        Ok(())
    }

    /// Makes the end mark durable.
    fn force_end(&self) -> Result<(), ImageError> {
        Ok(())
    }

    /// The end mark that `note_end` last set, possibly before a crash; `None` if it is unknown.
    fn noted_end(&self) -> Option<u64> {
        None
    }

    /// The live value of a key.
    fn get(&self, space: Space, key: &Key) -> Result<Option<Vec<u8>>, ImageError>;

    /// The live keys of a space from `from` on, ascending.
    fn scan(&self, space: Space, from: &Key) -> Scan;

    /// The live keys of a space up to and including `to`, descending.
    fn scan_back(&self, space: Space, to: &Key) -> Scan;

    /// The store's format.
    fn format(&self) -> u32 {
        FORMAT
    }

    /// Durably raises the format, to keep out versions that would drop the newer data. Cheap if it is already that
    /// high.
    fn raise_format(&self, _format: u32) -> Result<(), ImageError> {
        Ok(())
    }

    /// Whether its directory was removed or replaced, so that the next start would not find what is written now.
    fn is_gone(&self) -> bool {
        false
    }

    /// Checks the image's invariants: on disk, that `blobs/` is empty.
    fn verify(&self) -> Result<(), ImageError> {
        Ok(())
    }
}
