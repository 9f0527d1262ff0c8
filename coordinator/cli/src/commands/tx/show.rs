//! `covenant tx show ID`.

use crate::args::{EndpointArgs, READ_PATIENCE};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::parse;
use crate::view::transaction;

/// Show a transaction in full: its times, and what each branch waits for.
#[derive(clap::Args)]
#[command(after_help = "\
Exit codes: 0 shown; 3 nothing is known of the id; 4 not reached.

HELD-FOR is how long a branch has held what it needs to commit, ATTEMPTS how often it was sent COMMIT since the coordinator's
start, LAST-ERROR how the participant's last session ended. Times are kept in memory: of what is not finished, and of the 1,024
transactions that ended last; a start of the coordinator forgets them, and the timeline then says so.

Examples:
  covenant tx show T100
  covenant tx show T100 -o json")]
pub(crate) struct Args {
    /// The transaction's id.
    #[arg(value_name = "ID", value_parser = parse::transaction_id)]
    id: String,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn run(args: Args) -> Result<Exit, Failure> {
    let operators = args.endpoint.client()?.operators();
    let answer = operators.describe(&args.id, READ_PATIENCE).await?;
    let (shown, tables) = transaction::described(&answer, args.output.is_wide());
    args.output.one(&shown, |_| tables)?;
    let is_known = answer.transaction.is_some_and(|known| known.xid.is_some());
    Ok(if is_known { Exit::Done } else { Exit::NotFound })
}
