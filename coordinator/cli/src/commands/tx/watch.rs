//! `covenant tx watch`.

use crate::args::{EndpointArgs, READ_PATIENCE};
use crate::exit::{Exit, Failure};
use crate::output::{Output, Reader, Table, say};
use crate::parse;
use crate::servers::Stop;
use crate::view::transaction::{self, COLUMNS, WIDTHS};

/// Follow transactions as they change, until interrupted.
#[derive(clap::Args)]
#[command(after_help = "\
One line for each change; json and jsonl are both one compact object per line. With an ID its present state comes first.
The watch ends with 0 when it is interrupted, and with 7 when the coordinator goes away.

Examples:
  covenant tx watch
  covenant tx watch T100 -o jsonl")]
pub(crate) struct Args {
    /// Only this transaction; without it all of them, from now on.
    #[arg(value_name = "ID", value_parser = parse::transaction_id)]
    id: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn run(args: Args) -> Result<Exit, Failure> {
    let stop = Stop::on_signal()?;
    let mut watch = args
        .endpoint
        .client()?
        .watch(args.id.as_deref(), READ_PATIENCE)
        .await?;
    let mut is_first = true;
    loop {
        let change = tokio::select! {
            change = watch.next() => change?,
            () = stop.clone().wait() => return Ok(Exit::Done),
        };
        let Some(change) = change else {
            say("the coordinator ended the watch");
            return Ok(Exit::Unknown);
        };
        let shown = transaction::object(&change);
        let table = |wide| Table::of(COLUMNS, [&shown], wide).at_least(&WIDTHS);
        if args.output.item(&shown, is_first, table)? == Reader::Gone {
            return Ok(Exit::Done);
        }
        is_first = false;
    }
}
