//! Compresses the blocks of events and sagas. They repeat their names and keys, and sled writes each byte several times.

use crate::image::Space;
use crate::limits::{CHUNK_BYTES, MAX_ENTRY_BYTES};

/// The size up to which a block takes more items, before it is compressed.
pub(crate) fn block_bytes(space: Space) -> usize {
    if space != Space::Archive {
        8 * CHUNK_BYTES
    } else {
        CHUNK_BYTES
    }
}

pub(crate) fn pack(space: Space, block: Vec<u8>) -> Vec<u8> {
    if space != Space::Archive {
        lz4_flex::block::compress(&block)
    } else {
        block
    }
}

/// Corrupt bytes give a block that does not decode, because its checksum is inside the compressed data.
pub(crate) fn unpack(space: Space, stored: Vec<u8>) -> Vec<u8> {
    if space == Space::Archive {
        return stored;
    }
    lz4_flex::block::decompress(&stored, MAX_ENTRY_BYTES).unwrap_or_default()
}
