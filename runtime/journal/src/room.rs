//! Checks whether a log's disk has enough free space for new work.
//!
//! A write that fails on a full disk has an unknown result, so the process must end (section 2). To avoid that, servers
//! check here before they accept new work, and work in progress finishes in the remaining space.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use rustix::fs::statvfs;

/// Minimum free bytes for accepting new work, 64 MiB. It leaves room for work in progress and the next checkpoint.
pub const MIN_ROOM_BYTES: u64 = 64 * 1024 * 1024;

/// Minimum free bytes for a start, which writes a snapshot and a record and finishes interrupted work.
const MIN_START_BYTES: u64 = MIN_ROOM_BYTES / 2;

/// Milliseconds for which a result is cached, because each check costs a system call.
const LOOK_MS: u64 = 200;

/// Watches the free space on the disk of a data directory.
#[derive(Debug)]
pub struct Room {
    path: PathBuf,
    epoch: Instant,
    /// Milliseconds from `epoch` to the next check.
    look_at_ms: AtomicU64,
    is_full: AtomicBool,
}

impl Room {
    /// Watches the disk of this directory, which need not exist yet.
    #[must_use]
    pub fn of(directory: &Path) -> Self {
        Self {
            path: directory.to_path_buf(),
            epoch: Instant::now(),
            look_at_ms: AtomicU64::new(0),
            is_full: AtomicBool::new(false),
        }
    }

    /// The data directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether fewer than [`MIN_ROOM_BYTES`] are free, so that new work must be refused; false if the free space is
    /// unknown. The result is cached for 200 ms, and changes are logged.
    pub fn is_full(&self) -> bool {
        let now = u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX);
        if now >= self.look_at_ms.load(Ordering::Relaxed) {
            self.look_at_ms.store(now + LOOK_MS, Ordering::Relaxed);
            let is_full = !self.has_room();
            if self.is_full.swap(is_full, Ordering::Relaxed) != is_full {
                let path = self.path.display();
                if is_full {
                    tracing::error!(%path, min_bytes = MIN_ROOM_BYTES, "the disk is full: new work is refused until it has room");
                } else {
                    tracing::info!(%path, "the disk has room again");
                }
            }
        }
        self.is_full.load(Ordering::Relaxed)
    }

    /// The opposite of `is_full`, but uncached and without logging, for status requests.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.free_bytes().map_or(true, |free| free >= MIN_ROOM_BYTES)
    }

    /// Whether a start has enough free space to finish interrupted work; true if the free space is unknown.
    #[must_use]
    pub fn lets_start(&self) -> bool {
        self.free_bytes().map_or(true, |free| free >= MIN_START_BYTES)
    }

    /// Free bytes available to an unprivileged user.
    fn free_bytes(&self) -> io::Result<u64> {
        // A new directory will be on the disk of its nearest existing ancestor.
        let there = self.path.ancestors().find(|path| path.exists());
        let there = there.filter(|path| !path.as_os_str().is_empty());
        let disk = statvfs(there.unwrap_or(Path::new(".")))?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_is_not_there_yet_has_the_room_of_its_disk() {
        let place = tempfile::tempdir().unwrap();
        let free = |path: &Path| Room::of(path).free_bytes().unwrap();
        assert!(free(&place.path().join("not/yet")) > 0);
        assert!(free(Path::new("not-yet")) > 0);
        assert!(
            Room::of(Path::new("/proc")).free_bytes().unwrap() == 0,
            "what has no room says so"
        );
    }
}
