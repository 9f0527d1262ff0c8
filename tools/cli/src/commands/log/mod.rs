//! `covenant log` reads the log of a stopped server, or copies a log to and from etcd.

mod copy;

use clap::Subcommand;

use crate::commands::offline::{DirectoryArgs, INTERRUPTED, Report, StoppedLog};
use crate::exit::{Exit, Failure};
use crate::output::{Output, Reader, Table, say};

/// What can be done with a log.
#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Show the records of a log, or what can be saved of one that does not open.
    Dump(DumpArgs),
    /// Check a log as a start would, and name what is damaged.
    Verify(VerifyArgs),
    Copy(copy::Args),
}

const ABOUT_COPY: &str = "\
The server must have stopped; a copy of its directory will do. Nothing is written there: the files are copied to --scratch, which
needs as much room, and looked at there. The copy goes when the command ends, also if it is interrupted.";

/// Show the records of a log, or what can be saved of one that does not open.
#[derive(clap::Args)]
#[command(after_help = format!("\
{ABOUT_COPY}

PLACE is the record's number in the log, - in the checkpoint, or @BYTE. The last kind was found by searching the file's bytes, which
is done for a damaged log. Such records come in any order, old ones among them, and some are missing: a COMMIT that is not listed
may still have been decided, and --unfinished may list a few that did end.

Exit codes: 0 shown; 1 records are damaged (`log verify` also checks the other files); 2 it is no log; 6 a process has the
directory; 7 it was interrupted.

Examples:
  covenant log dump --data-dir data/c1
  covenant log dump --data-dir data/ledger-a --unfinished -o jsonl"))]
pub(crate) struct DumpArgs {
    /// Only what has not ended: decisions that are not acknowledged, branches that wait for one.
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

/// Check a log as a start would, and name what is damaged.
#[derive(clap::Args)]
#[command(after_help = format!("\
{ABOUT_COPY}

It reads all records, the archive, and the chain of what operators ordered. If the log does not open, WHY says what its server would say, and
RECORDS how many records `log dump` still finds. Of the replicas of one log on etcd, that with the highest REPLICA-OFFSET has the most.

FAULTS also counts lost records, a log that does not open, and losses that an earlier start found and that still wait for an operator.

Exit codes: 0 FAULTS is 0; 1 something is damaged or lost, and it is named; 2 it is no log; 6 a process has the directory; 7 it was
interrupted.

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

/// Returns false if it found damage.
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

/// Returns false if it found damage.
fn verify(output: Output, log: StoppedLog) -> Result<bool, Failure> {
    let report = Report::of(log)?;
    output.one(&report, |_| report.tables())?;
    if report.restored {
        say("this log was restored from a backup: it lacks what was decided after that, and is SUSPECT");
    }
    Ok(report.is_whole())
}
