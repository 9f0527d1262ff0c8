//! `covenant database quiet`: makes a quiet point, and runs a command in it or prints the databases' positions.

use std::ffi::OsString;
use std::process::Stdio;
use std::time::Duration;

use covenant_database::quiet::{Position, Quiet};
use covenant_kit::table::{Table, column};
use covenant_site::databases::{begin_quiet, not_quiet};
use memchr::memmem;
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::sync::Notify;

use super::FileArgs;
use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::parse::{duration, time_text};

/// No transaction lasts longer, so all that wait would have aborted.
const MAX_LIMIT: Duration = Duration::from_secs(60);

/// How long it tries to get quiet.
const MAX_WAIT: Duration = Duration::from_secs(3_600);

/// Make a moment in which no branch is prepared, for a tool that cannot follow XA.
#[derive(clap::Args)]
#[command(after_help = "\
New branches wait before they prepare, and the prepared ones end. It then runs COMMAND, or prints each server's time
and position. It needs the rights of an agent in the databases, and no coordinator. A server of MySQL or
MariaDB is quiet only if all its databases are, so name them all.

Waiting transactions keep their locks, and abort at their lock timeout. So COMMAND must be short, and must not wait
for those locks, as DDL does. For a longer one, give --until. Transactions in only one database go on.

The quiet point ends at its limit, and within 2 s if this program or its host dies. COMMAND is never stopped.
With -o json, the result follows its output. See docs/operating/tasks.md.

Exit codes:
  0   the databases were quiet the whole time, and COMMAND succeeded
  1   COMMAND failed, or a database refused a statement
  2   an argument is wrong, or COMMAND cannot be started
  4   a database was not reached
  6   the databases did not get quiet, and COMMAND was not run
  7   the quiet point ended too early, so do not use the result of COMMAND

Examples:
  covenant database quiet orders stock
  covenant database quiet stock --until 'CHANGE MASTER' -- mariadb-dump --single-transaction --master-data stock")]
pub(crate) struct Args {
    /// The databases' names. Default: all that have an address.
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// The address of a database; repeat it for each. Default: the variable COVENANT_DATABASES, with white space between them.
    #[arg(long = "database", value_name = "NAME=URL")]
    databases: Vec<String>,
    #[command(flatten)]
    file: FileArgs,
    /// How long to try to get quiet. Each try delays the applications briefly.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = |text: &str| at_most(text, MAX_WAIT))]
    wait: Duration,
    /// The longest time for which the databases stay quiet; at most 60s. Keep it below the applications' lock timeout.
    #[arg(long, value_name = "DURATION", default_value = "4s", value_parser = |text: &str| at_most(text, MAX_LIMIT))]
    limit: Duration,
    /// End the quiet point as soon as COMMAND prints this text on stdout, and then wait for COMMAND.
    #[arg(long, value_name = "TEXT", requires = "command", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    until: Option<String>,
    #[command(flatten)]
    output: Output,
    /// The program to run while the databases are quiet, and its arguments.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

fn at_most(text: &str, most: Duration) -> Result<Duration, String> {
    Some(duration(text)?)
        .filter(|given| !given.is_zero() && *given <= most)
        .ok_or_else(|| format!("it must be more than 0, and at most {most:?}"))
}

#[derive(Serialize)]
struct Report<'a> {
    databases: Vec<Row<'a>>,
}

#[derive(Serialize)]
struct Row<'a> {
    database: &'a str,
    #[serde(flatten)]
    position: Position,
    time: String,
}

pub(super) async fn run(args: Args) -> Result<Exit, Failure> {
    let databases = args.file.databases(&args.databases)?;
    let mut names = Vec::from_iter(args.names.iter().map(String::as_str));
    if names.is_empty() {
        names.extend(databases.iter().map(|(name, _)| name));
    }
    names.sort_unstable();
    names.dedup();
    let mut quiet = begin_quiet(&databases, &names, args.wait).await?;
    let positions = quiet.positions().await.map_err(not_quiet)?;
    let times = quiet.times().await.map_err(not_quiet)?;
    match args.command.split_first() {
        None => quiet.cover(args.limit, async {}).await.map_err(not_quiet)?,
        Some((program, arguments)) => {
            cover_command(quiet, Command::new(program).args(arguments), &args).await?
        }
    }
    let rows = names
        .into_iter()
        .zip(positions)
        .zip(times.into_iter().map(time_text));
    let report = Report {
        databases: Vec::from_iter(rows.map(|((database, position), time)| Row {
            database,
            position,
            time,
        })),
    };
    if args.command.is_empty() || args.output.is_for_programs() {
        let columns = [
            column("DATABASE", "database"),
            column("FILE", "file"),
            column("POSITION", "position"),
            column("GTIDS", "gtids"),
            column("TIME", "time"),
        ];
        (args.output).one(&report, |wide| vec![Table::of(&columns, &report.databases, wide)])?;
    }
    Ok(Exit::Done)
}

async fn cover_command(quiet: Quiet, command: &mut Command, args: &Args) -> Result<(), Failure> {
    let program = args.command[0].to_string_lossy();
    if args.until.is_some() {
        command.stdout(Stdio::piped());
    }
    let child = (command.spawn())
        .map_err(|error| Failure::usage("COMMAND_FAILED", format!("{program} cannot be started: {error}")))?;
    let passed = Notify::new();
    let run = async {
        let ended = follow(child, args.until.as_deref(), &passed).await;
        passed.notify_one();
        ended
    };
    let cover = async {
        let covered = quiet.cover(args.limit, passed.notified()).await;
        covered.inspect_err(|error| say(&format!("warning: {error}; waiting for the end of {program}")))
    };
    let (ended, covered) = tokio::join!(run, cover);
    covered.map_err(not_quiet)?;
    ended.map_err(|why| {
        let why = format!("{program} failed: {why}");
        Failure::new(Exit::Negative, "COMMAND_FAILED", why)
    })
}

/// Waits for the command. If its output is piped, passes that on, and tells when the text has appeared.
async fn follow(mut child: Child, mut text: Option<&str>, passed: &Notify) -> Result<(), String> {
    let copy = async {
        let Some(mut output) = child.stdout.take() else {
            return Ok(());
        };
        let (mut stdout, mut piece, mut recent) = (tokio::io::stdout(), vec![0; 64 << 10], Vec::new());
        while let read @ 1.. = output.read(&mut piece).await? {
            if let Some(wanted) = text {
                recent.drain(..recent.len().saturating_sub(wanted.len()));
                recent.extend(&piece[..read]);
                if memmem::find(&recent, wanted.as_bytes()).is_some() {
                    text = None;
                    passed.notify_one();
                }
            }
            stdout.write_all(&piece[..read]).await?;
        }
        stdout.flush().await
    };
    let copied = copy.await;
    let status = child.wait().await.map_err(|error| error.to_string())?;
    copied.map_err(|error| format!("its output cannot be written: {error}"))?;
    status.success().ok_or_else(|| status.to_string())
}
