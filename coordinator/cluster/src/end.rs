//! Says whether the databases must be asked about the end of a log, wherever that log is now (H13).
//!
//! A shared log has the doubt in its store. A log that was moved out of PostgreSQL has it in the file `unchecked` of its
//! directory, which holds a [`DoubtedEnd`] as JSON.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use covenant_journal::ImageError;

use crate::log::{DoubtedEnd, json};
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
    /// For a journal that was just opened, and ends at `last`. `starts` has the random bits of its last start,
    /// and of the one that begins now. Without a leadership, it is in `directory`. Blocks.
    ///
    /// # Errors
    /// If the directory's file cannot be read or written.
    pub fn open(
        leadership: Option<Arc<Tenure>>,
        directory: &Path,
        last: u64,
        starts: [u64; 2],
    ) -> Result<Self, Error> {
        Ok(Self(match leadership {
            Some(leadership) => {
                leadership.note_end(last, starts);
                Place::Store(leadership)
            }
            None => {
                let end = read(directory)?.map(|earlier| DoubtedEnd::renewed(Some(earlier), last, starts));
                end.map_or(Ok(()), |_| write(directory, end))?;
                Place::Directory(directory.to_owned(), Arc::new(end.map(|it| it.position).into()))
            }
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

    /// The last position from before the doubt, until the end of the doubt is durable. An agent that knows a later
    /// one has it from a lost part of the log, so none may be told a position meanwhile.
    #[must_use]
    pub fn doubted(&self) -> Option<u64> {
        match &self.0 {
            Place::Store(leadership) => leadership.doubted_end(),
            Place::Directory(_, end) => *lock(end),
        }
    }

    /// H15: whether the log is known to have gone back, and has no new lineage for that yet. `suspect` is its record of
    /// that name, with the participant that has caused it. A new lineage leaves a record without one.
    #[must_use]
    pub fn has_gone_back<Name>(&self, suspect: Option<&(Option<Name>, u64)>) -> bool {
        let leadership = match &self.0 {
            Place::Store(leadership) => Some(leadership),
            Place::Directory(..) => None,
        };
        match suspect {
            Some((None, _)) => false,
            Some(_) => self.is_unchecked() || leadership.is_some_and(|it| it.member.log.store.can_go_back()),
            None => leadership
                .and_then(|it| it.unchecked())
                .is_some_and(|one| one.has_lost),
        }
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

pub(crate) fn read(directory: &Path) -> Result<Option<DoubtedEnd>, Error> {
    let end = match std::fs::read(directory.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        bytes => bytes.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
    };
    Ok(Some(end.map_err(|error| {
        ImageError::caused("reading the file unchecked", error)
    })?))
}

/// Stores the doubt about a directory's log durably, or that there is none.
pub(crate) fn write(directory: &Path, end: Option<DoubtedEnd>) -> Result<(), Error> {
    let path = directory.join(FILE);
    let store = || {
        if let Some(end) = end {
            let new = path.with_extension("new");
            std::fs::write(&new, json(&end))?;
            File::open(&new)?.sync_all()?;
            std::fs::rename(new, &path)?;
        } else if path.try_exists()? {
            std::fs::remove_file(&path)?;
        }
        File::open(directory)?.sync_all()
    };
    Ok(store().map_err(|error| ImageError::caused("writing the file unchecked", error))?)
}
