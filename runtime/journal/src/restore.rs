//! Checks a backup file, and turns it into a data directory.
//!
//! Until [`Restore::finish`] the directory has the role [`RESTORING`], which every server refuses. So a restore that was cut
//! short is never taken for a whole log or for a new one, and running it again starts it over.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sha2::{Digest, Sha256};

use crate::backup::{BackupHeader, MAGIC};
use crate::chain::ChainEnd;
use crate::directory::{self, RESTORING};
use crate::entry::put_chunks;
use crate::error::Error;
use crate::format::NEWEST_FORMAT;
use crate::image::{Batch, Change, Image, Key, Space};
use crate::journal::Journal;
use crate::limits::CHUNK_BYTES;
use crate::open::Opened;
use crate::options::Options;
use crate::sled_image::SledImage;

/// The longest header line.
const MAX_HEADER_BYTES: u64 = 1024;

/// A backup file whose checksum was verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupFile {
    path: PathBuf,
    /// The file's header.
    pub header: BackupHeader,
    /// The SHA-256 of the whole file in hexadecimal, as `sha256sum` prints it.
    pub sha256: String,
    /// The file's size.
    pub bytes: u64,
}

impl BackupFile {
    /// Reads the whole file; `progress` gets the bytes read so far.
    ///
    /// # Errors
    /// [`Error::BadBackup`], [`Error::Io`].
    pub fn check(path: &Path, mut progress: impl FnMut(u64)) -> Result<Self, Error> {
        Self::read(path, |_, bytes| {
            progress(bytes);
            Ok(())
        })
    }

    /// Writes its journal to a directory that is missing, empty, or left by an unfinished restore.
    ///
    /// # Errors
    /// [`Error::NotEmpty`], and those of [`BackupFile::check`] and `Journal::open`.
    pub fn restore(&self, into: &Path, mut progress: impl FnMut(u64)) -> Result<Restore, Error> {
        let directory = directory::prepare(into, RESTORING).map_err(|error| not_empty(into, error))?;
        let image = SledImage::open(directory)?;
        image
            .raise_format(self.header.format)
            .map_err(|error| unwritten(into, error))?;
        let read = Self::read(&self.path, |change, bytes| {
            progress(bytes);
            image
                .apply(&change.into())
                .map_err(|error| unwritten(into, error))
        })?;
        if read != *self {
            return Err(bad(&self.path, "it changed while it was read"));
        }
        let restore = Restore {
            image: Arc::new(image),
            path: into.to_path_buf(),
            role: self.header.role.clone(),
        };
        let noted = restore.image.note_end(self.header.position);
        noted.map_err(|error| unwritten(into, error))?;
        Ok(restore)
    }

    fn read(path: &Path, mut take: impl FnMut(Change<'_>, u64) -> Result<(), Error>) -> Result<Self, Error> {
        let mut reader = Reader {
            path,
            file: BufReader::new(File::open(path).map_err(Error::io("open", path))?),
            hash: Sha256::new(),
            bytes: 0,
        };
        let header = reader.header()?;
        loop {
            let head = reader.take(4)?;
            if head == [0; 4] {
                break;
            }
            let space = Space::ALL.into_iter().find(|space| *space as u8 == head[0]);
            let key = Key::new(&reader.take(head[1].into())?);
            let value = reader.take(u16::from_le_bytes([head[2], head[3]]).into())?;
            let (Some(space), Some(key), ..=CHUNK_BYTES) = (space, key, value.len()) else {
                return Err(bad(path, "it is corrupt: a frame does not decode"));
            };
            let value = Some(&value[..]);
            take(Change { space, key, value }, reader.bytes)?;
        }
        let expected = reader.hash.clone().finalize();
        if reader.take(expected.len())? != expected[..] {
            return Err(bad(path, "it is corrupt: its checksum does not match"));
        }
        if reader.take(1).is_ok() {
            return Err(bad(path, "other bytes follow its end"));
        }
        let sha256 = reader.hash.finalize();
        Ok(Self {
            path: path.to_path_buf(),
            header,
            sha256: sha256.iter().map(|byte| format!("{byte:02x}")).collect(),
            bytes: reader.bytes,
        })
    }
}

fn not_empty(into: &Path, error: Error) -> Error {
    match error {
        Error::OtherRole { path, .. } | Error::NotCovenant { path, .. } | Error::Retired { path } => {
            Error::NotEmpty { path }
        }
        Error::FormatDamaged { .. } => Error::NotEmpty { path: into.into() },
        other => other,
    }
}

fn bad(path: &Path, why: &'static str) -> Error {
    let path = path.to_path_buf();
    Error::BadBackup { path, why }
}

/// Reports a failed write as an I/O error, not as a corrupt log: usually the disk is full.
fn unwritten(path: &Path, error: crate::image::ImageError) -> Error {
    Error::io("write to", path)(io::Error::other(error))
}

/// Reads a backup file and hashes what it has read.
struct Reader<'a> {
    path: &'a Path,
    file: BufReader<File>,
    hash: Sha256,
    bytes: u64,
}

impl Reader<'_> {
    fn take(&mut self, len: usize) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; len];
        self.file
            .read_exact(&mut bytes)
            .map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => bad(self.path, "it is truncated"),
                _ => Error::io("read", self.path)(error),
            })?;
        Ok(self.counted(bytes))
    }

    fn line(&mut self) -> Result<Vec<u8>, Error> {
        let mut line = Vec::new();
        let read = (&mut self.file)
            .take(MAX_HEADER_BYTES)
            .read_until(b'\n', &mut line);
        read.map_err(Error::io("read", self.path))?;
        Ok(self.counted(line))
    }

    fn counted(&mut self, bytes: Vec<u8>) -> Vec<u8> {
        self.hash.update(&bytes);
        self.bytes += bytes.len() as u64;
        bytes
    }

    fn header(&mut self) -> Result<BackupHeader, Error> {
        let wrong = match &self.line()?[..] {
            MAGIC => None,
            [] => Some("it is empty"),
            // gzip, zstd, xz, zip
            [0x1f, 0x8b, ..] | [0x28, 0xb5, ..] | [0xfd, b'7', ..] | [b'P', b'K', ..] => {
                Some("it is compressed, so unpack it first")
            }
            b"covenant backup\r\n" => Some("it was copied as text, which changed its line ends"),
            _ => Some("it does not begin like a backup"),
        };
        if let Some(why) = wrong {
            return Err(bad(self.path, why));
        }
        let header: BackupHeader = serde_json::from_slice(&self.line()?)
            .map_err(|_| bad(self.path, "it is corrupt: its header does not decode"))?;
        if header.format > NEWEST_FORMAT {
            return Err(bad(self.path, "a newer version of Covenant wrote it"));
        }
        Ok(header)
    }
}

/// A restored journal that servers refuse until `finish` is called.
pub struct Restore {
    image: Arc<SledImage>,
    path: PathBuf,
    role: String,
}

impl Restore {
    /// Checks that a directory is missing, empty, or left by an unfinished restore. It changes nothing.
    ///
    /// # Errors
    /// [`Error::NotEmpty`], [`Error::Io`].
    pub fn check_place(path: &Path) -> Result<(), Error> {
        match path.exists() {
            true => directory::require_ours(path)
                .and_then(|()| directory::read_format(path, RESTORING))
                .map(drop)
                .map_err(|error| not_empty(path, error)),
            false => Ok(()),
        }
    }

    /// Opens the journal, to check or change it. Close it before [`Restore::finish`].
    ///
    /// # Errors
    /// As `Journal::open`.
    pub fn open(&self) -> Result<Opened, Error> {
        let opened = Journal::open_image(self.image.clone(), Options::new(&self.role))?;
        opened.refuse_lost_tail()?;
        Ok(opened)
    }

    /// Adds `audit` to the chain, makes everything durable, and lets a server start here.
    ///
    /// # Errors
    /// [`Error::Io`], [`Error::Image`].
    pub fn finish(self, audit: &[u8]) -> Result<(), Error> {
        add_to_chain(&*self.image, audit).map_err(|error| match error {
            Error::Image(error) => unwritten(&self.path, error),
            other => other,
        })?;
        directory::set_role(&self.path, &self.role)
    }
}

/// Adds an item to the chain of an image whose journal is closed, and makes everything durable.
///
/// # Errors
/// [`Error::Image`].
pub fn add_to_chain(image: &dyn Image, item: &[u8]) -> Result<(), Error> {
    let (key, link) = ChainEnd::of(image)?.link(item);
    let mut batch = Batch::new();
    put_chunks(&mut batch, Space::Chain, &link, |part| key.key(part));
    image.apply(&batch)?;
    image.flush()?;
    image.sync()?;
    image.force_end()?;
    Ok(image.verify()?)
}
