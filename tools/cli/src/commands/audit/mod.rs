//! `covenant audit`: lists and verifies the hash-chained record of admin commands.

mod chain;

use std::fs::File;
use std::io::{BufRead, BufReader, Read, stdin};
use std::path::{Path, PathBuf};

use clap::Subcommand;

use covenant_client::v1::ListAuditRequest;

use crate::args::{EndpointArgs, READ_TIMEOUT, participant_link};
use crate::exit::{Exit, Failure};
use crate::ledger_client;
use crate::output::{self, Output, Reader, Table, say};
use crate::view::audit::{self as entry, EntryView};
use chain::{Chain, Head};

const PAGE_SIZE: u32 = 500;

/// The longest line of an export, in bytes: an admin command that names 128 participants has 20 kB.
const MAX_LINE_BYTES: u64 = 256 * 1024;

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// List the admin commands, oldest first: who sent each one, when and why, and the state before and after.
    List(ListArgs),
    /// Check that no entry was changed, removed or moved.
    Verify(VerifyArgs),
}

/// Selects the server whose audit is read.
#[derive(clap::Args, Clone)]
struct Source {
    /// Read this participant's audit log instead of the coordinator's. Give its own address, as http://HOST:PORT.
    #[arg(long, value_name = "URL")]
    participant_endpoint: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

#[derive(clap::Args)]
#[command(after_help = "\
Each admin command is recorded before it takes effect, and the entry is kept forever. With -o jsonl the list
is an export, which `audit verify --file` can check without the server.

AFTER is the state that the command was meant to produce. If the state changed before the command could be
applied, the command was refused and had no effect.

Examples:
  covenant audit list
  covenant audit list -o jsonl > audit.jsonl
  covenant audit list --participant-endpoint http://127.0.0.1:7411")]
pub(crate) struct ListArgs {
    /// Start at the entry with this number.
    #[arg(long, value_name = "N", default_value_t = 0)]
    from: u64,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    output: Output,
}

#[derive(clap::Args)]
#[command(after_help = "\
Each entry contains a hash of itself and of all earlier entries, so a change to any entry is detected. The
hashes cannot show that the last entries were removed, or that the whole audit log was rewritten. To detect
those, save the HEAD that this command prints in another place, and pass it to --head next time.

FIRST is the first entry of an export. Earlier entries are not checked. An empty export fails the check.

Exit codes:
  0   the audit log is intact
  1   the check failed, and the output names the entry
  4   the server was not reached

Examples:
  covenant audit verify
  covenant audit verify --head 41:3fd9a0c2...
  covenant audit verify --file audit.jsonl")]
pub(crate) struct VerifyArgs {
    /// Check this export (-o jsonl) instead of a server; - is stdin.
    #[arg(long, value_name = "FILE", conflicts_with = "participant_endpoint")]
    file: Option<PathBuf>,
    /// A HEAD that this command printed earlier. The audit log must still contain that entry.
    #[arg(long, value_name = "NUMBER:HASH", value_parser = chain::head)]
    head: Option<Head>,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn run(verb: Verb) -> Result<Exit, Failure> {
    match verb {
        Verb::List(args) => list(args).await,
        Verb::Verify(args) => verify(args).await,
    }
}

impl Source {
    /// Passes the entries from number `first` on to `visit`, as long as that returns true.
    async fn walk(
        &self,
        first: u64,
        mut visit: impl FnMut(EntryView) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let endpoint = self.participant_endpoint.as_deref();
        let ledger = endpoint.map(participant_link).transpose()?;
        let operators = std::sync::LazyLock::new(|| self.endpoint.client().map(|client| client.operators()));
        // One entry earlier, for its hash.
        let mut request = ListAuditRequest {
            from: first.saturating_sub(1),
            page_size: PAGE_SIZE,
        };
        let mut previous = chain::BEGINNING.to_owned();
        loop {
            let page = match &ledger {
                Some(link) => ledger_client::audit(link, request.from, PAGE_SIZE).await?,
                None => operators.clone()?.audit(&request, READ_TIMEOUT).await?.entries,
            };
            let Some(last) = page.last() else { return Ok(()) };
            request.from = last.number + 1;
            for entry in &page {
                let shown = EntryView::of(entry, &previous);
                previous.clone_from(&shown.hash);
                if entry.number >= first && !visit(shown)? {
                    return Ok(());
                }
            }
        }
    }
}

async fn list(args: ListArgs) -> Result<Exit, Failure> {
    let mut all = Vec::new();
    let visit = |entry| {
        if args.output.is_for_lines() {
            return Ok(output::write(&output::compact(&entry)?)? == Reader::There);
        }
        all.push(entry);
        Ok(true)
    };
    args.source.walk(args.from, visit).await?;
    args.output.rows("entries", entry::COLUMNS, all, "")
}

async fn verify(args: VerifyArgs) -> Result<Exit, Failure> {
    let mut chain = Chain::new(args.head.clone());
    let report = match &args.file {
        Some(file) => {
            read(file, &mut chain)?;
            chain.end_of_export()
        }
        None => {
            let visit = |entry| {
                chain.check(&entry);
                Ok(chain.is_intact())
            };
            args.source.walk(0, visit).await?;
            chain.end()
        }
    };
    if let Some(first) = report.first.filter(|first| *first > 0) {
        say(&format!(
            "the export begins with entry {first}: earlier entries were not checked"
        ));
    }
    args.output
        .one(&report, |_| vec![Table::of(chain::REPORT, [&report], false)])?;
    Ok(Exit::done_if(report.intact))
}

/// Reads an export line by line.
fn read(file: &Path, chain: &mut Chain) -> Result<(), Failure> {
    let unreadable =
        |error: std::io::Error| Failure::usage("AUDIT_FILE", format!("{}: {error}", file.display()));
    let source: Box<dyn Read> = if file.as_os_str() == "-" {
        Box::new(stdin().lock())
    } else {
        Box::new(File::open(file).map_err(unreadable)?)
    };
    let mut reader = BufReader::new(covenant_base::text_file::stream(source));
    for number in 1.. {
        let mut line = Vec::new();
        let read = (&mut reader).take(MAX_LINE_BYTES).read_until(b'\n', &mut line);
        if read.map_err(unreadable)? == 0 || !chain.is_intact() {
            break;
        }
        for (_, entry) in covenant_base::text_file::lines(&String::from_utf8_lossy(&line)) {
            chain.take_line(number, entry);
        }
    }
    Ok(())
}
