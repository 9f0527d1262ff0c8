//! Says whether the databases must be asked about the end of a log, wherever that log is now (H13).
//!
//! A shared log has the doubt in its store. A log that was moved out of PostgreSQL has it in the file `unchecked` of its
//! directory, which holds the journal's last position at the move.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use covenant_journal::ImageError;

use crate::{Error, Tenure, lock};

const FILE: &str = "unchecked";

/// What is known about the end of the log that a coordinator serves.
#[derive(Clone)]
pub struct LogEnd(Place);

#[derive(Clone)]
enum Place {
    Store(Arc<Tenure>),
    Directory(PathBuf, Arc<Mutex<Option<u64>>>),
}

impl LogEnd {
    /// For a journal that was just opened, and ends at `last`. Without a leadership, it is in `directory`. Blocks.
    ///
    /// # Errors
    /// If the directory's file cannot be read.
    pub fn open(leadership: Option<Arc<Tenure>>, directory: &Path, last: u64) -> Result<Self, Error> {
        Ok(Self(match leadership {
            Some(leadership) => {
                leadership.note_end(last);
                Place::Store(leadership)
            }
            None => Place::Directory(directory.to_owned(), Arc::new(read(directory)?.into())),
        }))
    }

    /// Whether no running process vouches for the end, and the databases have not all been asked about it.
    #[must_use]
    pub fn is_unchecked(&self) -> bool {
        match &self.0 {
            Place::Store(leadership) => leadership.is_unchecked(),
            Place::Directory(..) => self.doubted().is_some(),
        }
    }

    /// The last position from before the doubt, until the end of the doubt is durable. A participant that knows a later
    /// one has it from a lost part of the log, so none may be told a position meanwhile.
    #[must_use]
    pub fn doubted(&self) -> Option<u64> {
        match &self.0 {
            Place::Store(leadership) => leadership.doubted_end(),
            Place::Directory(_, end) => *lock(end),
        }
    }

    /// H14: whether the end is known to be lost.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        matches!(&self.0, Place::Store(it) if it.unchecked().is_some_and(|one| one.has_lost))
    }

    /// Whether the log may go back in time with a server of PostgreSQL, or may have done so.
    #[must_use]
    pub fn may_go_back(&self) -> bool {
        self.is_unchecked() || matches!(&self.0, Place::Store(it) if it.member.is_on_postgres())
    }

    /// The databases whose agents run in a cluster's process.
    #[must_use]
    pub fn own_databases(&self) -> Vec<String> {
        match &self.0 {
            Place::Store(leadership) => leadership.member.database_names(),
            Place::Directory(..) => Vec::new(),
        }
    }

    /// Ends the doubt, also for later starts.
    pub fn mark_checked(&self) {
        match &self.0 {
            Place::Store(leadership) => leadership.mark_checked(),
            Place::Directory(directory, end) if self.is_unchecked() => match write(directory, None) {
                Ok(()) => *lock(end) = None,
                Err(error) => tracing::error!(code = "DATA_DIRECTORY", "{error}"),
            },
            Place::Directory(..) => {}
        }
    }
}

pub(crate) fn read(directory: &Path) -> Result<Option<u64>, Error> {
    let end = match std::fs::read_to_string(directory.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.and_then(|text| text.trim().parse().map_err(io::Error::other)),
    };
    Ok(Some(end.map_err(|error| {
        ImageError::caused("reading the file unchecked", error)
    })?))
}

/// Stores the doubt about a directory's log durably, or that there is none.
pub(crate) fn write(directory: &Path, end: Option<u64>) -> Result<(), Error> {
    let path = directory.join(FILE);
    let store = || {
        if let Some(end) = end {
            std::fs::write(&path, format!("{end}\n"))?;
            File::open(&path)?.sync_all()?;
        } else if path.try_exists()? {
            std::fs::remove_file(&path)?;
        }
        File::open(directory)?.sync_all()
    };
    Ok(store().map_err(|error| ImageError::caused("writing the file unchecked", error))?)
}
