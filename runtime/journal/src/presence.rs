//! Notices that the directory of an open store was removed, moved or replaced.
//!
//! Writes to the open files still succeed then, but the next start would not find them. So servers refuse new work. They
//! keep running, because a backup can still be read from the open files.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::directory::{CONF, END, FORMAT_FILE};
use crate::files::{BLOBS, LOG_FILE};

/// How long a result is cached, because each check costs system calls.
const LOOK_PERIOD: Duration = Duration::from_millis(200);

/// What a server says about such a directory.
#[must_use]
pub fn gone_text(directory: &Path) -> String {
    format!(
        "the data directory {} was removed or replaced, so new work is refused. Do not stop this process, which may \
         have the only copy of the log. Move the directory back, or save the log with `covenant backup` and restore it",
        directory.display()
    )
}

pub(crate) struct Presence {
    directory: PathBuf,
    /// The device and the inode of the log's file.
    file: (u64, u64),
    /// When it last looked, and whether the directory was gone.
    last: Mutex<(Instant, bool)>,
}

impl Presence {
    pub(crate) fn new(directory: &Path, log_file: &File) -> io::Result<Self> {
        let found = log_file.metadata()?;
        Ok(Self {
            directory: directory.to_owned(),
            file: (found.dev(), found.ino()),
            last: Mutex::new((Instant::now(), false)),
        })
    }

    /// `differs` compares the content of the files. A directory that is moved back is no longer gone. Changes are logged.
    pub(crate) fn is_gone(&self, differs: impl Fn() -> bool) -> bool {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.0.elapsed() >= LOOK_PERIOD {
            let is_gone = self.lacks_a_file() || differs();
            match (last.1, is_gone) {
                (false, true) => {
                    tracing::error!(code = "DATA_DIRECTORY_LOST", "{}", gone_text(&self.directory))
                }
                (true, false) => tracing::info!("the data directory is back"),
                _ => {}
            }
            *last = (Instant::now(), is_gone);
        }
        last.1
    }

    /// Lets a write or a check by path fail without consequence if the directory is gone. The failure would end the
    /// process, and the log with it.
    pub(crate) fn excuse<E>(&self, result: Result<(), E>) -> Result<(), E> {
        result.or_else(|error| if self.lacks_a_file() { Ok(()) } else { Err(error) })
    }

    /// Any other error than a missing path says nothing about the files.
    pub(crate) fn lacks_a_file(&self) -> bool {
        let lacks = |name: &str| match self.directory.join(name).metadata() {
            Ok(found) => name == LOG_FILE && (found.dev(), found.ino()) != self.file,
            Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        };
        [LOG_FILE, FORMAT_FILE, CONF, END, BLOBS].into_iter().any(lacks)
    }
}
