//! Drops a file from the page cache and verifies that it is gone (section 2).
//!
//! `fadvise` does not report what it dropped. So the whole file is read, and its size is compared with the bytes that
//! the kernel fetched from storage for this thread (`/proc/thread-self/io`, see proc(5)). If they are equal, no page
//! had stayed, and the cache now matches the disk. This runs at the disk's read speed.
//!
//! If they differ, or the kernel keeps no such count, each page is probed with a non-blocking read: a page that would
//! block was gone. The probe also makes the kernel fetch the page, so on a busy machine it can find the page it has
//! just fetched. The same counter tells such a page from one that had stayed. A page that was gone once matches the
//! disk from then on, because no other process writes the file.
//!
//! The counter also rises when the kernel loads this program's own code. So a count is believed only if it is exactly the
//! expected one, and the thread had no major page fault meanwhile.
//!
//! Both checks are exact on ext4 and XFS. ZFS has its own cache, and btrfs may compress or inline data, so there a
//! failed check is only a warning. The disk's own cache cannot be checked.

use std::fs::File;
use std::io::{self, IoSliceMut, Read, Seek};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use rustix::fs::{Advice, SeekFrom, fadvise, seek, statfs};
use rustix::io::{Errno, ReadWriteFlags, preadv2};
use rustix::param::page_size;

use crate::error::Error;
use crate::limits::DROP_CACHE_ATTEMPTS;

const PAGE_BYTES: u64 = 4096;
const READ_BYTES: usize = 1 << 20;
const DROP_CACHE_PAUSE: Duration = Duration::from_millis(20);

/// What a file system can show about where a read came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileSystem {
    /// tmpfs, ramfs, hugetlbfs: nothing is durable.
    Memory,
    /// ext2 to ext4, XFS: a page that looks cached is cached.
    Exact,
    /// ZFS, btrfs: a page may look cached although it was read from the disk.
    Inexact,
    /// Any other, such as an overlay: [`FileSystem::probe`] finds out.
    Other,
}

impl FileSystem {
    /// The file system of a path, or of its nearest existing ancestor. The magic numbers are from statfs(2) and
    /// OpenZFS.
    pub(crate) fn of(path: &Path) -> Self {
        let found = Path::new(".")
            .join(path)
            .ancestors()
            .find_map(|path| statfs(path).ok());
        match found.map(|found| found.f_type as u32) {
            Some(0x0102_1994 | 0x8584_58f6 | 0x9584_58f6) => Self::Memory,
            Some(0xef53 | 0x5846_5342) => Self::Exact,
            Some(0x2fc1_2fc1 | 0x9123_683e) => Self::Inexact,
            _ => Self::Other,
        }
    }

    /// Takes an unknown file system as exact if a file that was just written there can be shown to leave the cache.
    pub(crate) fn probe(self, file: &File, path: &Path) -> Self {
        let can_tell =
            || file.sync_data().is_ok() && drop_from_cache(file, path, DROP_CACHE_ATTEMPTS).is_ok();
        match self {
            Self::Other if can_tell() => Self::Exact,
            Self::Other => Self::Inexact,
            known => known,
        }
    }

    /// Drops a synced file from the page cache. Returns the number of pages verified to be gone, and the attempts made.
    pub(crate) fn drop_from_cache(self, file: &File, path: &Path) -> Result<(u64, u32), Error> {
        let attempts = if self == Self::Exact {
            DROP_CACHE_ATTEMPTS
        } else {
            1
        };
        match drop_from_cache(file, path, attempts) {
            Err(error @ Error::StillCached { .. }) if self == Self::Exact => Err(error),
            Err(Error::StillCached { .. } | Error::CannotTellCached { .. }) => {
                tracing::warn!(
                    code = "CACHE_UNVERIFIED",
                    path = %path.display(),
                    "this file system cannot show that the log is read from the disk and not from a cache; \
                     after a failed write or sync, reboot before you start this server again"
                );
                Ok((0, attempts))
            }
            other => other,
        }
    }
}

/// Drops the file from the page cache. Returns its number of pages, and the attempts made.
///
/// # Errors
/// [`Error::StillCached`], [`Error::CannotTellCached`], [`Error::Io`].
fn drop_from_cache(file: &File, path: &Path, attempts: u32) -> Result<(u64, u32), Error> {
    let metadata = file.metadata().map_err(Error::io("look at", path))?;
    let pages = metadata.len().div_ceil(PAGE_BYTES);
    let drop_it = || {
        fadvise(file, 0, None, Advice::DontNeed)
            .map_err(|error| Error::io("drop from cache", path)(error.into()))
    };
    drop_it()?;
    if is_read_from_storage(file).map_err(Error::io("read", path))? {
        return Ok((pages, 1));
    }
    let mut unsure: Vec<u64> = (0..pages).collect();
    for attempt in 1..=attempts {
        drop_it()?;
        unsure = still_cached(file, &unsure).map_err(|error| {
            if error.kind() == io::ErrorKind::Unsupported {
                return Error::CannotTellCached {
                    path: path.to_path_buf(),
                };
            }
            Error::io("probe", path)(error)
        })?;
        if unsure.is_empty() {
            return Ok((pages, attempt));
        }
        thread::sleep(DROP_CACHE_PAUSE * attempt);
    }
    Err(Error::StillCached {
        path: path.to_path_buf(),
        pages: unsure.len() as u64,
        attempts,
    })
}

/// Reads the whole file, and returns whether all of it came from storage.
fn is_read_from_storage(file: &File) -> io::Result<bool> {
    // Holes are not read from storage. Listing the extents first also loads the file system's metadata, which must not
    // be counted.
    let extents = extents(file)?;
    fadvise(file, 0, None, Advice::Sequential)?;
    let mut storage = StorageReads::of_this_thread();
    let (before, mut expected) = (storage.bytes(), 0);
    let mut buffer = vec![0; READ_BYTES];
    for extent in extents {
        let mut at = extent.start / PAGE_BYTES * PAGE_BYTES;
        expected += extent.end.next_multiple_of(PAGE_BYTES) - at;
        while at < extent.end {
            match file.read_at(&mut buffer, at)? {
                0 => return Ok(false),
                read => at += read as u64,
            }
        }
    }
    let fetched = storage.bytes() - before;
    fadvise(file, 0, None, Advice::Normal)?;
    Ok(fetched == expected && !storage.has_faulted())
}

/// The byte ranges of the file that are not holes.
fn extents(file: &File) -> io::Result<Vec<Range<u64>>> {
    let mut extents = Vec::new();
    let mut end = 0;
    loop {
        let start = match seek(file, SeekFrom::Data(end)) {
            Ok(start) => start,
            Err(Errno::NXIO) => return Ok(extents),
            Err(error) => return Err(error.into()),
        };
        end = seek(file, SeekFrom::Hole(start))?;
        extents.push(start..end);
    }
}

/// Which of these pages were in the page cache when probed.
fn still_cached(file: &File, pages: &[u64]) -> io::Result<Vec<u64>> {
    // Without this the probe of one page would read its neighbours ahead, and find them cached.
    fadvise(file, 0, None, Advice::Random)?;
    let mut storage = StorageReads::of_this_thread();
    let mut fetched = storage.bytes();
    let mut cached = Vec::new();
    let mut byte = [0];
    for &page in pages {
        let mut buffers = [IoSliceMut::new(&mut byte)];
        let read = preadv2(file, &mut buffers, page * PAGE_BYTES, ReadWriteFlags::NOWAIT);
        let before = std::mem::replace(&mut fetched, storage.bytes());
        match read {
            Ok(0) | Err(Errno::AGAIN) => {}
            Ok(_) if fetched == before + page_size() as u64 && !storage.has_faulted() => {}
            // sled frees segments by punching holes, and reading a hole never blocks, cached or not.
            Ok(_) => {
                if !is_hole(file, page * PAGE_BYTES)? {
                    cached.push(page);
                }
                // Looking for a hole may have read the file system's metadata.
                fetched = storage.bytes();
            }
            Err(error) => return Err(error.into()),
        }
    }
    fadvise(file, 0, None, Advice::Normal)?;
    Ok(cached)
}

/// Whether nothing is allocated at this offset.
fn is_hole(file: &File, offset: u64) -> io::Result<bool> {
    match seek(file, SeekFrom::Data(offset)) {
        Ok(data) => Ok(data > offset),
        Err(Errno::NXIO) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// Counts the bytes that the kernel read from storage for this thread. Without the kernel's counter it stays 0, and a
/// page may need more attempts.
struct StorageReads {
    counters: Option<File>,
    faults: Option<u64>,
}

impl StorageReads {
    fn of_this_thread() -> Self {
        Self {
            counters: File::open("/proc/thread-self/io").ok(),
            faults: major_faults(),
        }
    }

    /// Whether some of the bytes since the start were the program's own memory.
    fn has_faulted(&self) -> bool {
        major_faults() != self.faults
    }

    fn bytes(&mut self) -> u64 {
        let Some(counters) = &mut self.counters else {
            return 0;
        };
        let mut text = String::new();
        let read = counters
            .rewind()
            .and_then(|()| counters.read_to_string(&mut text));
        let line = text.lines().find_map(|line| line.strip_prefix("read_bytes: "));
        match (read, line.map(str::parse)) {
            (Ok(_), Some(Ok(bytes))) => bytes,
            (Ok(_) | Err(_), _) => 0,
        }
    }
}

/// The field `majflt` of this thread, the tenth after its name.
fn major_faults() -> Option<u64> {
    let line = std::fs::read_to_string("/proc/thread-self/stat").ok()?;
    line.rsplit_once(')')?.1.split_whitespace().nth(9)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    /// On a busy machine the probe can find pages that it fetched itself. That must not make a start fail.
    #[test]
    fn a_busy_machine_does_not_make_dropped_pages_look_cached() {
        let stop = AtomicBool::new(false);
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&[7; 64 * 4096]).unwrap();
        file.sync_all().unwrap();
        thread::scope(|scope| {
            for _ in 0..2 * thread::available_parallelism().unwrap().get() {
                scope.spawn(|| {
                    while !stop.load(Ordering::Relaxed) {
                        std::hint::spin_loop();
                    }
                });
            }
            let dropped: Vec<_> = (0..100)
                .map(|_| drop_from_cache(&file, Path::new("busy"), DROP_CACHE_ATTEMPTS))
                .collect();
            stop.store(true, Ordering::Relaxed);
            for result in dropped {
                assert_eq!(result.unwrap().0, 64);
            }
        });
    }

    /// A tmpfs stands for ZFS here: neither drops pages nor counts reads from storage.
    #[test]
    fn a_file_system_that_cannot_tell_is_taken_without_claiming_a_page() {
        let path = Path::new("/dev/shm");
        let mut file = tempfile::tempfile_in(path).unwrap();
        file.write_all(&[7; 3 * 4096]).unwrap();
        assert!(drop_from_cache(&file, path, 1).is_err());
        let on_disk = tempfile::tempfile().unwrap();
        on_disk.write_all_at(b"1", 0).unwrap();
        assert_eq!(FileSystem::Other.probe(&on_disk, path), FileSystem::Exact);
        assert_eq!(FileSystem::Other.probe(&file, path), FileSystem::Inexact);
        assert_eq!(FileSystem::Inexact.drop_from_cache(&file, path).unwrap(), (0, 1));
        assert_eq!(FileSystem::of(&path.join("not/there")), FileSystem::Memory);
    }

    #[test]
    fn a_file_is_from_storage_only_if_no_page_of_it_had_stayed() {
        let mut file = tempfile::tempfile().unwrap();
        let past_the_hole = 1 << 20;
        for at in [0, past_the_hole] {
            file.seek(io::SeekFrom::Start(at)).unwrap();
            file.write_all(&[7; 64 * 4096 + 1]).unwrap();
        }
        file.sync_all().unwrap();
        // The first call may load its own code from storage, and then leaves the answer to the probe.
        is_read_from_storage(&file).unwrap();
        for _ in 0..20 {
            fadvise(&file, 0, None, Advice::DontNeed).unwrap();
            assert!(is_read_from_storage(&file).unwrap(), "all of it was gone");
            fadvise(&file, 0, None, Advice::DontNeed).unwrap();
            fadvise(&file, 0, None, Advice::Random).unwrap();
            file.read_exact_at(&mut [0], past_the_hole + 5 * 4096).unwrap();
            assert!(!is_read_from_storage(&file).unwrap(), "one page had stayed");
        }
    }

    #[test]
    fn a_page_that_stayed_is_found_however_often_it_is_asked_for() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&[7; 3 * 4096]).unwrap();
        file.sync_all().unwrap();
        for _ in 0..100 {
            let mut bytes = [0; 2 * 4096];
            file.rewind().unwrap();
            file.read_exact(&mut bytes).unwrap();
            assert_eq!(still_cached(&file, &[0, 1]).unwrap(), [0, 1]);
        }
    }
}
