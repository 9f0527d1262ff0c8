//! Stores the chain: items kept for ever beside the log, each with a hash over itself and all earlier items.
//!
//! An item is written in the same batch as its record, so both are durable or both are lost. Nothing moves or removes
//! it. A link's hash, kept elsewhere, later proves that no item up to that link was changed, removed or moved. Without
//! such a hash, a truncated or consistently rewritten chain goes unnoticed. Items are opaque.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use sha2::{Digest, Sha256};

use crate::archive::BlockKey;
use crate::entry::{Assembler, ChunkKey};
use crate::error::Error;
use crate::image::{Image, ImageError, Key, Space};

/// The hash of a link. The hash before the first link is all zeros.
pub type ChainHash = [u8; 32];

/// One item of the chain, with its number and hash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    /// Its number, from 0 without gaps.
    pub number: u64,
    /// SHA-256 over the hash of the link before it and the item.
    pub hash: ChainHash,
    /// The item, at most `MAX_LINK_BYTES`.
    pub item: Vec<u8>,
}

/// The hash of the link for `item` that follows the link with the hash `previous`.
#[must_use]
pub fn chain_hash(previous: &ChainHash, item: &[u8]) -> ChainHash {
    let mut hash = Sha256::new();
    hash.update(previous);
    hash.update(item);
    hash.finalize().into()
}

/// The next link's number and the last link's hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ChainEnd {
    pub(crate) next: u64,
    pub(crate) hash: ChainHash,
}

impl ChainEnd {
    pub(crate) fn of(image: &dyn Image) -> Result<Self, Error> {
        let Some((last, _)) = image
            .scan_back(Space::Chain, &Key::from_parts(&[&[u8::MAX; 10]]))
            .next()
            .transpose()?
        else {
            return Ok(Self::default());
        };
        let last = BlockKey::parse(&last).map_or(0, |(key, _)| key.first);
        // The first chunk holds the hash. If it is missing, hashing restarts from zeros, which a verification reports.
        let first = image.get(Space::Chain, &BlockKey { first: last }.key(0))?;
        let hash = first.as_deref().and_then(<[u8]>::first_chunk).copied();
        Ok(Self {
            next: last + 1,
            hash: hash.unwrap_or_default(),
        })
    }

    /// Appends an item, and returns the key and value to store.
    pub(crate) fn link(&mut self, item: &[u8]) -> (BlockKey, Vec<u8>) {
        self.hash = chain_hash(&self.hash, item);
        let key = BlockKey { first: self.next };
        self.next += 1;
        (key, [&self.hash[..], item].concat())
    }
}

/// Reads the chain; clones are cheap.
#[derive(Clone)]
pub struct ChainReader {
    image: Arc<dyn Image>,
    /// How many links are durable.
    len: Arc<AtomicU64>,
}

impl fmt::Debug for ChainReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChainReader")
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}

impl ChainReader {
    pub(crate) fn new(image: Arc<dyn Image>, len: Arc<AtomicU64>) -> Self {
        Self { image, len }
    }

    /// How many links are durable.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.len.load(Ordering::Acquire)
    }

    /// Whether no link is durable.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Reads at most `limit` links, starting at number `from`. It does not verify their hashes.
    ///
    /// # Errors
    /// [`Error::Image`] if the store cannot be read.
    pub fn read(&self, from: u64, limit: usize) -> Result<Vec<Link>, Error> {
        let len = self.len();
        let blocks =
            Assembler::<BlockKey>::new(self.image.scan(Space::Chain, &BlockKey { first: from }.key(0)));
        let blocks = blocks.take_while(|block| block.as_ref().map_or(true, |block| block.key.first < len));
        let link = |block: Result<crate::entry::Assembled<BlockKey>, ImageError>| {
            let block = block?;
            let (hash, item) = block
                .bytes
                .split_at(block.bytes.len().min(size_of::<ChainHash>()));
            Ok(Link {
                number: block.key.first,
                // A truncated link gets zeros, which fail verification.
                hash: hash.try_into().unwrap_or_default(),
                item: item.to_vec(),
            })
        };
        blocks.take(limit).map(link).collect()
    }
}
