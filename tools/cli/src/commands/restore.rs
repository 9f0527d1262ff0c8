//! `covenant restore`, `move` and `retire`: create a data directory from a backup, move it to another host, or take it
//! out of service.

use std::path::{Path, PathBuf};

use covenant_cluster::{REPLICA_ROLE, is_replica};
use covenant_codec::{Audited, MAX_OPERATOR_WHO_BYTES, MAX_OPERATOR_WHY_BYTES};
use covenant_journal::{BackupFile, Stopped};
use covenant_rules::Operator;
use serde_json::json;

use super::backup::{NewFile, Summary, mebibytes};
use super::offline::DirectoryArgs;
use crate::admin::{agrees, default_actor};
use crate::exit::{Exit, Failure};
use crate::output::{Output, Table, say};
use crate::parse::{option, time_text};

/// Create a data directory from a backup. No server needs to be running.
#[derive(clap::Args)]
#[command(after_help = "\
The directory must be missing or empty. If a restore is interrupted, run it again. No server can start on the
directory until a restore has finished.

A coordinator gets a new lineage. It finishes the commits that are in the backup. For anything later it
answers UNKNOWN, never ABORT. It starts as SUSPECT: make sure that the old coordinator has stopped, then run
`covenant coordinator clear-suspect`. A branch in a database that the backup has no decision for stays prepared,
and `covenant in-doubt` lists it as UNDECIDED.

A ledger keeps its lineage, so that decisions still reach its prepared branches. If it lacks commits, its
coordinator does not let it join (STATE_ROLLED_BACK).

For all the steps, see `Restore a coordinator` in docs/operating/runbook.md, or `Restore a ledger` in
docs/reference/ledger.md.

Exit codes:
  0   restored
  2   the file is not a complete backup
  5   permission was denied
  6   the directory is not empty

Examples:
  covenant restore --from c1.backup --dry-run
  covenant restore --from c1.backup --data-dir data/c1 --reason 'the disk failed'")]
pub(crate) struct RestoreArgs {
    /// The file that `covenant backup` wrote.
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    /// The directory to create.
    #[arg(long, value_name = "DIR", required_unless_present = "dry_run")]
    data_dir: Option<PathBuf>,
    /// Only verify the file and describe it.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    by: AuditArgs,
    #[command(flatten)]
    output: Output,
}

/// Move the data of a stopped server to another host, with its identity and its unfinished work.
#[derive(clap::Args)]
#[command(after_help = "\
On the old host, --to writes the file and retires the directory, so that the old and the new server can never
both run. On the new host, --from creates the directory and deletes the file.

Use a file only once, and delete any copies of it. After the new server has run, a copy is an old backup,
which you may use only with `covenant restore`.

Exit codes:
  0   done
  1   you did not confirm
  2   the file is not from `move --to`
  6   the directory is in use, retired or not empty

Examples:
  covenant move --data-dir data/c1 --to c1.move      on the old host
  covenant move --data-dir data/c1 --from c1.move    on the new host")]
#[command(group = clap::ArgGroup::new("direction").required(true))]
pub(crate) struct MoveArgs {
    /// The data directory on this host.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// On the old host: the file to create. Give --reason later, with --from.
    #[arg(long, value_name = "FILE", group = "direction", conflicts_with = "reason")]
    to: Option<PathBuf>,
    /// On the new host: the file that `move --to` wrote.
    #[arg(long, value_name = "FILE", group = "direction")]
    from: Option<PathBuf>,
    /// Do not ask for confirmation.
    #[arg(long, short = 'y')]
    yes: bool,
    #[command(flatten)]
    by: AuditArgs,
    #[command(flatten)]
    output: Output,
}

/// Mark the data directory of a stopped server so that nothing starts on it again.
#[derive(clap::Args)]
#[command(after_help = "\
Nothing is deleted: `covenant log` and `covenant backup --data-dir` can still read the directory. To free a
participant's name at its coordinator, see `covenant participant retire`.

Exit codes:
  0   retired
  1   you did not confirm
  2   the directory has no log
  6   the directory is in use, is corrupt, or has unfinished work

Examples:
  covenant retire --data-dir data/c1")]
pub(crate) struct RetireArgs {
    #[command(flatten)]
    directory: DirectoryArgs,
    /// Retire the directory even if it is corrupt or has unfinished work. Use it when a restore has replaced the
    /// directory.
    #[arg(long)]
    force: bool,
    /// Only check whether the directory can be retired.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short = 'y')]
    yes: bool,
    #[command(flatten)]
    output: Output,
}

#[derive(clap::Args, Clone)]
pub(super) struct AuditArgs {
    /// The reason, which is recorded in the new directory's audit log.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// The operator's name, which is recorded. Default: USER@HOST.
    #[arg(long, value_name = "NAME", env = "COVENANT_ACTOR")]
    actor: Option<String>,
}

impl AuditArgs {
    fn entry(self, order: &str, backup: &BackupFile, after: &str) -> Vec<u8> {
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

    pub(super) fn encode(self, order: &str, before: &str, after: &str) -> Vec<u8> {
        let (who, why) = (
            self.actor.unwrap_or_else(default_actor),
            self.reason.unwrap_or_default(),
        );
        Audited {
            at: covenant_client::unix_now(),
            by: &Operator {
                who: who.into(),
                why: why.into(),
            },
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

pub(crate) async fn restore(args: RestoreArgs) -> Result<Exit, Failure> {
    args.by.check()?;
    let backup = check(&args.from)?;
    let mut summary = Summary::of(&args.from, &backup);
    let Some(directory) = args.data_dir.filter(|_| !args.dry_run) else {
        return summary.show(args.output);
    };
    let restore = backup.restore(&directory, mebibytes("restored"))?;
    let (after, next, section) = if backup.header.role == "coordinator" {
        let renewed = covenant_coordinator::renew_lineage(restore.open()?).await;
        let (former, new) = renewed.map_err(|error| Failure::internal("COORDINATOR", error.to_string()))?;
        (summary.former_lineage, summary.lineage) = (Some(former.to_string()), Some(new.to_string()));
        let next = "make sure that the old coordinator has stopped, start this one, and run `covenant coordinator clear-suspect`";
        (
            format!("lineage {new}, former {former}"),
            next,
            "docs/operating/runbook.md, Restore a coordinator",
        )
    } else {
        restore.open()?.journal.close()?;
        let next = "make sure that the old ledger has stopped, run `covenant participant retire`, start this one, and settle what `covenant reconcile --since` lists";
        (
            "same lineage".to_owned(),
            next,
            "docs/reference/ledger.md, Restore a ledger",
        )
    };
    restore.finish(&args.by.entry("Restore", &backup, &after))?;
    say(&format!("restored ({after}); now {next} ({section})"));
    summary.show(args.output)
}

fn check(path: &Path) -> Result<BackupFile, Failure> {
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

pub(crate) async fn relocate(args: MoveArgs) -> Result<Exit, Failure> {
    args.by.check()?;
    let (directory, output) = (&args.data_dir, args.output);
    if let Some(path) = &args.to {
        let stopped = Stopped::hold(directory)?;
        // The server may have run on its new host since, so a second file would be out of date.
        if stopped.is_retired() {
            return Err(covenant_journal::Error::Retired { path: args.data_dir }.into());
        }
        if is_replica(directory) {
            let why = format!(
                "{} is a replica of a log on etcd, and may lack decisions. Start a standby on the new host, or leave etcd with \
                 `covenant log copy`",
                directory.display()
            );
            return Err(Failure::new(Exit::WrongState, "DATA_DIRECTORY", why));
        }
        if !confirm(args.yes, directory)? {
            return Ok(Exit::Negative);
        }
        let mut file = NewFile::create(path)?;
        let backup = file.copy_stopped(directory, true).await?;
        file.protect()?;
        // Retire first: the file must not get its final name while the old directory can still start.
        stopped.retire(&backup.header.role)?;
        let kept = file.keep();
        file.publish().map_err(|mut failure| {
            failure.message += &format!(
                ". The directory is retired, so rename {} yourself",
                kept.display()
            );
            failure
        })?;
        return Summary::of(path, &backup).show(output);
    }
    let path = args.from.unwrap_or_default();
    let backup = check(&path)?;
    if !backup.header.is_final {
        let why =
            "is a backup, and its server may have kept running after it was taken; use `covenant restore`";
        return Err(Failure::usage("BACKUP_FILE", format!("{} {why}", path.display())));
    }
    let restore = backup.restore(directory, mebibytes("restored"))?;
    restore.open()?.journal.close()?;
    restore.finish(&args.by.entry("Move", &backup, "same lineage"))?;
    if let Err(error) = std::fs::remove_file(&path) {
        say(&format!(
            "delete {} yourself ({error}): it must not be used twice",
            path.display()
        ));
    }
    Summary::of(&path, &backup).show(output)
}

pub(crate) async fn retire(args: RetireArgs) -> Result<Exit, Failure> {
    let (role, directory) = (args.directory.role()?, &args.directory.data_dir);
    let (stopped, place) = (Stopped::hold(directory)?, directory.to_string_lossy());
    // Ask first: reading the log catches signals, after which Ctrl-C no longer ends the prompt.
    if !args.dry_run && !confirm(args.yes, directory)? {
        return Ok(Exit::Negative);
    }
    if !args.force && !stopped.is_retired() {
        let read = args
            .directory
            .read(|log| Ok((log.corruption(), log.unfinished(false)?)));
        let found = match read.await? {
            (Some(_), _) | (_, (_, true)) => Some("is corrupt".to_owned()),
            (_, (open, _)) => (!open.is_empty()).then(|| format!("has unfinished work ({})", open.len())),
        };
        if let Some(found) = found {
            let why = format!(
                "{place} {found}; let its server finish, or give --force if a restore has replaced it"
            );
            let mut failure = Failure::new(Exit::WrongState, "NOT_FINISHED", why);
            failure.next = vec![format!(
                "covenant log dump --unfinished {}",
                option("--data-dir", &place)
            )];
            return Err(failure);
        }
    }
    if !args.dry_run {
        let replica = is_replica(directory).then_some(REPLICA_ROLE);
        stopped.retire(replica.unwrap_or(role.name()))?;
    }
    let mut table = Table::new(&["DIRECTORY", "ROLE", "RETIRED"]);
    let retired = if args.dry_run { "would be" } else { "yes" };
    table.row([&place, role.name(), retired].map(str::to_owned).into());
    let shown = json!({"data_dir": place, "role": role, "dry_run": args.dry_run});
    args.output.one(&shown, |_| vec![table])?;
    Ok(Exit::Done)
}

fn confirm(yes: bool, directory: &Path) -> Result<bool, Failure> {
    Ok(yes || agrees(&format!("No server will start on {} again", directory.display()))?)
}
