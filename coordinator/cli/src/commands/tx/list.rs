//! `covenant tx list`.

use clap::builder::NonEmptyStringValueParser;
use covenant_client::v1::ListTransactionsRequest;

use super::filter::{self, FilterArgs, State};
use crate::args::{EndpointArgs, PageArgs};
use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::view::transaction::{self, COLUMNS};

/// List transactions: the unfinished first, then from the latest decision on.
#[derive(clap::Args)]
#[command(after_help = "\
How many there are in each state: covenant status.

Examples:
  covenant tx list --state in-doubt --participant ledger-b --older-than 5m
  covenant tx list --reason INSUFFICIENT_FUNDS --id-prefix order-
  covenant tx list --page-size 10 -o jsonl")]
pub(crate) struct Args {
    /// Only those in this state.
    #[arg(long, value_name = "STATE", value_enum)]
    state: Option<State>,
    /// Only those aborted with this code, e.g. DEADLINE_EXCEEDED; VOTE_NO: because a participant said NO, whatever its code.
    #[arg(long, value_name = "CODE", value_parser = NonEmptyStringValueParser::new())]
    reason: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    page: PageArgs,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn run(args: Args) -> Result<Exit, Failure> {
    let client = args.endpoint.client()?;
    let reason = args.reason.unwrap_or_default();
    let request = ListTransactionsRequest {
        reason: reason.clone(),
        ..args.filter.request(args.state)
    };
    let page = filter::page(&client, request, &args.page).await?;
    let is_nothing_found = page.transactions.is_empty() && args.page.page_token.is_empty();
    args.filter.check(&client, is_nothing_found).await?;
    if is_nothing_found && !reason.is_empty() {
        say(&format!(
            "nothing that fits was aborted with {reason}; the runbook lists the codes, under Refusals"
        ));
    }
    let rows = page.transactions.iter().map(transaction::object);
    args.output
        .rows("transactions", COLUMNS, rows, &page.next_page_token)
}
