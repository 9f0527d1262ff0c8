//! Writes, checks and describes the backup file of one log, for every command that makes or reads one.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use covenant_client::Link;
use covenant_codec::{Audited, MAX_OPERATOR_WHO_BYTES, MAX_OPERATOR_WHY_BYTES};
use covenant_journal::BackupFile;
use covenant_kit::table::column;
use covenant_kit::temp_dir::{COPY_PREFIX, claim_copy};
use covenant_proto::v1::backup_service_client::BackupServiceClient;
use covenant_proto::v1::{BackupRequest, BackupResponse};
use covenant_rules::Operator;
use serde::Serialize;
use tempfile::NamedTempFile;
use tonic::{Code, Status, Streaming};

use super::offline::{DirectoryArgs, interrupted};
use crate::admin::default_actor;
use crate::args::talking_to;
use crate::exit::{Exit, Failure};
use crate::output::{Output, Table};
use crate::parse::time_text;
use crate::progress::Progress;
use crate::servers::corrupt_log;
use crate::stop::{Stop, unless_stopped};

/// How long the server may take to begin a backup, and to send each piece of it.
const TIMEOUT: Duration = Duration::from_secs(15);

/// A backup under a temporary name; it is removed unless it is published.
pub(super) struct NewFile<'a> {
    path: &'a Path,
    pub(super) folder: &'a Path,
    temporary: NamedTempFile,
    _claim: Option<File>,
}

impl<'a> NewFile<'a> {
    pub(super) fn create(path: &'a Path) -> Result<Self, Failure> {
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
    fn writer(&self) -> Result<impl FnMut(&[u8]) -> Result<(), Failure> + use<>, Failure> {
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

    pub(super) async fn copy_stopped(&self, directory: &Path, is_final: bool) -> Result<BackupFile, Failure> {
        let (data_dir, scratch) = (directory.to_owned(), Some(self.folder.to_owned()));
        let (source, mut write) = (
            DirectoryArgs {
                data_dir,
                scratch,
                role: None,
            },
            self.writer()?,
        );
        let copied = source.read(move |log| match (&log.opened, log.corruption()) {
            (Ok(opened), None) => {
                let backup = opened.journal.backup()?;
                let mut pieces = if is_final { backup.into_final() } else { backup };
                pieces.try_for_each(|piece| write(&piece?))
            }
            (_, why) => {
                let failure = Failure::internal("DATA_DIRECTORY", why.unwrap_or_default());
                Err(corrupt_log(failure, &log.original))
            }
        });
        copied.await?;
        self.check()
    }

    pub(super) async fn download(&self, url: &str, role: &str) -> Result<BackupFile, Failure> {
        let server = role.parse().unwrap_or(covenant_net::Role::Participant);
        let received = async {
            self.receive(begin_download(&talking_to(server, url)?).await?)
                .await
        };
        unless_stopped(Stop::on_signal()?, received)
            .await
            .ok_or_else(interrupted)??;
        let backup = self.check()?;
        if backup.header.role != role {
            let found = &backup.header.role;
            let why = format!("{url} is a {found}: give a coordinator as --endpoint, a ledger as --ledger");
            return Err(Failure::usage("BACKUP_FAILED", why));
        }
        Ok(backup)
    }

    pub(super) async fn receive(&self, mut pieces: Streaming<BackupResponse>) -> Result<(), Failure> {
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
    pub(super) fn check(&self) -> Result<BackupFile, Failure> {
        let forced = self.temporary.as_file().sync_all();
        forced.map_err(|error| unwritable(self.path, &error))?;
        Ok(BackupFile::check(self.temporary.path(), mebibytes("checked"))?)
    }

    /// Renames the file so that no other command cleans it up: it is about to become the only usable copy.
    pub(super) fn protect(&mut self) -> Result<(), Failure> {
        let rename = |new: &Path| std::fs::rename(&self.temporary, new).and_then(|()| File::open(new));
        let renamed = tempfile::Builder::new()
            .prefix(".covenant-backup-")
            .make_in(self.folder, rename);
        self.temporary = renamed.map_err(|error| unwritable(self.path, &error))?;
        let forced = File::open(self.folder).and_then(|folder| folder.sync_all());
        forced.map_err(|error| unwritable(self.path, &error))
    }

    /// Keeps the file under its temporary name even if a later step fails.
    pub(super) fn keep(&mut self) -> PathBuf {
        self.temporary.disable_cleanup(true);
        self.temporary.path().to_owned()
    }

    pub(super) fn publish(self) -> Result<(), Failure> {
        let named = self
            .temporary
            .persist_noclobber(self.path)
            .map_err(io::Error::from);
        let forced = named.and_then(|_| File::open(self.folder)?.sync_all());
        forced.map_err(|error| unwritable(self.path, &error))
    }
}

/// The directory in which a backup with this path is made. Fails if the path exists.
pub(super) fn folder_of_new(path: &Path) -> Result<&Path, Failure> {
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
pub(super) async fn begin_download(link: &Link) -> Result<Streaming<BackupResponse>, Failure> {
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
        Code::Unimplemented => {
            "this server offers no backups: stop an older Covenant and give --data-dir; back up a database with its own tools"
        }
        _ => status.message(),
    };
    Failure::new(
        refusal(&status).unwrap_or(Exit::Unknown),
        "BACKUP_FAILED",
        format!("{why}; no file was created"),
    )
}

pub(super) fn unwritable(path: &Path, error: &io::Error) -> Failure {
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

/// Returns a progress callback that takes a byte count and updates the line once per MiB.
pub(super) fn mebibytes(done: &'static str) -> impl FnMut(u64) {
    let (progress, mut shown) = (Progress::default(), 0);
    move |bytes| {
        if std::mem::replace(&mut shown, bytes >> 20) != bytes >> 20 {
            progress.show(&format!("{shown} MiB {done}"));
        }
    }
}

/// A backup file as `backup`, `restore` and `move` show it.
#[derive(Serialize)]
pub(super) struct Summary {
    file: String,
    role: String,
    taken: String,
    position: u64,
    bytes: u64,
    sha256: String,
    /// Null unless a coordinator was restored.
    pub(super) lineage: Option<String>,
    pub(super) former_lineage: Option<String>,
}

impl Summary {
    pub(super) fn of(path: &Path, backup: &BackupFile) -> Self {
        Self {
            file: path.display().to_string(),
            role: backup.header.role.clone(),
            taken: time_text(backup.header.taken_unix_ms),
            position: backup.header.position,
            bytes: backup.bytes,
            sha256: backup.sha256.clone(),
            lineage: None,
            former_lineage: None,
        }
    }

    pub(super) fn show(&self, output: Output) -> Result<Exit, Failure> {
        let columns = [
            column("FILE", "file"),
            column("ROLE", "role"),
            column("TAKEN", "taken"),
            column("POSITION", "position").right(),
            column("BYTES", "bytes").right(),
            column("SHA256", "sha256"),
        ];
        output.one(self, |wide| vec![Table::of(&columns, [self], wide)])?;
        Ok(Exit::Done)
    }
}

pub(super) fn check(path: &Path) -> Result<BackupFile, Failure> {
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

#[derive(clap::Args, Clone)]
pub(crate) struct AuditArgs {
    /// The reason, which is recorded in the new directory's audit log.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// The operator's name, which is recorded. Default: USER@HOST.
    #[arg(long, value_name = "NAME", env = "COVENANT_ACTOR")]
    actor: Option<String>,
}

impl AuditArgs {
    pub(super) fn entry(self, order: &str, backup: &BackupFile, after: &str) -> Vec<u8> {
        let taken = time_text(backup.header.taken_unix_ms);
        let before = format!("file of {taken}, SHA-256 {}", backup.sha256);
        self.encode(order, &before, after)
    }

    pub(super) fn check(&self) -> Result<(), Failure> {
        for (flag, text, max) in [
            ("--actor", &self.actor, MAX_OPERATOR_WHO_BYTES),
            ("--reason", &self.reason, MAX_OPERATOR_WHY_BYTES),
        ] {
            if let Some(bytes) = text.as_ref().map(String::len).filter(|bytes| *bytes > max) {
                let why = format!("{flag} has {bytes} bytes; give at most {max}");
                return Err(Failure::usage("INVALID_ARGUMENT", why));
            }
        }
        Ok(())
    }

    pub(super) fn operator(self) -> Operator {
        Operator {
            who: self.actor.unwrap_or_else(default_actor).into(),
            why: self.reason.unwrap_or_default().into(),
        }
    }

    pub(super) fn encode(self, order: &str, before: &str, after: &str) -> Vec<u8> {
        Audited {
            at: covenant_client::unix_now(),
            by: &self.operator(),
            order,
            transaction_id: None,
            xid: None,
            participants: &[],
            before,
            after,
        }
        .encode()
    }
}
