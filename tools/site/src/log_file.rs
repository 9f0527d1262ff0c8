//! Writes and checks the backup file of one log.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use covenant_client::Link;
use covenant_codec::Audited;
use covenant_journal::BackupFile;
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::parse::time_text;
use covenant_kit::progress::mebibytes;
use covenant_kit::temp_dir::{COPY_PREFIX, claim_copy};
use covenant_proto::v1::backup_service_client::BackupServiceClient;
use covenant_proto::v1::{BackupRequest, BackupResponse};
use covenant_rules::Operator;
use tempfile::NamedTempFile;
use tonic::{Code, Status, Streaming};

/// How long the server may take to begin a backup, and to send each piece of it.
const TIMEOUT: Duration = Duration::from_secs(15);

/// A backup under a temporary name; it is removed unless it is published.
pub struct NewFile<'a> {
    path: &'a Path,
    /// The directory in which it is made.
    pub folder: &'a Path,
    temporary: NamedTempFile,
    _claim: Option<File>,
}

impl<'a> NewFile<'a> {
    /// Creates the temporary file. It fails if `path` exists.
    pub fn create(path: &'a Path) -> Result<Self, Failure> {
        let folder = folder_of_new(path)?;
        if path.to_string_lossy().ends_with('/') {
            return Err(unwritable(path, &io::ErrorKind::InvalidFilename.into()));
        }
        let temporary = NamedTempFile::with_prefix_in(COPY_PREFIX, folder);
        let temporary = temporary.map_err(|error| unwritable(path, &error.kind().into()))?;
        Ok(Self {
            path,
            folder,
            _claim: claim_copy(temporary.path()),
            temporary,
        })
    }

    /// Returns a function that appends a chunk and shows progress.
    pub fn writer(&self) -> Result<impl FnMut(&[u8]) -> Result<(), Failure> + use<>, Failure> {
        let mut file = self
            .temporary
            .reopen()
            .map_err(|error| unwritable(self.path, &error))?;
        let (path, mut progress, mut written) = (self.path.to_owned(), mebibytes("written"), 0);
        Ok(move |piece: &[u8]| {
            written += piece.len() as u64;
            progress(written);
            file.write_all(piece).map_err(|error| unwritable(&path, &error))
        })
    }

    /// Writes all that a server sends.
    pub async fn receive(&self, mut pieces: Streaming<BackupResponse>) -> Result<(), Failure> {
        let mut write = self.writer()?;
        loop {
            let piece = tokio::time::timeout(TIMEOUT, pieces.message()).await;
            let silent = |_| Err(Status::deadline_exceeded("the server stopped sending"));
            match piece.unwrap_or_else(silent).map_err(failed)? {
                Some(piece) => write(&piece.data)?,
                None => return Ok(()),
            }
        }
    }

    /// Forces the file and reads it back.
    pub fn check(&self) -> Result<BackupFile, Failure> {
        let forced = self.temporary.as_file().sync_all();
        forced.map_err(|error| unwritable(self.path, &error))?;
        Ok(BackupFile::check(self.temporary.path(), mebibytes("checked"))?)
    }

    /// Renames the file so that no other command cleans it up: it is about to become the only usable copy.
    pub fn protect(&mut self) -> Result<(), Failure> {
        let rename = |new: &Path| std::fs::rename(&self.temporary, new).and_then(|()| File::open(new));
        let renamed = tempfile::Builder::new()
            .prefix(".covenant-backup-")
            .make_in(self.folder, rename);
        self.temporary = renamed.map_err(|error| unwritable(self.path, &error))?;
        let forced = File::open(self.folder).and_then(|folder| folder.sync_all());
        forced.map_err(|error| unwritable(self.path, &error))
    }

    /// Keeps the file under its temporary name even if a later step fails.
    pub fn keep(&mut self) -> PathBuf {
        self.temporary.disable_cleanup(true);
        self.temporary.path().to_owned()
    }

    /// Gives the file its name, durably. It never replaces another.
    pub fn publish(self) -> Result<(), Failure> {
        let named = self
            .temporary
            .persist_noclobber(self.path)
            .map_err(io::Error::from);
        let forced = named.and_then(|_| File::open(self.folder)?.sync_all());
        forced.map_err(|error| unwritable(self.path, &error))
    }
}

/// The directory in which a backup with this path is made. Fails if the path exists.
pub(crate) fn folder_of_new(path: &Path) -> Result<&Path, Failure> {
    if path.symlink_metadata().is_ok() {
        return Err(unwritable(path, &io::ErrorKind::AlreadyExists.into()));
    }
    if path == Path::new("-") {
        return Err(unwritable(path, &io::ErrorKind::InvalidFilename.into()));
    }
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    Ok(folder.unwrap_or(Path::new(".")))
}

/// Asks a server for a backup. Its content is fixed when this returns.
pub async fn begin_download(link: &Link) -> Result<Streaming<BackupResponse>, Failure> {
    // The request has no deadline, because a deadline would also end the stream.
    let call = |channel, _| async move {
        match BackupServiceClient::new(channel)
            .backup(link.request(BackupRequest {}))
            .await
        {
            Err(status) if refusal(&status).is_none() => Err(status),
            answer => Ok(answer),
        }
    };
    Ok(link.ask(TIMEOUT, call).await?.map_err(failed)?.into_inner())
}

/// The exit code for a status that an immediate retry would not change.
fn refusal(status: &Status) -> Option<Exit> {
    match status.code() {
        Code::Aborted | Code::FailedPrecondition | Code::Unimplemented => Some(Exit::WrongState),
        Code::DataLoss => Some(Exit::Internal),
        _ => None,
    }
}

fn failed(status: Status) -> Failure {
    let why = match status.code() {
        Code::Unimplemented => "this server offers no backups: back up a database with its own tools",
        _ => status.message(),
    };
    let exit = refusal(&status).unwrap_or(Exit::Unknown);
    Failure::new(exit, "BACKUP_FAILED", format!("{why}; no file was created"))
}

pub(crate) fn unwritable(path: &Path, error: &io::Error) -> Failure {
    use io::ErrorKind as Kind;
    let exit = match error.kind() {
        Kind::AlreadyExists | Kind::DirectoryNotEmpty | Kind::StorageFull | Kind::QuotaExceeded => {
            Exit::WrongState
        }
        Kind::PermissionDenied | Kind::ReadOnlyFilesystem => Exit::NotAllowed,
        Kind::NotFound | Kind::NotADirectory | Kind::InvalidFilename => Exit::Usage,
        _ => Exit::Internal,
    };
    let why = match error.kind() {
        Kind::AlreadyExists | Kind::DirectoryNotEmpty => {
            "it exists already, and a backup never overwrites; name a new file".to_owned()
        }
        Kind::NotFound => "its directory does not exist; create it, or name another one".to_owned(),
        _ => format!("{error}; name a new file in a writable directory with enough free space"),
    };
    let why = format!("--to {}: {why}", path.display());
    Failure::new(exit, "BACKUP_FILE", why)
}

/// Reads a whole backup, and fails unless it is intact.
pub fn check(path: &Path) -> Result<BackupFile, Failure> {
    BackupFile::check(path, mebibytes("checked")).map_err(|error| {
        let Failure { exit, message, .. } = error.into();
        let exit = if exit == Exit::NotAllowed {
            exit
        } else {
            Exit::Usage
        };
        Failure::new(exit, "BACKUP_FILE", message)
    })
}

/// The audit entry of a command that has made a directory from this backup.
#[must_use]
pub fn restore_entry(by: &Operator, order: &str, backup: &BackupFile, after: &str) -> Vec<u8> {
    let taken = time_text(backup.header.taken_unix_ms);
    let before = format!("file of {taken}, SHA-256 {}", backup.sha256);
    audit_entry(by, order, &before, after)
}

/// The audit entry of a command that changes a log which no server is running.
#[must_use]
pub fn audit_entry(by: &Operator, order: &str, before: &str, after: &str) -> Vec<u8> {
    Audited {
        at: covenant_client::unix_now(),
        by,
        order,
        transaction_id: None,
        xid: None,
        participants: &[],
        before,
        after,
    }
    .encode()
}
