//! Locks a data directory: exclusively for a server, and shared for those who only read it.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::path::Path;
use std::thread;
use std::time::Duration;

use crate::error::Error;
use crate::limits::SLED_LOCK_ATTEMPTS;

/// The name of the lock file. It holds the process id of the last server that locked it.
pub(crate) const LOCK: &str = "lock";

pub(crate) const SLED_LOCK_PAUSE: Duration = Duration::from_millis(10);

/// A lock that is held until this value is dropped.
#[derive(Debug)]
pub(crate) struct Lock(File);

impl Lock {
    /// Locks a directory for a server.
    pub(crate) fn exclusive(directory: &Path) -> Result<Self, Error> {
        let path = directory.join(LOCK);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .map_err(Error::io("open", &path))?;
        let mut lock = Self::take(directory, file, File::try_lock)?;
        let file = &mut lock.0;
        file.set_len(0)
            .and_then(|()| file.rewind())
            .and_then(|()| writeln!(file, "{}", std::process::id()))
            .map_err(Error::io("write", &path))?;
        Ok(lock)
    }

    /// Keeps servers out of a directory, but not other readers. A copied directory may have no lock file to lock.
    pub(crate) fn shared(directory: &Path) -> Result<Option<Self>, Error> {
        let path = directory.join(LOCK);
        match File::open(&path) {
            Ok(file) => Self::take(directory, file, File::try_lock_shared).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::io("open", &path)(error)),
        }
    }

    fn take(
        directory: &Path,
        file: File,
        lock: fn(&File) -> Result<(), TryLockError>,
    ) -> Result<Self, Error> {
        match lock(&file) {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::WouldBlock) => Err(Error::Locked {
                path: directory.to_path_buf(),
                holder: holder(&file),
            }),
            Err(TryLockError::Error(source)) => Err(Error::io("lock", &directory.join(LOCK))(source)),
        }
    }

    pub(crate) fn file(&self) -> &File {
        &self.0
    }
}

impl Drop for Lock {
    /// Closing the file is not enough. A child process that another thread is starting shares every open file until it calls
    /// exec, and would keep the directory locked for that time.
    fn drop(&mut self) {
        // If this fails, closing the file still releases the lock.
        let _ = self.0.unlock();
    }
}

/// Waits until no sled instance can change the log file. sled shortens the file on threads that outlive the instance,
/// and they hold sled's own lock on that file until they are done.
pub(crate) fn await_sled(directory: &Path, log_file: &File) -> Result<(), Error> {
    for _ in 0..SLED_LOCK_ATTEMPTS {
        match log_file.try_lock_shared() {
            Ok(()) => {
                return log_file
                    .unlock()
                    .map_err(Error::io("unlock the log in", directory));
            }
            Err(TryLockError::WouldBlock) => thread::sleep(SLED_LOCK_PAUSE),
            Err(TryLockError::Error(source)) => return Err(Error::io("lock the log in", directory)(source)),
        }
    }
    Err(Error::Locked {
        path: directory.to_path_buf(),
        holder: "unknown".to_owned(),
    })
}

/// The process id in a held lock file, or `unknown`.
fn holder(file: &File) -> String {
    let mut holder = String::new();
    let read = file.take(32).read_to_string(&mut holder);
    let known = read.is_ok() && !holder.trim().is_empty();
    if known {
        holder.trim().to_owned()
    } else {
        "unknown".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A duplicate of the descriptor is what a child process has between fork and exec.
    #[test]
    fn a_lock_ends_when_it_is_dropped_although_a_child_process_shares_its_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let takers: [fn(&Path) -> Lock; 2] = [
            |path| Lock::exclusive(path).unwrap(),
            |path| Lock::shared(path).unwrap().unwrap(),
        ];
        for take in takers {
            let lock = take(path);
            let _in_the_child = lock.file().try_clone().unwrap();
            assert!(matches!(Lock::exclusive(path), Err(Error::Locked { .. })));
            drop(lock);
            Lock::exclusive(path).unwrap();
        }
    }
}
