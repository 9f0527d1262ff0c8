//! `covenant tx get`, `show`, `list` and `watch`: the verbs that only read.

use clap::builder::NonEmptyStringValueParser;
use covenant_client::{Error, Outcome, UnixMillis};

use super::filter::{self, FilterArgs, State};
use super::outcome;
use crate::args::{EndpointArgs, PageArgs, READ_TIMEOUT};
use crate::exit::{Exit, Failure};
use crate::output::{Output, Reader, Table, say};
use crate::stop::{Stop, unless_stopped};
use crate::view::in_doubt::{held, holds_text};
use crate::view::transaction::{self, COLUMNS, WIDTHS};
use crate::{parse, reconnect};

#[derive(clap::Args)]
#[command(after_help = "\
Exit codes: 0 COMMITTED, ABORTED or IN_PROGRESS; 3 NOT_FOUND or EXPIRED; 7 UNKNOWN; 4 not reached.

With --created more can be said of an id without a record: NOT_FOUND is then `not committed as of now`, and an id from
before the coordinator's memory is EXPIRED or UNKNOWN. It is the time that `covenant transfer` printed.

OUTCOME is what may be relied on; COMMITTED and ABORTED are final. STATE is how far the work is: PREPARING, DECIDING,
COMMITTING (not every branch has acknowledged), COMMITTED, ABORTING, ABORTED. IN-DOUBT counts branches that voted YES and
wait for the decision, or have not acknowledged COMMIT. HEURISTIC is NONE unless somebody decided a branch by hand, or its
state was lost. With `-o wide` DELIVERIES is how often a branch was sent something since the coordinator's start, `-` once the
transaction is finished, and DETAIL the reason in full.

Examples:
  covenant tx get T100
  covenant tx get T100 --created 2026-11-30T12:00:00.000Z -o json")]
pub(crate) struct GetArgs {
    /// The transaction's id.
    #[arg(value_name = "ID", value_parser = parse::transaction_id)]
    id: String,
    /// When this id was first sent (RFC 3339 with milliseconds).
    #[arg(long, value_name = "TIME", value_parser = parse::time)]
    created: Option<UnixMillis>,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn get(args: GetArgs) -> Result<Exit, Failure> {
    let client = args.endpoint.client()?;
    let found = client.get(&args.id, args.created, READ_TIMEOUT).await?;
    outcome::show(args.output, &found, &args.id, args.created, &args.endpoint, None).await?;
    // The outcome is already printed, so a failure to get these details does not change the exit code.
    if !found.unconfirmed_aborts().is_empty()
        && let Ok(described) = client.operators().describe(&args.id, READ_TIMEOUT).await
    {
        for wait in &described.waits {
            if let Some(holds) = held(wait) {
                say(&format!(
                    "{} may still hold {}",
                    wait.participant,
                    holds_text(&holds)
                ));
            }
        }
    }
    Ok(match found {
        Outcome::Committed(_) | Outcome::Aborted(_) | Outcome::InProgress(_) => Exit::Done,
        Outcome::NotFound(_) | Outcome::Expired(_) => Exit::NotFound,
        Outcome::Unknown(_) => Exit::Unknown,
    })
}

#[derive(clap::Args)]
#[command(after_help = "\
Exit codes: 0 shown; 3 nothing is known of the id; 4 not reached.

HELD-FOR is how long a branch has held what it needs to commit, ATTEMPTS how often it was sent COMMIT since the coordinator's
start (`-` once it is finished), LAST-ERROR how the participant's last session ended. Times are kept in memory: of what is not finished, and of the 1,024
transactions that ended last; a start of the coordinator forgets them, and the timeline then says so.

Examples:
  covenant tx show T100
  covenant tx show T100 -o json")]
pub(crate) struct ShowArgs {
    /// The transaction's id.
    #[arg(value_name = "ID", value_parser = parse::transaction_id)]
    id: String,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn show(args: ShowArgs) -> Result<Exit, Failure> {
    let operators = args.endpoint.client()?.operators();
    let answer = operators.describe(&args.id, READ_TIMEOUT).await?;
    let (shown, tables) = transaction::described(&answer, args.output.is_wide());
    args.output.one(&shown, |_| tables)?;
    let is_known = answer.transaction.is_some_and(|known| known.xid.is_some());
    Ok(if is_known { Exit::Done } else { Exit::NotFound })
}

#[derive(clap::Args)]
#[command(after_help = "\
How many there are in each state: covenant status.

Examples:
  covenant tx list --state in-doubt --participant ledger-b --older-than 5m
  covenant tx list --reason INSUFFICIENT_FUNDS --id-prefix order-
  covenant tx list --page-size 10 -o jsonl")]
pub(crate) struct ListArgs {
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

pub(super) async fn list(args: ListArgs) -> Result<Exit, Failure> {
    let client = args.endpoint.client()?;
    let reason = args.reason.unwrap_or_default();
    let mut request = args.filter.request(args.state);
    request.reason.clone_from(&reason);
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

#[derive(clap::Args)]
#[command(after_help = "\
One line for each change; json and jsonl are both one compact object per line. With an ID its present state comes first.
After a restart or a take-over of the coordinator the watch goes on, and says that changes in between are not shown. It ends
with 0 when it is interrupted, and with 7 when no coordinator has answered for ten minutes.

Examples:
  covenant tx watch
  covenant tx watch T100 -o jsonl")]
pub(crate) struct WatchArgs {
    /// Only this transaction; without it all of them, from now on.
    #[arg(value_name = "ID", value_parser = parse::transaction_id)]
    id: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn watch(args: WatchArgs) -> Result<Exit, Failure> {
    let ended = unless_stopped(Stop::on_signal()?, follow(&args)).await;
    ended.unwrap_or(Ok(Exit::Done))
}

async fn follow(args: &WatchArgs) -> Result<Exit, Failure> {
    let (client, id) = (args.endpoint.client()?, args.id.as_deref());
    let (mut watch, mut is_first) = (client.watch(id, READ_TIMEOUT).await?, true);
    loop {
        let change = match watch.next().await {
            Ok(Some(change)) => change,
            // A reader that is too slow would only fall behind again.
            Err(Error::Refused(refusal)) if refusal.reason == "WATCH_LAGGED" => {
                return Err(Error::Refused(refusal).into());
            }
            Ok(None) | Err(_) => {
                reconnect::after_cut().await;
                watch = client
                    .watch(id, reconnect::TIMEOUT)
                    .await
                    .map_err(reconnect::failed)?;
                continue;
            }
        };
        let shown = transaction::object(&change);
        let table = |wide| Table::of(COLUMNS, [&shown], wide).at_least(&WIDTHS);
        if args.output.item(&shown, std::mem::take(&mut is_first), table)? == Reader::Gone {
            return Ok(Exit::Done);
        }
    }
}
