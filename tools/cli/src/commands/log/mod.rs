//! `covenant log` reads the log of a stopped server, moves a log, or accepts one after an accident.

mod accept;
mod copy;

use clap::Subcommand;

use crate::commands::offline::{DirectoryArgs, INTERRUPTED, Report, StoppedLog};
use crate::exit::{Exit, Failure};
use crate::output::{Output, Reader, Table, say};

/// What can be done with a log.
#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Show the records of a log. If the log does not open, show the records that are still readable.
    Dump(DumpArgs),
    /// Check a log as a server does at startup, and report any corruption.
    Verify(VerifyArgs),
    Copy(copy::Args),
    Accept(accept::Args),
}

const ABOUT_COPY: &str = "\
The server must be stopped, or you can give a copy of its directory. The directory is not changed. The command
copies its files to --scratch, which needs enough free space for them, and reads the copy. It removes the copy
when it ends, even if it is interrupted.";

/// Show the records of a log. If the log does not open, show the records that are still readable.
#[derive(clap::Args)]
#[command(after_help = format!("\
{ABOUT_COPY}

PLACE is the record's number in the log, `-` for a record in the checkpoint, or @BYTE for a record that was
found by searching the file's bytes. A corrupt log is searched in this way. A search returns records in any
order, includes old ones and misses some. So a transaction may have committed even if no COMMIT is listed, and
--unfinished may list a few that did finish.

Exit codes:
  0   shown
  1   records are corrupt (`log verify` also checks the other files)
  2   the directory has no log
  6   the directory is in use
  7   the command was interrupted

Examples:
  covenant log dump --data-dir data/c1
  covenant log dump --data-dir data/ledger-a --unfinished -o jsonl"))]
pub(crate) struct DumpArgs {
    /// Show only unfinished work: unacknowledged decisions, and branches that are waiting for a decision.
    #[arg(long)]
    unfinished: bool,
    /// Search the file's bytes even if the log opens. Use it for a coordinator that started as SUSPECT.
    #[arg(long)]
    search: bool,
    #[command(flatten)]
    which: DirectoryArgs,
    #[command(flatten)]
    output: Output,
}

/// Check a log as a server does at startup, and report any corruption.
#[derive(clap::Args)]
#[command(after_help = format!("\
{ABOUT_COPY}

It checks all records, the archive and the audit log. If the log does not open, WHY is the error that its
server would report, and RECORDS is the number of records that `log dump` can still find. Among the replicas
of a shared log, the one with the highest REPLICA-OFFSET is the most complete.

FAULTS counts corrupt and lost records, a log that does not open, and losses that were found at an earlier
startup and still need an operator.

Exit codes:
  0   FAULTS is 0
  1   something is corrupt or lost, and the output names it
  2   the directory has no log
  6   the directory is in use
  7   the command was interrupted

Examples:
  covenant log verify --data-dir data/c1"))]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    which: DirectoryArgs,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn run(verb: Verb) -> Result<Exit, Failure> {
    let is_whole = match verb {
        Verb::Accept(args) => return accept::run(args).await,
        Verb::Copy(args) => return copy::run(args).await,
        Verb::Dump(args) => args.which.clone().read(move |log| dump(&args, log)).await,
        Verb::Verify(VerifyArgs { which, output }) => which.read(move |log| verify(output, log)).await,
    };
    match is_whole {
        // Only to stderr: the interrupted dump may still be blocked on stdout.
        Err(failure) if failure.code == INTERRUPTED => Ok(Output::default().fail(&failure)),
        is_whole => Ok(if is_whole? { Exit::Done } else { Exit::Negative }),
    }
}

/// Returns false if it found corruption.
fn dump(args: &DumpArgs, log: StoppedLog) -> Result<bool, Failure> {
    let (output, corruption) = (args.output, log.corruption());
    if let Some(why) = &corruption {
        say(&format!("{why}\nwhat is still readable:"));
    }
    let (search, mut is_whole) = (args.search || corruption.is_some(), corruption.is_none());
    let records: Box<dyn Iterator<Item = _>> = if args.unfinished {
        let (records, is_corrupt) = log.unfinished(search)?;
        is_whole &= !is_corrupt;
        Box::new(records.into_iter().map(Ok))
    } else {
        Box::new(log.records(search)?)
    };
    let (mut together, mut is_read) = (Vec::new(), true);
    for (number, record) in records.enumerate() {
        let record = record?;
        is_whole &= !record.is_corrupt();
        if output.is_one_object() {
            together.push(record);
        } else if is_read {
            // If the reader leaves, the rest is still checked, because the exit code is about the whole log.
            is_read = output.item(&record, number == 0, |wide| record.table(wide))? != Reader::Gone;
        }
    }
    if output.is_one_object() {
        output.list("records", &together, "", |_| Table::new(&[]))?;
    }
    Ok(is_whole)
}

/// Returns false if it found corruption.
fn verify(output: Output, log: StoppedLog) -> Result<bool, Failure> {
    let report = Report::of(log)?;
    output.one(&report, |_| report.tables())?;
    if report.restored {
        say("this log was restored from a backup: it lacks what was decided after that, and is SUSPECT");
    }
    Ok(report.is_whole())
}
