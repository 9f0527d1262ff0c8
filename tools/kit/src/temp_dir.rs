//! Creates temporary directories on a disk, and removes temporary copies that killed commands left behind.
//!
//! Servers refuse an in-memory file system, and `/tmp` often is one.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::exit::{Exit, Failure};

/// The `statfs` magic numbers of tmpfs and ramfs.
const IN_MEMORY: [i64; 2] = [0x0102_1994, 0x8584_58f6];

/// Creates a directory in the first of TMPDIR, `/var/tmp` and the current directory that is writable and on a disk.
pub fn make(prefix: &str) -> Result<TempDir, Failure> {
    let usual = [std::env::temp_dir(), PathBuf::from("/var/tmp")];
    let mut met = Vec::new();
    for candidate in usual.into_iter().chain(std::env::current_dir()) {
        if is_in_memory(&candidate) {
            met.push(format!("{} is in memory", candidate.display()));
            continue;
        }
        match tempfile::Builder::new().prefix(prefix).tempdir_in(&candidate) {
            Ok(directory) => return Ok(directory),
            Err(error) => met.push(format!("{}: {error}", candidate.display())),
        }
    }
    let why = format!("no directory on a disk ({}); set TMPDIR to one", met.join("; "));
    Err(Failure::new(Exit::WrongState, "NO_PLACE", why))
}

/// Like `make`, but other users may enter the directory, because PostgreSQL runs as its own user.
pub fn make_shared(prefix: &str) -> Result<TempDir, Failure> {
    let directory = make(prefix)?;
    let opened = fs::set_permissions(&directory, PermissionsExt::from_mode(0o755));
    opened.map_err(|error| Failure::internal("DIRECTORY", error.to_string()))?;
    Ok(directory)
}

/// The name prefix of temporary copies of a log.
pub const COPY_PREFIX: &str = ".covenant-partial-copy-";

/// Locks a new, empty copy until the result is dropped. Also removes this user's unlocked copies in the same directory,
/// which killed commands left behind. Does nothing on a file system without locks.
#[must_use]
pub fn claim_copy(path: &Path) -> Option<File> {
    let lock = |path: &Path| File::open(path).ok().filter(|file| file.try_lock().is_ok());
    let claim = lock(path)?;
    let remove_if_left = |other: &Path| {
        let found = other.symlink_metadata().ok()?;
        let has_content = if found.is_dir() {
            other.read_dir().ok()?.next().is_some()
        } else {
            found.is_file().then_some(found.len() > 0)?
        };
        // Another command may be about to lock a new, empty copy.
        let was_claimed = has_content || found.modified().ok()?.elapsed().ok()?.as_secs() > 60;
        let _lock = (was_claimed && found.uid() == claim.metadata().ok()?.uid()).then(|| lock(other))??;
        fs::remove_file(other).or_else(|_| fs::remove_dir_all(other)).ok()
    };
    for entry in path.parent()?.read_dir().into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(COPY_PREFIX) {
            remove_if_left(&entry.path());
        }
    }
    Some(claim)
}

/// False if `statfs` fails: the write that follows reports the error.
fn is_in_memory(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|status| IN_MEMORY.contains(&status.f_type))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_no_disk() {
        assert!(is_in_memory(Path::new("/dev/shm")) || !Path::new("/dev/shm").exists());
        assert!(!is_in_memory(Path::new("/no/such/path")));
    }
}
