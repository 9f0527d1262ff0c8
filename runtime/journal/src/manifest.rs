//! Encodes and loads the manifest: the one stored value that names the current checkpoint and the archives' bounds.

use std::ops::Range;

use crate::envelope::read_u32;
use crate::error::Error;
use crate::image::{Image, Key, Space};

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

/// Each version with its number of fields. The last one is written.
const MANIFEST_VERSIONS: [(u8, usize); 3] = [(1, 5), (2, 7), (3, 9)];

impl Manifest {
    pub(crate) fn key() -> Key {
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

    pub(crate) fn encode(&self) -> Vec<u8> {
        let (version, _) = MANIFEST_VERSIONS[2];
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
        bytes.extend(fields.iter().flat_map(|field| field.to_le_bytes()));
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        let Some((body @ [version, ..], crc)) = bytes.split_last_chunk::<4>() else {
            return Err("it has the wrong length");
        };
        if crc32c::crc32c(body) != read_u32(crc) {
            return Err("its checksum does not match");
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
                what: "the checkpoint's manifest".to_owned(),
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
