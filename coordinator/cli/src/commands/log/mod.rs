//! `covenant log`: the log of a server that has stopped, without a write to its directory.

mod record;
mod report;
mod scratch;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use covenant_journal::{Opened, Options, Salvage, copy_stopped, knows_its_end, open_copy, owner};

use crate::exit::{Exit, Failure};
use crate::order::unless_stopped;
use crate::output::{Output, Reader, Table, say};
use crate::servers::{Stop, journal_failure, one_line};
use record::{Place, RecordView, Role};
use report::Report;
use scratch::{Opening, Scratch};

/// What can be done with a log.
#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Show the records of a log, or what can be saved of one that does not open.
    Dump(DumpArgs),
    /// Check a log as a start would, and name what is damaged.
    Verify(VerifyArgs),
}

/// The code of a command that a signal ended.
const INTERRUPTED: &str = "INTERRUPTED";

const ABOUT_COPY: &str = "\
The server must have stopped; a copy of its directory will do. Nothing is written there: the files are copied to --scratch, which
needs as much room, and looked at there. The copy goes when the command ends, also if it is interrupted.";

/// Which log.
#[derive(clap::Args, Clone)]
struct WhichArgs {
    /// The data directory of a coordinator or of a ledger.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Where to copy it to; by default the directory for temporary files.
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    /// Whose log it is, if its `format` file is lost.
    #[arg(long, value_enum)]
    role: Option<Role>,
}

/// Show the records of a log, or what can be saved of one that does not open.
#[derive(clap::Args)]
#[command(after_help = format!("\
{ABOUT_COPY}

PLACE is the record's number in the log, - in the checkpoint, or the byte of the file `db` where it was found, as @BYTE, if the log
does not open: those come in the order of the file, with records that were dropped long ago, and without some that lie over the end of a
page.

Exit codes: 0 shown; 1 some of it is damaged; 2 it is no log; 6 a process has the directory; 7 it was
interrupted.

Examples:
  covenant log dump --data-dir data/c1
  covenant log dump --data-dir data/ledger-a --unfinished -o jsonl"))]
pub(crate) struct DumpArgs {
    /// Only what has not ended: decisions that are not acknowledged, branches that wait for one.
    #[arg(long)]
    unfinished: bool,
    #[command(flatten)]
    which: WhichArgs,
    #[command(flatten)]
    output: Output,
}

/// Check a log as a start would, and name what is damaged.
#[derive(clap::Args)]
#[command(after_help = format!("\
{ABOUT_COPY}

It reads all records, the archive, and the chain of what operators ordered. If the log does not open, WHY says what its server would say, and
SAVED how many records `log dump` still finds.

Exit codes: 0 nothing is damaged; 1 something is, and it is named; 2 it is no log; 6 a process has the directory; 7 it was
interrupted.

Examples:
  covenant log verify --data-dir data/c1"))]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    which: WhichArgs,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn run(verb: Verb) -> Result<Exit, Failure> {
    let which = match &verb {
        Verb::Dump(args) => args.which.clone(),
        Verb::Verify(args) => args.which.clone(),
    };
    match look(verb, &which).await {
        // Only to stderr: the interrupted dump may still be blocked on stdout.
        Err(failure) if failure.code == INTERRUPTED => Ok(Output::default().fail(&failure)),
        ran => ran,
    }
}

async fn look(verb: Verb, which: &WhichArgs) -> Result<Exit, Failure> {
    // Before anything is copied: what is no log may be all that a disk holds.
    let records = which.data_dir.join("db");
    if which.data_dir.is_dir() && !records.is_file() {
        let why = format!("this is no log: there is no file {}", records.display());
        return Err(Failure::usage("NO_LOG", why));
    }
    let role = role(which)?;
    let stop = Stop::on_signal()?;
    let scratch = Scratch::new(which.scratch.as_deref(), &which.data_dir)?;
    let (copy, opening) = (scratch.path().to_path_buf(), scratch.opening());
    // It reads from the disk all the time.
    let running = tokio::task::spawn_blocking(move || match verb {
        Verb::Dump(args) => dump(&args, Log::of(&args.which, role, &copy, &opening)?),
        Verb::Verify(args) => verify(&args, Log::of(&args.which, role, &copy, &opening)?),
    });
    match unless_stopped(stop, running).await {
        Some(ran) => ran.unwrap_or_else(|error| Err(Failure::internal("LOG", error.to_string()))),
        None => Err(interrupted()),
    }
}

fn interrupted() -> Failure {
    let why = "the command was interrupted before it had read all";
    Failure::new(Exit::Unknown, INTERRUPTED, why)
}

/// Whose log it is, as it says itself or the caller does.
fn role(which: &WhichArgs) -> Result<Role, Failure> {
    let says = owner(&which.data_dir).map_err(|error| journal_failure(&error))?;
    let said = says.as_deref().and_then(Role::named);
    which.role.or(said).ok_or_else(|| {
        let why = format!(
            "{} does not say whose it is (its `format` file); give --role",
            which.data_dir.display()
        );
        Failure::usage("ROLE", why)
    })
}

/// A log to look at.
struct Log<'a> {
    role: Role,
    copy: &'a Path,
    /// Whether its end could be missing without a trace.
    knows_its_end: bool,
    /// The log, or why its server would not start on it.
    opened: Result<Opened, String>,
}

impl<'a> Log<'a> {
    /// Copies it to this empty directory, and opens it there.
    fn of(args: &WhichArgs, role: Role, copy: &'a Path, opening: &Opening) -> Result<Self, Failure> {
        copy_stopped(&args.data_dir, copy).map_err(|error| journal_failure(&error))?;
        let knows_its_end = knows_its_end(copy).map_err(|error| journal_failure(&error))?;
        let opened = opening.within(copy, || open_copy(copy, Options::new(role.name())));
        let opened = opened.ok_or_else(interrupted)?.map_err(|error| {
            // What it says of the copy holds for the original.
            let why = one_line(&error);
            why.replace(&copy.display().to_string(), &args.data_dir.display().to_string())
        });
        Ok(Self {
            role,
            copy,
            knows_its_end,
            opened,
        })
    }
}

fn dump(args: &DumpArgs, log: Log<'_>) -> Result<Exit, Failure> {
    let Log {
        role, copy, opened, ..
    } = log;
    let output = args.output;
    let mut shown = Shown {
        output,
        unfinished: args.unfinished.then(BTreeMap::new),
        together: output.is_one_object().then(Vec::new),
        is_first: true,
        is_damaged: false,
    };
    match opened {
        Ok(opened) => {
            if let Some(lost) = opened.lost_tail {
                say(&lost.to_string());
                shown.is_damaged = true;
            }
            for replayed in opened.replay {
                let replayed = replayed.map_err(|error| journal_failure(&error))?;
                let place = replayed
                    .lsns
                    .map_or(Place::Checkpoint, |lsns| Place::Log(*lsns.start()));
                if shown.take(RecordView::of(role, place, &replayed.record))? == Reader::Gone {
                    return Ok(Exit::Done);
                }
            }
        }
        Err(why) => {
            say(&format!("it does not open: {why}"));
            say("what can be saved of it:");
            shown.is_damaged = true;
            for found in Salvage::of(copy).map_err(|error| journal_failure(&error))? {
                let found = found.map_err(|error| Failure::internal("LOG", error.to_string()))?;
                let view = RecordView::of(role, Place::File(found.position), &found.record);
                if shown.take(view)? == Reader::Gone {
                    return Ok(Exit::Done);
                }
            }
        }
    }
    shown.end()
}

/// What was shown so far.
struct Shown {
    output: Output,
    /// The records that begin what has not ended, by attempt and participant; `None`: all are shown.
    unfinished: Option<BTreeMap<(String, String), RecordView>>,
    /// What comes out as one object at the end.
    together: Option<Vec<RecordView>>,
    is_first: bool,
    is_damaged: bool,
}

impl Shown {
    fn take(&mut self, record: RecordView) -> Result<Reader, Failure> {
        self.is_damaged |= record.is_damaged();
        let Some(unfinished) = &mut self.unfinished else {
            return self.show(record);
        };
        if let Some(what) = record.ends() {
            unfinished.remove(&what);
        } else if let Some(what) = record.begins() {
            unfinished.insert(what, record);
        }
        Ok(Reader::There)
    }

    fn show(&mut self, record: RecordView) -> Result<Reader, Failure> {
        if let Some(together) = &mut self.together {
            together.push(record);
            return Ok(Reader::There);
        }
        let is_first = std::mem::take(&mut self.is_first);
        self.output.item(&record, is_first, |wide| record.table(wide))
    }

    fn end(mut self) -> Result<Exit, Failure> {
        for record in self.unfinished.take().into_iter().flatten() {
            self.show(record.1)?;
        }
        if let Some(records) = self.together.take() {
            self.output.list("records", &records, "", |_| Table::new(&[]))?;
        }
        Ok(if self.is_damaged {
            Exit::Negative
        } else {
            Exit::Done
        })
    }
}

fn verify(args: &VerifyArgs, log: Log<'_>) -> Result<Exit, Failure> {
    let Log {
        role,
        copy,
        knows_its_end,
        opened,
    } = log;
    let mut report = match opened {
        Ok(opened) => Report::of(role, opened)?,
        Err(why) => Report::unopened(role, why, Salvage::of(copy).ok()),
    };
    if !knows_its_end {
        report.end_unknown();
    }
    args.output.one(&report, |_| report.tables())?;
    Ok(if report.is_whole() {
        Exit::Done
    } else {
        Exit::Negative
    })
}
