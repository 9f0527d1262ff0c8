//! Fills the backup file of one log from a directory or a server, and describes it, for every command that makes one.

use std::path::Path;

use covenant_codec::{MAX_OPERATOR_WHO_BYTES, MAX_OPERATOR_WHY_BYTES};
use covenant_journal::BackupFile;
use covenant_kit::table::column;
use covenant_rules::Operator;
use covenant_site::log_file::{NewFile, audit_entry, begin_download, restore_entry};
use serde::Serialize;

use super::offline::{DirectoryArgs, interrupted};
use crate::admin::default_actor;
use crate::args::talking_to;
use crate::exit::{Exit, Failure};
use crate::output::{Output, Table};
use crate::parse::time_text;
use crate::servers::corrupt_log;
use crate::stop::{Stop, unless_stopped};

pub(super) async fn copy_stopped(
    file: &NewFile<'_>,
    directory: &Path,
    is_final: bool,
) -> Result<BackupFile, Failure> {
    let (data_dir, scratch, role) = (directory.to_owned(), Some(file.folder.to_owned()), None);
    let source = DirectoryArgs {
        data_dir,
        scratch,
        role,
    };
    let mut write = file.writer()?;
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
    file.check()
}

pub(super) async fn download(file: &NewFile<'_>, url: &str, role: &str) -> Result<BackupFile, Failure> {
    let server = role.parse().unwrap_or(covenant_net::Role::Participant);
    let received = async {
        file.receive(begin_download(&talking_to(server, url)?).await?)
            .await
    };
    unless_stopped(Stop::on_signal()?, received)
        .await
        .ok_or_else(interrupted)??;
    let backup = file.check()?;
    if backup.header.role != role {
        let found = &backup.header.role;
        let why = format!("{url} is a {found}: give a coordinator as --endpoint, a ledger as --ledger");
        return Err(Failure::usage("BACKUP_FAILED", why));
    }
    Ok(backup)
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
        restore_entry(&self.operator(), order, backup, after)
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
        audit_entry(&self.operator(), order, before, after)
    }
}
