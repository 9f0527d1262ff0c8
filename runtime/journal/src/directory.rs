//! Prepares the data directory for sled: creates or recognises it, locks it, and makes sure that its log file is on
//! disk.
//!
//! Section 2, "What replay reads is not yet durable": before anything is read, the log file is synced and dropped from
//! the page cache, and the drop is verified. sled's `snap.*` files are used only if they fit the log (`snapshot`),
//! because one newer than the log makes sled hang.
//!
//! The `format` file gives the format and the role, and says whether creation has finished. An interrupted creation
//! starts over, since no record was forced.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::files::{BLOBS, LOG_FILE, names, remove_if_there, sync_directory};
use crate::format::{FORMAT, NEWEST_FORMAT};
use crate::lock::{LOCK, Lock, await_sled};
use crate::page_cache::FileSystem;
use crate::snapshot::{self, Snapshots};
use crate::tail::Tail;

pub(crate) const FORMAT_FILE: &str = "format";
const FORMAT_TEMPORARY: &str = "format.tmp";
pub(crate) const CONF: &str = "conf";
/// Created at the first force. From then on an empty log means corruption, not a new directory.
const BEGUN: &str = "begun";
/// How far the log was forced (`end_mark`).
pub(crate) const END: &str = "end";

/// The role of a directory during a restore. It and [`RETIRED`] are roles so that older versions refuse them, too.
pub(crate) const RESTORING: &str = "restore that did not finish";
/// The prefix of a retired directory's role.
pub(crate) const RETIRED: &str = "retired ";

/// What the `format` file says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Format {
    format: u32,
    role: String,
    /// Whether creation is unfinished, in which case the content can be discarded.
    #[serde(default)]
    making: bool,
}

impl Format {
    fn ready(role: &str) -> Self {
        Self {
            format: FORMAT,
            role: role.to_owned(),
            making: false,
        }
    }
}

/// What the start did to the directory before it read any record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StartReport {
    /// Number of unused sled snapshots. They are removed once this start's snapshot is durable.
    pub snapshots_removed: u32,
    /// Number of the log file's 4 KiB pages that were verified to be out of the page cache.
    pub pages_dropped: u64,
    /// Attempts needed to drop them; 0 for a new directory.
    pub drop_attempts: u32,
}

/// A directory that is locked and ready for `SledImage::open`.
#[derive(Debug)]
pub struct Directory {
    pub(crate) path: PathBuf,
    pub(crate) lock: Lock,
    pub(crate) log_file: File,
    /// What to write to `format` when creation finishes; `None` for an existing directory.
    pub(crate) making: Option<Format>,
    /// The newest snapshot that fits the log.
    pub(crate) newest: Option<String>,
    /// What the start did.
    pub report: StartReport,
}

/// Prepares a directory for sled: creates or recognises it, locks it, syncs the log file, drops that from the page
/// cache, and picks the snapshot that fits the log.
///
/// # Errors
/// Any directory error of [`Error`]. A fully created directory is then unchanged, except for its lock file.
pub fn prepare(path: &Path, role: &str) -> Result<Directory, Error> {
    let file_system = FileSystem::of(path);
    if file_system == FileSystem::Memory {
        return Err(Error::NotOnDisk { path: path.into() });
    }
    make_directory(path)?;
    require_ours(path)?;
    let lock = Lock::exclusive(path)?;
    let file_system = file_system.probe(lock.file(), path);
    let making = match read_format(path, role)? {
        Some(format) if !format.making && role != RESTORING => None,
        Some(_) | None => Some(begin_making(path, role)?),
    };
    let mut report = StartReport::default();
    let log_path = path.join(LOG_FILE);
    let log_file = open_log_file(&log_path, making.is_some())?;
    let mut newest = None;
    if making.is_none() {
        await_sled(path, &log_file)?;
        log_file.sync_data().map_err(Error::io("sync", &log_path))?;
        (report.pages_dropped, report.drop_attempts) = file_system.drop_from_cache(&log_file, &log_path)?;
        let tail = Tail::read(&log_file).map_err(Error::io("read", &log_path))?;
        let found = Snapshots::find(path, &tail)?;
        report.snapshots_removed = found.unused;
        newest = found.newest;
    } else {
        // If this file system cannot verify a drop from the cache, warn now, before any record depends on it.
        if file_system == FileSystem::Inexact {
            lock.file().sync_data().map_err(Error::io("sync", path))?;
            file_system.drop_from_cache(lock.file(), path)?;
        }
        snapshot::remove_others(path, None)?;
    }
    Ok(Directory {
        path: path.to_path_buf(),
        lock,
        log_file,
        making,
        newest,
        report,
    })
}

/// Checks a directory as [`prepare`] would, but changes nothing, so a server may be running there.
///
/// # Errors
/// Any directory error of [`Error`], except that the directory is in use.
pub fn check_directory(path: &Path, role: &str) -> Result<(), Error> {
    if FileSystem::of(path) == FileSystem::Memory {
        return Err(Error::NotOnDisk { path: path.into() });
    }
    let whole = Path::new(".").join(path);
    let nearest = whole.ancestors().find(|one| one.exists()).unwrap_or(&whole);
    if !nearest.is_dir() {
        return Err(Error::NotADirectory { path: path.into() });
    }
    if nearest == whole {
        require_ours(path)?;
        read_format(path, role)?;
    }
    rustix::fs::access(nearest, rustix::fs::Access::WRITE_OK)
        .map_err(|why| Error::io("write to", nearest)(why.into()))
}

/// Like `prepare`, for a copy that is only read and so need not be on a disk.
///
/// # Errors
/// Any error of [`Error`] about an existing directory.
pub(crate) fn prepare_copy(path: &Path, role: &str) -> Result<Directory, Error> {
    let lock = Lock::exclusive(path)?;
    let format = match read_format(path, role) {
        Err(Error::Retired { .. }) => any_format(path),
        other => other,
    };
    if format?.is_none_or(|format| format.making) {
        return Err(Error::Corrupted {
            what: path.display().to_string(),
            why: "its creation never finished, or it has no `format` file".to_owned(),
        });
    }
    let log_path = path.join(LOG_FILE);
    let log_file = open_log_file(&log_path, false)?;
    await_sled(path, &log_file)?;
    let tail = Tail::read(&log_file).map_err(Error::io("read", &log_path))?;
    let newest = Snapshots::find(path, &tail)?.newest;
    Ok(Directory {
        path: path.to_path_buf(),
        lock,
        log_file,
        making: None,
        newest,
        report: StartReport::default(),
    })
}

fn sync_parent(path: &Path) -> Result<(), Error> {
    let path = fs::canonicalize(path).map_err(Error::io("find", path))?;
    path.parent().map_or(Ok(()), sync_directory)
}

/// Makes the directory and its parents where they are missing.
fn make_directory(path: &Path) -> Result<(), Error> {
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => Ok(()),
        Ok(_) => Err(Error::NotADirectory {
            path: path.to_path_buf(),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
                make_directory(parent)?;
            }
            fs::create_dir(path).map_err(Error::io("create directory", path))?;
            sync_directory(path)?;
            sync_parent(path)
        }
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => Err(Error::NotADirectory {
            path: path.to_path_buf(),
        }),
        Err(error) => Err(Error::io("look at", path)(error)),
    }
}

/// Refuses a directory that holds foreign files, before anything is written there.
pub(crate) fn require_ours(path: &Path) -> Result<(), Error> {
    let names = names(path)?;
    if names.iter().any(|name| name == FORMAT_FILE) {
        return Ok(());
    }
    // A mounted file system's root has `lost+found`.
    let harmless = [LOCK, FORMAT_TEMPORARY, "lost+found"];
    match names.into_iter().find(|name| !harmless.contains(&name.as_str())) {
        Some(found) => Err(Error::NotCovenant {
            path: path.to_path_buf(),
            found,
        }),
        None => Ok(()),
    }
}

/// The role in the `format` file, if there is such a file.
pub(crate) fn role(path: &Path) -> Result<Option<String>, Error> {
    Ok(any_format(path)?.map(|format| format.role))
}

pub(crate) fn read_format(path: &Path, role: &str) -> Result<Option<Format>, Error> {
    match any_format(path)? {
        Some(format) if format.role.starts_with(RETIRED) => Err(Error::Retired { path: path.into() }),
        Some(format) if format.role == RESTORING && role != RESTORING => {
            Err(Error::RestoreUnfinished { path: path.into() })
        }
        Some(format) if format.role != role => Err(Error::OtherRole {
            path: path.to_path_buf(),
            found: format.role,
            expected: role.to_owned(),
        }),
        found => Ok(found),
    }
}

fn any_format(path: &Path) -> Result<Option<Format>, Error> {
    let format_path = path.join(FORMAT_FILE);
    let text = match fs::read(&format_path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Error::io("read", &format_path)(error)),
    };
    let corrupt = |why: serde_json::Error| Error::FormatDamaged {
        path: format_path.clone(),
        why: why.to_string(),
    };
    // Read the version first: a newer format may have other fields.
    #[derive(Deserialize)]
    struct Number {
        format: u32,
    }
    let Number { format: found } = serde_json::from_slice(&text).map_err(corrupt)?;
    if found > NEWEST_FORMAT {
        return Err(Error::NewerFormat {
            path: path.to_path_buf(),
            found,
            supported: NEWEST_FORMAT,
        });
    }
    serde_json::from_slice(&text).map(Some).map_err(corrupt)
}

/// Durably changes the role of a fully created directory. The caller must hold its lock.
///
/// # Errors
/// [`Error::Io`].
pub fn set_role(path: &Path, role: &str) -> Result<(), Error> {
    let format = format_number(path)?;
    let next = Format {
        format,
        ..Format::ready(role)
    };
    write_format(path, &next)
}

pub(crate) fn format_number(path: &Path) -> Result<u32, Error> {
    Ok(any_format(path)?.map_or(FORMAT, |found| found.format))
}

/// Migrates to a newer format. Only the number changes; the stored data stays as it is.
pub(crate) fn raise_format(path: &Path, format: u32) -> Result<(), Error> {
    let missing = || Error::io("read", &path.join(FORMAT_FILE))(io::ErrorKind::NotFound.into());
    let mut found = any_format(path)?.ok_or_else(missing)?;
    found.format = format;
    write_format(path, &found)
}

fn write_format(path: &Path, format: &Format) -> Result<(), Error> {
    let temporary = path.join(FORMAT_TEMPORARY);
    let write = || {
        let mut file = File::create(&temporary)?;
        serde_json::to_writer(&mut file, format)?;
        file.write_all(b"\n")?;
        file.sync_all()
    };
    write().map_err(Error::io("write", &temporary))?;
    fs::rename(&temporary, path.join(FORMAT_FILE)).map_err(Error::io("rename", &temporary))?;
    sync_directory(path)
}

/// Marks the directory as being created, and removes what an interrupted creation left.
fn begin_making(path: &Path, role: &str) -> Result<Format, Error> {
    let ready = Format::ready(role);
    let next = Format {
        making: true,
        ..ready.clone()
    };
    write_format(path, &next)?;
    for name in [LOG_FILE, CONF, BEGUN, END] {
        remove_if_there(&path.join(name), |path| fs::remove_file(path))?;
    }
    remove_if_there(&path.join(BLOBS), |path| fs::remove_dir_all(path))?;
    Ok(ready)
}

/// Whether a record was ever forced here.
pub(crate) fn has_begun(path: &Path) -> bool {
    path.join(BEGUN).exists()
}

/// Durably notes the first force. Call it before any record is reported durable.
pub(crate) fn note_begun(path: &Path) -> io::Result<()> {
    File::create(path.join(BEGUN))?.sync_all()?;
    File::open(path)?.sync_all()
}

/// Syncs sled's files, which sled does not do, and then marks the directory ready.
pub(crate) fn finish_making(path: &Path, ready: Format) -> Result<(), Error> {
    for name in [LOG_FILE, CONF, BLOBS] {
        let path = path.join(name);
        File::open(&path)
            .and_then(|file| file.sync_all())
            .map_err(Error::io("sync", &path))?;
    }
    sync_directory(path)?;
    sync_parent(path)?;
    write_format(path, &ready)
}

fn open_log_file(log_path: &Path, making: bool) -> Result<File, Error> {
    let found = if making {
        File::create_new(log_path).and_then(|_| File::open(log_path))
    } else {
        File::open(log_path)
    };
    let file = match found {
        Ok(file) => file,
        // sled would make an empty one and forget every record.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(Error::Corrupted {
                what: log_path.display().to_string(),
                why: "it is missing from a directory that was in use".to_owned(),
            });
        }
        Err(error) => return Err(Error::io("open", log_path)(error)),
    };
    if file.metadata().is_ok_and(|found| found.is_file()) {
        return Ok(file);
    }
    Err(Error::Corrupted {
        what: log_path.display().to_string(),
        why: "it is not a file".to_owned(),
    })
}

/// Refuses a directory in which sled put a value outside the log file.
pub(crate) fn require_no_blobs(path: &Path) -> Result<(), Error> {
    let blobs = path.join(BLOBS);
    match names(&blobs)?.into_iter().next() {
        Some(found) => Err(Error::BlobFound { path: blobs, found }),
        None => Ok(()),
    }
}
