//! `covenant audit`: what operators ordered, kept for ever in a chain of hashes.

mod chain;
mod entry;

use std::fs::File;
use std::io::{BufRead, BufReader, Read, stdin};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use covenant_client::Link;
use covenant_client::v1::{AuditEntry, ListAuditRequest};

use crate::args::{EndpointArgs, READ_PATIENCE, talking};
use crate::exit::{Exit, Failure};
use crate::ledger_client;
use crate::output::{self, Output, Reader, Table, say};
use chain::{Chain, Head};
use entry::EntryView;

/// How many entries a call brings.
const PAGE_SIZE: u32 = 500;

/// The longest line of an export, in bytes: an order that names 128 participants has 20 kB.
const MAX_LINE_BYTES: u64 = 256 * 1024;

/// What can be done with the audit.
#[derive(Subcommand)]
pub(crate) enum Verb {
    /// List what operators ordered, oldest first: who, what, when, why, before and after.
    List(ListArgs),
    /// Check that no entry was changed, removed or moved.
    Verify(VerifyArgs),
}

/// Whose audit.
#[derive(clap::Args, Clone)]
struct WhoseArgs {
    /// The audit of this participant, and not that of the coordinator: its own address, as http://HOST:PORT.
    #[arg(long, value_name = "URL")]
    participant_endpoint: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// List what operators ordered, oldest first: who, what, when, why, before and after.
#[derive(clap::Args)]
#[command(after_help = "\
Each order is kept before it has any effect, and for ever. With -o jsonl the list is an export: `audit verify --file` checks
one without the server. AFTER is what the order brings; one that time overtook was refused, and changed nothing.

Examples:
  covenant audit list
  covenant audit list -o jsonl > audit.jsonl
  covenant audit list --participant-endpoint http://127.0.0.1:7411")]
pub(crate) struct ListArgs {
    /// Begin with the entry of this number.
    #[arg(long, value_name = "N", default_value_t = 0)]
    from: u64,
    #[command(flatten)]
    whose: WhoseArgs,
    #[command(flatten)]
    output: Output,
}

/// Check that no entry was changed, removed or moved.
#[derive(clap::Args)]
#[command(after_help = "\
Every entry has a hash over itself and all before it, so a change anywhere shows. What nothing in the audit can show is that its
end was cut off, or that all of it was written anew: so keep HEAD elsewhere, as this command prints it, and give it back with
--head. FIRST is the entry with which an export begins; what came before it is not checked. An empty
export proves nothing.

Exit codes: 0 intact; 1 it is not, and the entry is named; 4 not reached.

Examples:
  covenant audit verify
  covenant audit verify --head 41:3fd9a0c2...
  covenant audit verify --file audit.jsonl")]
pub(crate) struct VerifyArgs {
    /// Check this export (-o jsonl) instead of a server; - is stdin.
    #[arg(long, value_name = "FILE", conflicts_with = "participant_endpoint")]
    file: Option<PathBuf>,
    /// What this command printed before as HEAD: it must still be there.
    #[arg(long, value_name = "NUMBER:HASH", value_parser = chain::head)]
    head: Option<Head>,
    #[command(flatten)]
    whose: WhoseArgs,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn run(verb: Verb) -> Result<Exit, Failure> {
    match verb {
        Verb::List(args) => list(args).await,
        Verb::Verify(args) => verify(args).await,
    }
}

/// Where pages of entries come from.
enum Source {
    Coordinator(covenant_client::Operators),
    Participant(Link),
}

impl Source {
    fn of(args: &WhoseArgs) -> Result<Self, Failure> {
        Ok(match &args.participant_endpoint {
            Some(url) => Self::Participant(talking(url)?),
            None => Self::Coordinator(args.endpoint.client()?.operators()),
        })
    }

    /// The entries from this number on; none: there are no more.
    async fn page(&self, from: u64) -> Result<Vec<AuditEntry>, Failure> {
        let request = ListAuditRequest {
            from,
            page_size: PAGE_SIZE,
        };
        let page = match self {
            Self::Coordinator(operators) => operators.audit(&request, READ_PATIENCE).await?,
            Self::Participant(link) => return Ok(ledger_client::audit(link, from, PAGE_SIZE).await?),
        };
        Ok(page.entries)
    }
}

async fn list(args: ListArgs) -> Result<Exit, Failure> {
    let source = Source::of(&args.whose)?;
    // The entry before the first one has the hash that it stands on.
    let mut next = args.from.saturating_sub(1);
    let mut previous = String::from(chain::BEGINNING);
    let output = args.output;
    let mut all = Vec::new();
    loop {
        let page = source.page(next).await?;
        let Some(last) = page.last() else { break };
        next = last.number + 1;
        for entry in &page {
            let shown = EntryView::of(entry, &previous);
            previous.clone_from(&shown.hash);
            if entry.number < args.from {
                continue;
            }
            if !output.is_for_lines() {
                all.push(shown);
            } else if output::write(&output::compact(&shown)?)? == Reader::Gone {
                return Ok(Exit::Done);
            }
        }
    }
    output.rows("entries", entry::COLUMNS, all, "")
}

async fn verify(args: VerifyArgs) -> Result<Exit, Failure> {
    let mut chain = Chain::new(args.head.clone());
    let report = match &args.file {
        Some(file) => {
            read(file, &mut chain)?;
            chain.end_of_export()
        }
        None => {
            let source = Source::of(&args.whose)?;
            let mut next = 0;
            while chain.is_intact() {
                let page = source.page(next).await?;
                let Some(last) = page.last() else { break };
                next = last.number + 1;
                page.iter().for_each(|entry| chain.take(entry));
            }
            chain.end()
        }
    };
    if let Some(first) = report.first.filter(|first| *first > 0) {
        say(&format!(
            "the export begins with entry {first}: what came before it is not in it, and was not checked"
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
    let mut reader: Box<dyn BufRead> = if file.as_os_str() == "-" {
        Box::new(stdin().lock())
    } else {
        Box::new(BufReader::new(File::open(file).map_err(unreadable)?))
    };
    while chain.is_intact() {
        let mut line = String::new();
        let read = (&mut reader).take(MAX_LINE_BYTES).read_line(&mut line);
        match read {
            Ok(0) => break,
            // What is no text is no entry: the line says so.
            Err(error) if error.kind() != std::io::ErrorKind::InvalidData => return Err(unreadable(error)),
            Ok(_) | Err(_) => chain.take_line(&line),
        }
    }
    Ok(())
}
