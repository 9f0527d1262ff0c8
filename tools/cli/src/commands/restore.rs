//! `covenant restore`, `move` and `retire`: create a data directory from a backup, move it to another host, or take it
//! out of service.

use std::path::{Path, PathBuf};

use covenant_cluster::{REPLICA_ROLE, is_replica};
use covenant_journal::Stopped;
use covenant_site::log_file::{NewFile, check};
use serde_json::json;

use super::backup_file::{AuditArgs, Summary, copy_stopped};
use super::database::FileArgs;
use super::offline::DirectoryArgs;
use crate::admin::agrees;
use crate::exit::{Exit, Failure};
use crate::output::{Output, Table, say};
use crate::parse::option;
use crate::progress::mebibytes;

/// Restore a data directory, or a coordinator together with its databases. No coordinator needs to be running.
#[derive(clap::Args)]
#[command(after_help = "\
The directory must be missing or empty. If a restore is interrupted, run it again. No server can start on the
directory until a restore has finished.

The backup of a site is also loaded into databases, which must exist and be empty. If it has no dumps, first
recover each database to the point that a dry run prints. The site's coordinator serves at once, and cannot be mixed
up with the original. See docs/operating/site-backups.md.

A coordinator alone gets a new lineage. It finishes the commits that are in the backup. For anything later it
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
  4   a database was not reached
  5   permission was denied
  6   the directory or a database is not empty, a database is not at its point, or the site would lack rows or
      something that guards them
  7   the restore of a site was interrupted
  8   the site is restored and can serve, but lacks the objects that are listed

Examples:
  covenant restore --from c1.backup --dry-run
  covenant restore --from c1.backup --data-dir data/c1 --reason 'the disk failed'
  COVENANT_DATABASES='orders=postgres://shop@new1/orders' covenant restore --from monday --data-dir data/c1")]
pub(crate) struct RestoreArgs {
    /// The file or the directory that `covenant backup` wrote.
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    /// The directory to create.
    #[arg(long, value_name = "DIR", required_unless_present = "dry_run")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    site: SiteArgs,
    /// Only verify the backup and describe it. For a site with --data-dir, also check the directory and the databases.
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

#[derive(clap::Args)]
struct SiteArgs {
    /// For a site: the address of an empty or recovered database; repeat it for each. Default: the variable COVENANT_DATABASES, with white space between them.
    #[arg(long = "database", value_name = "NAME=URL")]
    databases: Vec<String>,
    #[command(flatten)]
    file: FileArgs,
    /// For a site: this database has its dump already, from you or from a restore that did not finish. Compare it instead of loading it.
    #[arg(long, value_name = "NAME")]
    loaded: Vec<String>,
    /// For a site: go on without a unique index, constraint, trigger or policy, or what the server lacks for the dump. Missing rows still fail.
    #[arg(long)]
    accept_missing: bool,
}

impl SiteArgs {
    /// The file does not count, because it may come from the environment.
    fn is_given(&self) -> bool {
        !self.databases.is_empty() || !self.loaded.is_empty() || self.accept_missing
    }
}

pub(crate) async fn restore(args: RestoreArgs) -> Result<Exit, Failure> {
    args.by.check()?;
    if args.from.is_dir() {
        let has_databases = args.data_dir.is_some() || args.site.is_given();
        let restore = covenant_site::Restore {
            from: &args.from,
            data_dir: args.data_dir.as_deref(),
            dry_run: args.dry_run,
            loaded: &args.site.loaded,
            accept_missing: args.site.accept_missing,
            by: args.by.operator(),
        };
        let databases = || {
            has_databases
                .then(|| args.site.file.databases(&args.site.databases))
                .transpose()
        };
        return restore.run(databases, args.output).await;
    }
    if args.site.is_given() {
        let why = format!(
            "{} is no directory, and only a backup with --site has databases",
            args.from.display()
        );
        return Err(Failure::usage("BACKUP_FILE", why));
    }
    if args.from.with_file_name(covenant_site::MANIFEST).exists() {
        say(
            "warning: this file seems to be part of a site's backup; to restore the databases too, give its directory",
        );
    }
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
                "{} is a replica of a shared log, and may lack decisions. Start a standby on the new host, or move the log out with \
                 `covenant log copy`",
                directory.display()
            );
            return Err(Failure::new(Exit::WrongState, "DATA_DIRECTORY", why));
        }
        if !confirm(args.yes, directory)? {
            return Ok(Exit::Negative);
        }
        let mut file = NewFile::create(path)?;
        let backup = copy_stopped(&file, directory, true).await?;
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
