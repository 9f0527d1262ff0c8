//! Creates the temporary directory for a copy of a log, and removes it when the command ends.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, TryLockError};
use std::time::Duration;

use covenant_kit::temp_dir::{COPY_PREFIX, claim_copy};
use tempfile::TempDir;

use crate::exit::Failure;

/// Removal is retried, because another thread may still write to the directory.
const MAX_REMOVALS: usize = 100;
const BETWEEN_REMOVALS: Duration = Duration::from_millis(10);

/// A temporary directory that is removed on drop.
pub(crate) struct Scratch {
    directory: TempDir,
    opening: Opening,
    _claim: Option<std::fs::File>,
}

/// A lock held while the log is being opened, because sled recreates a directory that was removed.
#[derive(Clone, Default)]
pub(crate) struct Opening(Arc<Mutex<()>>);

impl Opening {
    /// Runs `open` under the lock. Returns `None` if the directory is gone.
    pub(crate) fn within<T>(&self, directory: &Path, open: impl FnOnce() -> T) -> Option<T> {
        let _held = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        directory.is_dir().then(open)
    }

    fn is_under_way(&self) -> bool {
        matches!(self.0.try_lock(), Err(TryLockError::WouldBlock))
    }
}

impl Scratch {
    /// Creates the directory in `within`, or in the system's temporary directory. Refuses a place inside `data_dir`,
    /// because the copy would contain itself.
    pub(crate) fn new(within: Option<&Path>, data_dir: &Path) -> Result<Self, Failure> {
        let within = within.map_or_else(std::env::temp_dir, Path::to_path_buf);
        let refused = |why| refused(&within, why);
        let found = |path: &Path| path.canonicalize().map_err(|error| refused(error.to_string()));
        if found(&within)?.starts_with(found(data_dir)?) {
            let why = format!(
                "it is inside --data-dir {}; give another --scratch",
                data_dir.display()
            );
            return Err(refused(why));
        }
        Self::within(&within)
    }

    pub(crate) fn within(within: &Path) -> Result<Self, Failure> {
        let made = tempfile::Builder::new()
            .prefix(COPY_PREFIX)
            .permissions(PermissionsExt::from_mode(0o700))
            .tempdir_in(within);
        let directory = made.map_err(|error| refused(within, error.to_string()))?;
        Ok(Self {
            _claim: claim_copy(directory.path()),
            directory,
            opening: Opening::default(),
        })
    }

    pub(crate) fn opening(&self) -> Opening {
        self.opening.clone()
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }
}

fn refused(within: &Path, why: String) -> Failure {
    let why = format!("cannot create a temporary copy in {}: {why}", within.display());
    Failure::usage("SCRATCH", why)
}

impl Drop for Scratch {
    /// After a signal, another thread may still be copying or opening the log. Copying stops once its directory is
    /// gone.
    fn drop(&mut self) {
        let path: PathBuf = self.path().to_path_buf();
        for _ in 0..MAX_REMOVALS {
            // The result is checked below.
            let _ = std::fs::remove_dir_all(&path);
            // The order matters: an open that starts later finds no directory, and the second check sees what a
            // finished open recreated.
            if !path.exists() && !self.opening.is_under_way() && !path.exists() {
                return;
            }
            std::thread::sleep(BETWEEN_REMOVALS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_never_copied_into_itself() {
        let data = tempfile::tempdir().unwrap();
        let within = data.path().join("a/b");
        std::fs::create_dir_all(&within).unwrap();
        for scratch in [data.path(), &within, &data.path().join("a/../a")] {
            let refused = Scratch::new(Some(scratch), data.path()).err().unwrap();
            assert_eq!(refused.exit, crate::exit::Exit::Usage);
        }
        let beside = tempfile::tempdir().unwrap();
        let path = Scratch::new(Some(beside.path()), data.path())
            .unwrap()
            .path()
            .to_path_buf();
        assert!(!path.exists(), "it goes with its value");
    }
}
