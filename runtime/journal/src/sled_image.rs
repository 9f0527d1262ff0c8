//! Implements the image on disk, with one sled tree and a separate file handle for fdatasync.
//!
//! sled's `flush` ends in `sync_file_range`, which makes nothing durable, so `sync` calls fdatasync on `<dir>/db`. The
//! handle is opened before sled's first write, so it sees the error of any later write. All spaces share one tree (the
//! space is the key's first byte), because sled's batches are atomic per tree. A panic inside sled, which corrupt bytes
//! can cause, is returned as an error.

use std::any::Any;
use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;

use sled::IVec;

use crate::directory::{self, Directory};
use crate::end_mark::EndMark;
use crate::error::Error;
use crate::files::LOG_FILE;
use crate::image::{Batch, Image, ImageError, Item, Key, Scan, Space};
use crate::limits::{LOOKUP_TOUCHES, SCAN_TOUCHES, SLED_CACHE_BYTES, SLED_LOCK_ATTEMPTS};
use crate::lock::{Lock, SLED_LOCK_PAUSE};
use crate::presence::Presence;
use crate::snapshot;

/// The name of the thread that opens a store.
pub(crate) const OPEN_THREAD: &str = "journal-open";

/// A store in a directory; it holds the directory's lock until it is dropped.
pub struct SledImage {
    // Fields drop in this order, so the lock is released last.
    db: sled::Db,
    log_file: File,
    end: EndMark,
    presence: Presence,
    path: PathBuf,
    /// Whether the directory says that a record was forced.
    begun: AtomicBool,
    format: AtomicU32,
    _lock: Lock,
}

impl SledImage {
    /// Opens sled in a prepared directory; for a new one, makes its files durable and then marks it ready.
    ///
    /// Corrupt bytes can make this panic inside sled or never return: `Journal::open` runs it under a watchdog.
    ///
    /// # Errors
    /// [`Error::Corrupted`] where sled says so, [`Error::BlobFound`], [`Error::Io`].
    pub fn open(directory: Directory) -> Result<Self, Error> {
        let Directory {
            path,
            lock,
            log_file,
            making,
            newest,
            ..
        } = directory;
        if making.is_none() {
            snapshot::make_durable(&path, newest.as_deref(), open_sled)?;
        }
        let db = open_sled(&path)?;
        if let Some(format) = making {
            // A directory in use is recognised by its first segment, so there must be one.
            db.flush().map_err(|error| Error::Corrupted {
                what: path.display().to_string(),
                why: error.to_string(),
            })?;
            directory::finish_making(&path, format)?;
        }
        directory::require_no_blobs(&path)?;
        let begun = AtomicBool::new(directory::has_begun(&path));
        let end =
            EndMark::open(&path, directory::END).map_err(Error::io("open", &path.join(directory::END)))?;
        Ok(Self {
            db,
            presence: Presence::new(&path, &log_file).map_err(Error::io("inspect", &path))?,
            log_file,
            end,
            begun,
            format: directory::format_number(&path)?.into(),
            path,
            _lock: lock,
        })
    }

    fn caught_scan(
        &self,
        inner: impl Iterator<Item = sled::Result<(IVec, IVec)>> + Send + 'static,
        touches: u32,
    ) -> Scan {
        Box::new(CaughtScan {
            db: self.db.clone(),
            touches,
            inner: Some(inner),
        })
    }
}

/// Opens sled, retrying while a thread of a dropped sled instance still holds sled's own lock. We hold the directory's
/// lock, so no other process can be the holder and waiting is safe.
pub(crate) fn open_sled(path: &Path) -> Result<sled::Db, Error> {
    let config = sled::Config::new()
        .path(path)
        .cache_capacity(SLED_CACHE_BYTES)
        .flush_every_ms(None);
    let mut attempt = 0;
    loop {
        match config.open() {
            Ok(db) => return Ok(db),
            Err(sled::Error::Io(source)) if source.to_string().starts_with("could not acquire lock") => {
                attempt += 1;
                if attempt == SLED_LOCK_ATTEMPTS {
                    return Err(Error::Locked {
                        path: path.to_path_buf(),
                        holder: "unknown".to_owned(),
                    });
                }
                thread::sleep(SLED_LOCK_PAUSE);
            }
            Err(sled::Error::Io(source)) => return Err(Error::io("open sled in", path)(source)),
            // sled seldom knows the location, and its own message means nothing to an operator.
            Err(sled::Error::Corruption { .. }) => {
                return Err(Error::Corrupted {
                    what: path.join(LOG_FILE).display().to_string(),
                    why: "a page of it does not decode".to_owned(),
                });
            }
            Err(other) => {
                return Err(Error::Corrupted {
                    what: path.display().to_string(),
                    why: other.to_string(),
                });
            }
        }
    }
}

fn sled_key(space: Space, key: &Key) -> IVec {
    let mut bytes = [0; crate::limits::KEY_BYTES_MAX + 1];
    bytes[0] = space as u8;
    let end = 1 + key.as_bytes().len();
    bytes[1..end].copy_from_slice(key.as_bytes());
    IVec::from(&bytes[..end])
}

fn item_of((key, value): (IVec, IVec)) -> Item {
    let key = key
        .split_first()
        .and_then(|(_, rest)| Key::new(rest))
        .ok_or_else(|| ImageError::new("reading sled", "a key is longer than any that is written"))?;
    Ok((key, value.to_vec()))
}

/// Keeps panics inside sled off stderr, for the whole process. Corrupt bytes cause them, and the journal reports each as an
/// error or a timeout. Other panics are printed as before.
pub fn quiet_store_panics() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let is_sled = panic.location().is_some_and(|at| at.file().contains("/sled-"));
        if is_sled || thread::current().name() == Some(OPEN_THREAD) {
            tracing::debug!(%panic, "the store gave up");
        } else {
            print(panic);
        }
    }));
}

/// The message of a caught panic.
pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> String {
    panic
        .downcast_ref::<&str>()
        .map(|text| (*text).to_owned())
        .or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "a panic without a message".to_owned())
}

fn caught<T>(action: &'static str, run: impl FnOnce() -> sled::Result<T>) -> Result<T, ImageError> {
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(source)) => Err(ImageError::caused(action, source)),
        Err(panic) => Err(ImageError::new(
            action,
            format!("a page does not decode ({})", panic_message(&*panic)),
        )),
    }
}

/// A scan that catches panics and ends after the first error, so that a broken page is reported once.
///
/// sled evicts from a cache shard only after 64 accesses to it, so 16,384 pages (500 MB) can pile up if each is read
/// once. Looking up each item `touches` more times triggers eviction.
struct CaughtScan<I> {
    db: sled::Db,
    touches: u32,
    inner: Option<I>,
}

impl<I: Iterator<Item = sled::Result<(IVec, IVec)>>> CaughtScan<I> {
    fn read(&mut self) -> Option<Item> {
        let inner = self.inner.as_mut()?;
        let found = caught("reading sled", || {
            let Some((key, value)) = inner.next().transpose()? else {
                return Ok(None);
            };
            for _ in 0..self.touches {
                self.db.get(&key)?;
            }
            Ok(Some((key, value)))
        });
        found.transpose().map(|found| found.and_then(item_of))
    }
}

impl<I: Iterator<Item = sled::Result<(IVec, IVec)>>> Iterator for CaughtScan<I> {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        let item = self.read();
        if !matches!(item, Some(Ok(_))) {
            self.inner = None;
        }
        item
    }
}

impl Image for SledImage {
    fn apply(&self, batch: &Batch<'_>) -> Result<(), ImageError> {
        // A single change is atomic anyway, and a sled batch would wait for the disk twice.
        if let [change] = batch.changes() {
            let key = sled_key(change.space, &change.key);
            let changed = || match change.value {
                Some(value) => self.db.insert(key, value),
                None => self.db.remove(key),
            };
            return caught("writing to sled", changed).map(drop);
        }
        let mut changes = sled::Batch::default();
        for change in batch.changes() {
            let key = sled_key(change.space, &change.key);
            match change.value {
                Some(value) => changes.insert(key, value),
                None => changes.remove(key),
            }
        }
        caught("writing to sled", || self.db.apply_batch(changes))
    }

    fn flush(&self) -> Result<(), ImageError> {
        caught("flushing sled", || self.db.flush()).map(drop)
    }

    fn sync(&self) -> Result<(), ImageError> {
        self.log_file
            .sync_data()
            .map_err(|source| ImageError::caused("syncing the log file", source))?;
        if !self.begun.load(Ordering::Acquire) {
            directory::note_begun(&self.path)
                .map_err(|source| ImageError::caused("recording the first fsync", source))?;
            self.begun.store(true, Ordering::Release);
        }
        Ok(())
    }

    fn note_end(&self, lsn: u64) -> Result<(), ImageError> {
        self.end
            .note(lsn)
            .map_err(|source| ImageError::caused("recording the log's end", source))
    }

    fn force_end(&self) -> Result<(), ImageError> {
        self.end
            .force()
            .map_err(|source| ImageError::caused("syncing the mark of the log's end", source))
    }

    fn noted_end(&self) -> Option<u64> {
        self.end.noted()
    }

    fn get(&self, space: Space, key: &Key) -> Result<Option<Vec<u8>>, ImageError> {
        caught("reading sled", || self.db.get(sled_key(space, key)))
            .map(|value| value.map(|value| value.to_vec()))
    }

    fn scan(&self, space: Space, from: &Key) -> Scan {
        let end = [space as u8 + 1];
        let range = sled_key(space, from)..IVec::from(&end[..]);
        self.caught_scan(self.db.range(range), SCAN_TOUCHES)
    }

    fn scan_back(&self, space: Space, to: &Key) -> Scan {
        let start = [space as u8];
        let range = IVec::from(&start[..])..=sled_key(space, to);
        self.caught_scan(self.db.range(range).rev(), LOOKUP_TOUCHES)
    }

    fn format(&self) -> u32 {
        self.format.load(Ordering::Acquire)
    }

    fn raise_format(&self, format: u32) -> Result<(), ImageError> {
        if self.format() < format {
            // A directory in its place is not this store's.
            let raised = (!self.presence.lacks_a_file()).then(|| directory::raise_format(&self.path, format));
            let raised = self.presence.excuse(raised.unwrap_or(Ok(())));
            raised.map_err(|error| ImageError::caused("raising the format", error))?;
            self.format.store(format, Ordering::Release);
        }
        Ok(())
    }

    fn is_gone(&self) -> bool {
        // A directory that comes back may have missed a change of the format.
        let is_stale = || {
            let format = self.format();
            directory::format_number(&self.path).is_ok_and(|stored| stored < format)
        };
        self.presence.is_gone(|| self.end.was_overwritten() || is_stale())
    }

    fn verify(&self) -> Result<(), ImageError> {
        let verified = self.presence.excuse(directory::require_no_blobs(&self.path));
        verified.map_err(|error| ImageError::caused("verifying", error))
    }
}
