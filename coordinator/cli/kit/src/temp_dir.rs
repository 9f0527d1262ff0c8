//! Makes a temporary directory on a disk, and removes the temporary copies of killed commands.
//!
//! Servers refuse a file system in memory, and on many machines `/tmp` is one.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::exit::{Exit, Failure};

/// What `statfs` calls file systems in memory.
const IN_MEMORY: [i64; 2] = [0x0102_1994, 0x8584_58f6];

/// Makes a directory in the first candidate that is on a disk and can be written.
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

/// The same, but other users may enter it: PostgreSQL runs as a user of its own.
pub fn make_shared(prefix: &str) -> Result<TempDir, Failure> {
    let directory = make(prefix)?;
    let opened = fs::set_permissions(&directory, PermissionsExt::from_mode(0o755));
    opened.map_err(|error| Failure::internal("DIRECTORY", error.to_string()))?;
    Ok(directory)
}

/// How the names of temporary copies of a log begin.
pub const COPY_PREFIX: &str = ".covenant-partial-copy-";

/// Marks a new, still empty copy as in use until the result is dropped, and removes this user's copies beside it that
/// are not in use: their command was killed. Does nothing on a file system without locks.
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
        // An empty one may be about to be claimed.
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

/// A path that cannot be asked is left for the attempt to write to it.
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
