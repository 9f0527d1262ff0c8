//! Makes a temporary directory on a disk.
//!
//! Servers refuse a file system in memory, and on many machines `/tmp` is one.

use std::os::unix::fs::PermissionsExt;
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
    let opened = std::fs::set_permissions(&directory, PermissionsExt::from_mode(0o755));
    opened.map_err(|error| Failure::internal("DIRECTORY", error.to_string()))?;
    Ok(directory)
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
