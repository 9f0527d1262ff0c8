//! `covenant backup`: writes the data of a coordinator or a ledger to one file, or that of a whole site to a directory.

use std::path::PathBuf;
use std::time::Duration;

use covenant_client::Operators;
use covenant_proto::v1::ReportSiteBackupRequest;
use covenant_site::Backup;
use covenant_site::log_file::NewFile;

use super::backup_file::{Summary, copy_stopped, download};
use super::database::FileArgs;
use crate::args::{EndpointArgs, READ_TIMEOUT, talking_to};
use crate::exit::{Exit, Failure};
use crate::holds::HoldArgs;
use crate::output::{Output, say};

/// Back up a running coordinator or ledger, or a coordinator together with its databases.
#[derive(clap::Args)]
#[command(after_help = "\
The file contains everything that was durable at one moment, including the audit log. It gets its final name
only after it has been written to disk and verified. Only its owner can read it, and an existing file is never
overwritten. If a backup is killed, the next backup or move into the same directory removes its temporary
files.

With --site, it creates a directory in the same way. That has the coordinator's log and a dump of each of its
databases, all from one moment. It needs pg_dump, and mariadb-dump or mysqldump. With --no-dumps, it instead
marks a point to which you can recover each database with its own tools, and commits wait for up to 2 s. That needs
the agents' rights in the databases. See docs/operating/site-backups.md.

Exit codes:
  0   the backup was written
  1   a database refused a statement
  2   the file cannot be created at that path, or a database's URL is missing or wrong
  4   the server or a database was not reached
  5   permission was denied
  6   the file exists, the disk is full, the server cannot take a backup now, a branch stays prepared, a schema
      would be left out, or a dump program is missing or has failed
  7   the backup was interrupted, or its quiet point did not last, and no file was created
  70  the log is corrupt

Examples:
  covenant backup --to c1.backup
  covenant backup --site --to monday
  covenant backup --site --no-dumps --to noon
  covenant backup --to ledger-a.backup --ledger http://127.0.0.1:7410
  covenant backup --to c1.backup --data-dir data/c1")]
#[command(mut_arg("max_hold", |arg| arg.requires("site").default_value_if("no_dumps", "true", "4s")))]
#[command(mut_arg("reason", |arg| arg.requires("site")))]
pub(crate) struct Args {
    /// The file to create, or with --site the directory.
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    #[command(flatten)]
    endpoint: EndpointArgs,
    /// Back up the ledger at this address instead of the coordinator.
    #[arg(long, value_name = "URL", conflicts_with = "data_dir")]
    ledger: Option<String>,
    /// Back up the data directory of a stopped server instead. This needs free space for a copy of the directory next
    /// to the file.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Back up the coordinator together with all its databases.
    #[arg(long, conflicts_with_all = ["ledger", "data_dir"])]
    site: bool,
    /// With --site: dump nothing, and mark a point for the databases' own point-in-time recovery. The default of --max-hold is then 4s.
    #[arg(long, requires = "site")]
    no_dumps: bool,
    /// With --site: another schema on a server of MySQL or MariaDB, to which no transaction writes; may be repeated.
    #[arg(long, value_name = "SCHEMA", requires = "site", value_delimiter = ',')]
    leave_out: Vec<String>,
    /// With --site: the alert CovenantBackupLate fires unless another site backup follows within this time; "off" ends that. Default: as at the last backup, or 36h. With --no-dumps, a backup counts only if you give this.
    #[arg(long, value_name = "DURATION", env = "COVENANT_NEXT_WITHIN", value_parser = duration_or_off)]
    next_within: Option<Duration>,
    /// With --site: the address of a database; repeat it for each. Default: the variable COVENANT_DATABASES, with white space between them.
    #[arg(long = "database", value_name = "NAME=URL", requires = "site")]
    databases: Vec<String>,
    #[command(flatten)]
    file: FileArgs,
    #[command(flatten)]
    hold: HoldArgs,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    if args.site {
        let holder = args.hold.holder(&args.endpoint, "backup --site")?;
        let backup = Backup {
            holder: &holder,
            databases: &args.file.databases(&args.databases)?,
            link: &talking_to(covenant_net::Role::Coordinator, &args.endpoint.endpoint)?,
            has_dumps: !args.no_dumps,
            left_out: &args.leave_out,
        };
        let exit = backup.run(&args.to, args.output).await?;
        // A point that is marked every hour must not hide that the nightly dumps have stopped.
        if !args.no_dumps || args.next_within.is_some() {
            report(&holder.operators, args.next_within).await;
        }
        return Ok(exit);
    }
    let file = NewFile::create(&args.to)?;
    let backup = match (&args.data_dir, &args.ledger) {
        (Some(directory), _) => {
            if covenant_cluster::is_replica(directory) {
                say(
                    "warning: this replica has only the decisions from before its coordinator stopped; while the cluster runs, use --endpoint",
                );
            }
            copy_stopped(&file, directory, false).await?
        }
        (None, Some(url)) => download(&file, url, "ledger").await?,
        (None, None) => download(&file, &args.endpoint.endpoint, "coordinator").await?,
    };
    file.publish()?;
    Summary::of(&args.to, &backup).show(args.output)
}

/// The backup is complete by now, so a failure here is only a warning.
async fn report(operators: &Operators, next_within: Option<Duration>) {
    let next_within = next_within.and_then(|time| time.try_into().ok());
    let reported = operators.report_site_backup(ReportSiteBackupRequest { next_within }, READ_TIMEOUT);
    match reported.await {
        Ok(()) => {}
        Err(error) => say(&format!(
            "warning: the backup is complete, but the coordinator has not stored that, so CovenantBackupLate may fire: {error}"
        )),
    }
}

fn duration_or_off(text: &str) -> Result<Duration, String> {
    match text {
        "off" => Ok(Duration::ZERO),
        _ => crate::parse::duration(text),
    }
}
