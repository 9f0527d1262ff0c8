//! `covenant participant`: lists, drains and retires a coordinator's participants.

use std::time::Duration;

use covenant_client::Client;
use covenant_client::v1::DrainOrder;
use covenant_client::v1::operate_request::Order;
use covenant_kit::object::Object;
use covenant_operator::search;
use covenant_operator::view::lists;

use crate::admin::AdminCommandArgs;
use crate::args::{EndpointArgs, ListArgs, READ_TIMEOUT};
use crate::exit::{Exit, Failure};
use crate::output::{Output, Table, say};
use crate::parse;

#[derive(clap::Subcommand)]
pub(crate) enum Verb {
    /// List every participant that ever joined, and the services that run the actions of sagas.
    #[command(after_help = "\
SINCE is when the current session began. IN-PROGRESS and IN-DOUBT count the participant's branches.
UNDECIDABLE counts the branches whose decision is not in this log.

With `-o wide`, INCARNATION is the number of times that the participant has started, and VERSION is its
protocol version. FLOOR is its low-water mark: it may forget finished attempts below that mark.

Services are listed after the last page, in a second table or under the key `services`. With `-o jsonl`, use
--services to list them. WAITING-ACTIONS counts the saga steps that are waiting for the service's answer or
for a retry.")]
    List {
        /// List only the services.
        #[arg(long)]
        services: bool,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Show one participant in full.
    #[command(after_help = "\
RETRIES counts branches that were sent COMMIT more than once and have not acknowledged. ROUND-TRIP-MS is the
smoothed time from PREPARE to the vote, including the participant's own work and fsync.

Exit codes:
  0   shown
  3   no participant of that name ever joined
  4   the server was not reached")]
    Show {
        /// The name under which it joined.
        #[arg(value_parser = parse::name)]
        name: String,
        #[command(flatten)]
        endpoint: EndpointArgs,
        #[command(flatten)]
        output: Output,
    },
    /// Ask a participant or an action service which saga steps it has records of.
    History(super::saga::lost::HistoryArgs),
    /// Refuse new transactions with a participant and let running ones finish. This lasts until `undrain`, even
    /// across restarts.
    Drain(Args),
    /// Accept new transactions with a participant again.
    Undrain(Args),
    /// Release the name of a participant that is permanently gone.
    ///
    /// Its undecided transactions abort. Its branches of committed transactions become hazards, which you must forget
    /// one by one (covenant heuristic list). If the participant does come back, it can still finish those branches.
    Retire(Args),
}

#[derive(clap::Args)]
#[command(after_help = "\
Exit codes:
  0   done
  1   you did not confirm
  3   no participant of that name ever joined
  6   the current state does not allow the command
  7   no answer: the command may have taken effect

Examples:
  covenant participant drain ledger-b --reason 'moves to another machine'
  covenant participant retire ledger-b --reason 'its disk is gone' --dry-run")]
pub(crate) struct Args {
    /// The name under which it joined.
    #[arg(value_parser = parse::name)]
    name: String,
    #[command(flatten)]
    common: AdminCommandArgs,
}

pub(crate) async fn run(verb: Verb) -> Result<Exit, Failure> {
    match verb {
        Verb::List { services: true, list } => {
            let rows = services(&list.endpoint.client()?).await?;
            list.output.rows("services", lists::SERVICES, rows, "")
        }
        Verb::List { list: args, .. } => list(args).await,
        Verb::Show {
            name,
            endpoint,
            output,
        } => {
            let shown = lists::participant(&search::participant(&endpoint.client()?, &name).await?);
            let table = |columns| Table::of(columns, [&shown], output.is_wide());
            output.one(&shown, |_| {
                vec![table(lists::PARTICIPANTS), table(lists::DETAILS)]
            })?;
            Ok(Exit::Done)
        }
        Verb::History(args) => super::saga::lost::history(args).await,
        Verb::Drain(args) => send(args, |participant| Order::Drain(DrainOrder { participant })).await,
        Verb::Undrain(args) => send(args, |participant| Order::Undrain(DrainOrder { participant })).await,
        Verb::Retire(args) => send(args, Order::Retire).await,
    }
}

async fn services(client: &Client) -> Result<Vec<Object>, Failure> {
    // The threshold only concerns the needs, which are not shown.
    let status = client
        .operators()
        .status(Duration::from_secs(60), READ_TIMEOUT)
        .await?;
    if status.sagas.is_none() {
        say("this coordinator lists no services, because it has not opened its log yet");
    }
    Ok(lists::services(&status))
}

async fn list(
    ListArgs {
        page,
        endpoint,
        output,
    }: ListArgs,
) -> Result<Exit, Failure> {
    let client = endpoint.client()?;
    let page = client
        .participants(page.page_size, &page.page_token, READ_TIMEOUT)
        .await?;
    let rows = page.participants.iter().map(lists::participant);
    if output.is_for_lines() || !page.next_page_token.is_empty() {
        return output.rows("participants", lists::PARTICIPANTS, rows, &page.next_page_token);
    }
    let shown = Object::default().with_list("participants", rows);
    let shown = shown.with_list("services", services(&client).await?);
    output.one(&shown, |wide| {
        let services = Some(Table::of(lists::SERVICES, shown.list("services"), wide));
        let mut tables = vec![Table::of(lists::PARTICIPANTS, shown.list("participants"), wide)];
        tables.extend(services.filter(|table| !table.is_empty()));
        tables
    })?;
    Ok(Exit::Done)
}

async fn send(args: Args, order: fn(String) -> Order) -> Result<Exit, Failure> {
    let seen = search::participant(&args.common.endpoint.client()?, &args.name).await?;
    args.common.send(order(seen.name), seen.etag).await
}
