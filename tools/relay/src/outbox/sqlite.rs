//! Keeps a connection to a service's SQLite file, and the lock file of its outbox.

use std::fs::{File, TryLockError};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Once, PoisonError};

use rusqlite::{Connection, ErrorCode, OpenFlags};

use super::{NO_TABLE, STANDING_BY, unusable};
use crate::Error;

pub(super) struct Database {
    connection: Arc<Mutex<Connection>>,
    lock: File,
    path: PathBuf,
    inode: u64,
    standing_by: Once,
}

impl Database {
    /// Never creates the database: a mistyped path would look like an empty outbox.
    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        let open = || -> Result<Self, Box<dyn std::error::Error>> {
            let real = path.canonicalize()?;
            let connection = Connection::open_with_flags(&real, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
            // Without deletes, every event would be published again and again.
            if connection.is_readonly("main")? {
                return Err("it is read-only".into());
            }
            Ok(Self {
                connection: Arc::new(Mutex::new(connection)),
                lock: File::create(real.with_added_extension("relay-lock"))?,
                standing_by: Once::new(),
                path: path.into(),
                inode: real.metadata()?.ino(),
            })
        };
        let way = "name the service's SQLite file; the relay must be allowed to write it and its directory";
        open().map_err(|error| unusable(format!("{path:?} cannot be opened: {error}; {way}")))
    }

    /// Tells whether this relay has the lock.
    pub(super) fn lock(&self) -> Result<bool, Error> {
        // After a replacement, the connection would keep reading the old file, which gets no new events.
        let path = &self.path;
        if !path.metadata().is_ok_and(|now| now.ino() == self.inode) {
            return Err(unusable(format!(
                "{path:?} was replaced or removed; start the relay again"
            )));
        }
        match self.lock.try_lock() {
            Ok(()) => Ok(true),
            Err(TryLockError::WouldBlock) => {
                self.standing_by.call_once(|| tracing::warn!("{STANDING_BY}"));
                Ok(false)
            }
            Err(TryLockError::Error(error)) => Err(unusable(format!("the outbox cannot be locked: {error}"))),
        }
    }

    /// Runs on a thread of its own, because it may wait 5 s for the service's write lock.
    pub(super) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let connection = Arc::clone(&self.connection);
        let work = move || work(&connection.lock().unwrap_or_else(PoisonError::into_inner));
        let done = tokio::task::spawn_blocking(work).await.map_err(unusable)?;
        done.map_err(|error| match error.sqlite_error_code() {
            Some(ErrorCode::NotADatabase | ErrorCode::DatabaseCorrupt | ErrorCode::ReadOnly) => {
                unusable(format!("SQLite: {error}; check the file that --from names"))
            }
            _ if error.to_string().contains("no such table") => Error::Again(NO_TABLE.into()),
            _ => Error::Again(format!("SQLite: {error}")),
        })
    }
}
