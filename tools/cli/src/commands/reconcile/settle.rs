//! `covenant reconcile settle`: takes lost transactions off the list, after an operator has corrected the data.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use covenant_base::text_file;
use covenant_client::v1::{SettleLossesRequest, Settlement};
use covenant_kit::object::Object;
use covenant_kit::table::{Column, column};

use crate::admin::{AdminArgs, answered};
use crate::args::{EndpointArgs, READ_TIMEOUT};
use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::parse;

/// The most ids in one call. An agent corrects their keys one by one, and has 10 s for that.
const IDS_PER_CALL: usize = 100;

const CALL_TIMEOUT: Duration = Duration::from_secs(40);

/// Enough for the ids of all losses that a coordinator keeps.
const MAX_LIST_BYTES: usize = 16 * 1024 * 1024;

const COLUMNS: &[Column] = &[
    column("TRANSACTION", "transaction_id"),
    column("RESULT", "result"),
];

#[derive(clap::Args)]
#[command(after_help = "\
First correct the data with your own SQL: add the missing part of each transaction, or undo its other parts.
This command then makes the table of keys agree, takes the entries off the list, and writes each to the audit
log. It changes none of your own tables. You can repeat or interrupt it at any time.

Exit codes:
  0   done
  1   you did not confirm
  3   an id is not on the list, and nothing was done
  6   a database's agent has not joined
  7   no answer: some entries may be settled, so run the command again

Examples:
  covenant reconcile settle --all --completed --reason 'the orders were entered again'
  covenant reconcile settle --from-file refunded.txt --reversed --reason 'refunded'")]
#[command(group = clap::ArgGroup::new("which").required(true))]
#[command(group = clap::ArgGroup::new("how").required(true))]
pub(crate) struct Settle {
    /// The ids that `covenant reconcile` lists as LOST or UNKNOWN.
    #[arg(value_name = "ID", group = "which", value_parser = parse::transaction_id)]
    ids: Vec<String>,
    /// Read the ids from this file, one per line; `-` is stdin.
    #[arg(long, value_name = "FILE", group = "which")]
    from_file: Option<PathBuf>,
    /// Settle every entry that is on the list now.
    #[arg(long, group = "which")]
    all: bool,
    /// You have added the missing part. A lost key is inserted again, so a retry is told that it is done.
    #[arg(long, group = "how")]
    completed: bool,
    /// You have undone the other parts. The key is deleted, so a retry runs again.
    #[arg(long, group = "how")]
    reversed: bool,
    /// Go on although the keys cannot be corrected, because their database is retired and gone for good.
    #[arg(long)]
    without_keys: bool,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn run(args: Settle) -> Result<Exit, Failure> {
    let (operators, confirm) = (args.endpoint.client()?.operators(), &args.admin.confirm);
    if confirm.etag.is_some() {
        return Err(Failure::usage("ETAG", "a loss has no etag: leave --etag out"));
    }
    let look = format!("covenant reconcile{}", args.endpoint.to_option());
    let listed = operators.all_losses(READ_TIMEOUT).await?;
    let ids = select(&args, listed.into_iter().map(|one| one.id).collect(), &look)?;
    let (settlement, word) = match args.completed {
        true => (Settlement::Completed, "completed"),
        false => (Settlement::Reversed, "reversed"),
    };
    let send = async |validate_only| {
        for ids in ids.chunks(IDS_PER_CALL) {
            let request = SettleLossesRequest {
                actor: confirm.actor(),
                reason: args.admin.reason.clone(),
                validate_only,
                ids: ids.to_vec(),
                settlement: settlement.into(),
                without_keys: args.without_keys,
            };
            operators.settle_losses(&request, CALL_TIMEOUT).await?;
        }
        Ok::<_, covenant_client::Error>(())
    };
    send(true).await?;
    let count = ids.len();
    if confirm.dry_run || count == 0 {
        say(&format!("nothing was done; {count} would be settled as {word}"));
    } else if confirm.agrees(&format!("{count} lost transactions will be settled as {word}"))? {
        answered(&look, send(false)).await?;
    } else {
        say("nothing was done");
        return Ok(Exit::Negative);
    }
    let result = if confirm.dry_run { "DRY_RUN" } else { "DONE" };
    let row = |id: &String| {
        Object::default()
            .with("transaction_id", id)
            .with("result", result)
    };
    args.output.rows("settled", COLUMNS, ids.iter().map(row), "")
}

fn select(args: &Settle, listed: BTreeSet<String>, look: &str) -> Result<Vec<String>, Failure> {
    let named = match &args.from_file {
        _ if args.all => return Ok(listed.into_iter().collect()),
        None => args.ids.clone(),
        Some(path) => text_file::read_or_stdin(path, MAX_LIST_BYTES)
            .and_then(|text| match text.starts_with("transaction_id,") {
                true => Err("this is the list as CSV; give a file with only its ids, one per line".into()),
                false => parse::id_lines(&text),
            })
            .map_err(|why| Failure::usage("LIST", format!("--from-file {}: {why}", path.display())))?,
    };
    if let Some(id) = named.iter().find(|id| !listed.contains(*id)) {
        let why = format!(
            "{id} is not on the list of losses, and nothing was done. It may be settled already. For a transaction that \
             is still prepared, use `covenant branch resolve`"
        );
        let mut failure = Failure::new(Exit::NotFound, "NOT_LOST", why);
        failure.next = vec![look.to_owned()];
        return Err(failure);
    }
    Ok(BTreeSet::from_iter(named).into_iter().collect())
}
