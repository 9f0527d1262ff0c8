//! Writes a backup file of a running journal. The file holds what a start would find after a crash at one position.
//!
//! The checkpoint and the log above it are read into memory, and read again if a new checkpoint replaced them
//! meanwhile. The archives and the chain only grow at their ends, so they are streamed. The committer never waits for a
//! backup; it only postpones deleting expired archive blocks.
//!
//! The file is [`MAGIC`], a line of JSON ([`BackupHeader`]), one frame per stored value (space, key length, value length,
//! key, value), a frame head of zeros, and the SHA-256 of all that.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::committer::Shared;
use crate::error::Error;
use crate::image::{Image, ImageError, Key, Space};
use crate::manifest::Manifest;
use crate::sweep::{first_kept_block, first_kept_entry};

/// The first bytes of every backup file.
pub(crate) const MAGIC: &[u8] = b"covenant backup\n";

/// A piece of the file ends with the first frame that reaches this size.
const PIECE_BYTES: usize = 256 * 1024;

/// Maximum attempts to read the checkpoint and the log. Reading them is much faster than writing the next checkpoint.
const READ_ATTEMPTS: u32 = 20;

/// The header of a backup file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeader {
    /// The format of the data directory.
    pub format: u32,
    /// The role that owns the journal, for example `coordinator`.
    pub role: String,
    /// The LSN of its last record.
    pub position: u64,
    /// When it was taken, in milliseconds since the Unix epoch.
    pub taken_unix_ms: u64,
    /// The source was retired at this position, so no later record exists.
    pub is_final: bool,
}

type Values = Box<dyn Iterator<Item = Result<(Space, Key, Vec<u8>), ImageError>> + Send>;

/// The pieces of a backup file, in order. Reading blocks on the disk. After an error the file is incomplete.
pub struct Backup {
    header: Option<BackupHeader>,
    values: Values,
    /// `None` after the last piece.
    hash: Option<Sha256>,
    _running: Running,
}

/// Marks the journal's one running backup, and keeps its store open.
struct Running {
    shared: Arc<Shared>,
    _image: Arc<dyn Image>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.shared.backup_runs.store(false, Ordering::SeqCst);
    }
}

impl Backup {
    pub(crate) fn begin(shared: &Arc<Shared>, image: &Arc<dyn Image>) -> Result<Self, Error> {
        if shared.backup_runs.swap(true, Ordering::SeqCst) {
            return Err(Error::BackupBusy("another backup is running"));
        }
        let running = Running {
            shared: Arc::clone(shared),
            _image: Arc::clone(image),
        };
        let image = &**image;
        for _ in 0..READ_ATTEMPTS {
            let manifest = Manifest::load(image)?;
            let (position, links) = shared.lock_queue().durable;
            let (generation, first) = (manifest.generation, first_kept_entry(image, manifest.lsn)?);
            let replaceable = values(image, Space::Meta, 0, u64::MAX)
                .chain(values(image, Space::Checkpoint, generation, generation + 1))
                .chain(values(image, Space::Log, first, position + 1))
                .collect::<Result<Vec<_>, _>>()?;
            if Manifest::load(image)? != manifest {
                continue;
            }
            let mut growing = Vec::new();
            for (space, items) in manifest.archives() {
                let first = first_kept_block(image, space, &items)?.unwrap_or(items.end);
                growing.push(values(image, space, first, items.end));
            }
            let growing = growing
                .into_iter()
                .flatten()
                .chain(values(image, Space::Chain, 0, links));
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            return Ok(Self {
                header: Some(BackupHeader {
                    format: image.format(),
                    role: shared.options.role.clone(),
                    position,
                    taken_unix_ms: now.as_millis() as u64,
                    is_final: false,
                }),
                values: Box::new(replaceable.into_iter().map(Ok).chain(growing)),
                hash: Some(Sha256::new()),
                _running: running,
            });
        }
        Err(Error::BackupBusy("checkpoints follow each other too quickly"))
    }

    /// Sets [`BackupHeader::is_final`]. The caller must retire the source before it hands out the file.
    #[must_use]
    pub fn into_final(mut self) -> Self {
        if let Some(header) = &mut self.header {
            header.is_final = true;
        }
        self
    }
}

/// The values of a space whose keys begin with a number in `from..to`.
fn values(image: &dyn Image, space: Space, from: u64, to: u64) -> Values {
    let scan = image.scan(space, &Key::number(from));
    let within = scan.take_while(move |item| !matches!(item, Ok((key, _)) if *key >= Key::number(to)));
    Box::new(within.map(move |item| item.map(|(key, value)| (space, key, value))))
}

impl Iterator for Backup {
    type Item = Result<Vec<u8>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut hash = self.hash.take()?;
        let mut piece = Vec::new();
        if let Some(header) = self.header.take() {
            piece.extend(MAGIC);
            piece.extend(format!("{}\n", serde_json::json!(header)).bytes());
        }
        for value in &mut self.values {
            let (space, key, value) = match value {
                Ok(value) => value,
                Err(error) => return Some(Err(error.into())),
            };
            piece.extend([space as u8, key.as_bytes().len() as u8]);
            piece.extend((value.len() as u16).to_le_bytes());
            piece.extend(key.as_bytes());
            piece.extend(value);
            if piece.len() >= PIECE_BYTES {
                hash.update(&piece);
                self.hash = Some(hash);
                return Some(Ok(piece));
            }
        }
        piece.extend([0; 4]);
        hash.update(&piece);
        piece.extend(hash.finalize());
        Some(Ok(piece))
    }
}
