//! The errors of opening and reading a journal.
//!
//! Each message names the value, the bound and the remedy. A failure of a *running* journal is not an `Error`: its
//! result is unknown, so it goes to `Options::on_fatal` and the process ends.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::end_mark::LostTail;
use crate::image::ImageError;

/// False for a path below a file, which is not merely missing: it can never be a directory.
fn is_missing(path: &std::path::Path) -> bool {
    path.metadata()
        .is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
}

/// Why a journal could not be opened, read or closed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The path is not a directory.
    #[error(
        "data directory {} {}; name a directory",
        path.display(),
        if is_missing(path) { "does not exist" } else { "is not a directory" }
    )]
    NotADirectory {
        /// The path that was given.
        path: PathBuf,
    },
    /// The directory holds files, but no `format` file.
    #[error(
        "data directory {} holds {found:?} but no `format` file, so it is not Covenant's; \
         name an empty directory, or restore the missing `format` file from a copy",
        path.display()
    )]
    NotCovenant {
        /// The data directory.
        path: PathBuf,
        /// One of the names found in it.
        found: String,
    },
    /// Another process, or another journal of this process, holds the directory's lock.
    #[error(
        "data directory {} is in use by process {holder}; stop that process or name another directory",
        path.display()
    )]
    Locked {
        /// The data directory.
        path: PathBuf,
        /// The process id written in the lock file, or `unknown`.
        holder: String,
    },
    /// A newer version of Covenant wrote the directory.
    #[error(
        "data directory {} has format {found}, but this program reads only formats up to {supported}; start \
         a newer version of Covenant",
        path.display()
    )]
    NewerFormat {
        /// The data directory.
        path: PathBuf,
        /// The format written in the directory.
        found: u32,
        /// The highest format that this program reads.
        supported: u32,
    },
    /// The directory belongs to a process of another role.
    #[error("data directory {} belongs to a {found}, not to a {expected}; name another directory", path.display())]
    OtherRole {
        /// The data directory.
        path: PathBuf,
        /// The role written in the directory.
        found: String,
        /// The role asked for.
        expected: String,
    },
    /// The directory was retired, or moved elsewhere.
    #[error(
        "data directory {} was retired or moved, and no server starts on it; use its successor. A move that was \
         killed leaves its file as .covenant-backup-* in the folder of --to. If both are lost, back this one up with `covenant backup --data-dir` and restore it",
        path.display()
    )]
    Retired {
        /// The data directory.
        path: PathBuf,
    },
    /// A restore into the directory was cut short.
    #[error("the restore into {} did not finish; run the same command again, or the one that it printed", path.display())]
    RestoreUnfinished {
        /// The data directory.
        path: PathBuf,
    },
    /// A restore would overwrite something.
    #[error("{} is not empty, and nothing is overwritten; move it aside, or name another directory", path.display())]
    NotEmpty {
        /// The directory.
        path: PathBuf,
    },
    /// A file is not a complete, unchanged backup.
    #[error("{} cannot be restored: {why}; give an unchanged file that `covenant backup` wrote", path.display())]
    BadBackup {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: &'static str,
    },
    /// A backup cannot begin now.
    #[error("no backup was taken: {0}; try again later")]
    BackupBusy(&'static str),
    /// The `format` file does not decode.
    #[error("{} does not decode ({why}); keep the directory, and restore this file from a copy", path.display())]
    FormatDamaged {
        /// The format file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// Pages of the log file stayed in the page cache, so what replay would read may not be on the disk.
    #[error(
        "{pages} pages of {} stayed in the page cache after {attempts} attempts, so it is not known whether \
         they are on disk; stop other programs that have the file open, and name a directory on a disk (tmpfs \
         keeps nothing durable)",
        path.display()
    )]
    StillCached {
        /// The log file.
        path: PathBuf,
        /// Pages still cached at the last attempt.
        pages: u64,
        /// Attempts made.
        attempts: u32,
    },
    /// The file system cannot report whether a page is in the page cache; tmpfs is an example.
    #[error(
        "the file system of {} cannot report whether data is read from a disk (tmpfs keeps nothing durable); \
         name a directory on a disk",
        path.display()
    )]
    CannotTellCached {
        /// The file that was asked about.
        path: PathBuf,
    },
    /// The data directory lies on a file system that keeps its files in memory.
    #[error(
        "data directory {} is not on a disk: its file system keeps files only in memory (tmpfs keeps nothing \
         durable); name a directory on a disk",
        path.display()
    )]
    NotOnDisk {
        /// The data directory.
        path: PathBuf,
    },
    /// A value went to `blobs/`, which nothing syncs.
    #[error(
        "{} holds {found:?}: a page outgrew the log file and is not durable; keep the directory, \
         copy it, and restore from a backup",
        path.display()
    )]
    BlobFound {
        /// The `blobs` directory.
        path: PathBuf,
        /// The name found in it.
        found: String,
    },
    /// Opening did not end in time.
    #[error(
        "opening {what} did not finish within {timeout:?}, so it is probably corrupt; keep the directory \
         (nothing was overwritten on purpose), copy it, and restore from a backup"
    )]
    OpenHung {
        /// What was being opened.
        what: String,
        /// The bound, `Options::open_timeout`.
        timeout: Duration,
    },
    /// Opening panicked.
    #[error(
        "{what} is corrupt: a page of its file `db` does not decode ({why}); keep the directory, copy it, \
         and restore from a backup"
    )]
    OpenPanicked {
        /// What was being opened.
        what: String,
        /// The panic's message.
        why: String,
    },
    /// The store says that its bytes are corrupt.
    #[error("{what} is corrupt ({why}); keep the directory, copy it, and restore from a backup")]
    Corrupted {
        /// What is corrupt.
        what: String,
        /// The store's description of the corruption.
        why: String,
    },
    /// Durable records are missing between two that are there.
    #[error(
        "the log has a gap: expected record {expected}, found record {found}; keep the directory, copy it, \
         and restore from a backup"
    )]
    Gap {
        /// The LSN that should come next.
        expected: u64,
        /// The LSN that comes next.
        found: u64,
    },
    /// Forced records are missing from the end of the log; see `Opened::lost_tail`.
    #[error(
        "{0}; do not start a server on the remaining records: keep the directory, copy it, and \
         restore from a backup"
    )]
    TailLost(LostTail),
    /// Records of the current checkpoint are missing.
    #[error(
        "checkpoint {generation} holds {found} of its {expected} records; keep the directory, copy it, \
         and restore from a backup"
    )]
    CheckpointIncomplete {
        /// The checkpoint's generation.
        generation: u64,
        /// Records it should hold.
        expected: u64,
        /// Records found in sequence.
        found: u64,
    },
    /// Archive items are missing or do not decode; the items around them are readable.
    #[error(
        "archive items {first} to {last} are corrupt ({why}); keep the directory, and restore them from a \
         backup"
    )]
    ArchiveDamaged {
        /// First corrupt index.
        first: u64,
        /// Last corrupt index.
        last: u64,
        /// What is wrong.
        why: &'static str,
    },
    /// A checkpoint was asked for while another one runs.
    #[error("the checkpoint at record {lsn} is still running; wait for it before you start the next")]
    CheckpointBusy {
        /// The LSN of the running checkpoint.
        lsn: u64,
    },
    /// The committer did not stop in time.
    #[error("the journal's committer did not stop within {timeout:?}; end the process")]
    CloseTimedOut {
        /// The bound, `Options::force_timeout`.
        timeout: Duration,
    },
    /// The journal stopped before: it is closed, or a force failed and its result is unknown.
    #[error("the journal has stopped ({why}); start the process again")]
    Stopped {
        /// Why it stopped.
        why: String,
    },
    /// A call to the operating system failed.
    #[error("cannot {action} {}: {source}; check that the path exists, that its owner and mode allow \
         access, and that its disk has room", path.display())]
    Io {
        /// What was tried.
        action: &'static str,
        /// On which path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The underlying image failed.
    #[error("cannot read the journal: {0}; keep the directory, copy it, and restore from a backup")]
    Image(#[from] ImageError),
}

impl Error {
    /// Whether stored records are corrupt or missing.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::BlobFound { .. }
                | Self::OpenHung { .. }
                | Self::OpenPanicked { .. }
                | Self::Corrupted { .. }
                | Self::Gap { .. }
                | Self::TailLost(_)
                | Self::CheckpointIncomplete { .. }
                | Self::ArchiveDamaged { .. }
                | Self::Image(_)
        )
    }

    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io {
            action,
            path: path.to_path_buf(),
            source,
        }
    }
}
