//! `covenant tx retry`, `pause` and `resume`: control the resending of COMMIT, for one transaction or many.

use std::time::Duration;

use covenant_client::Error;
use covenant_client::v1::operate_request::Order;
use covenant_kit::object::Object;
use covenant_kit::table::{Column, column};
use covenant_operator::search;

use super::filter::{FilterArgs, State};
use crate::admin::{AdminCommandArgs, consequences};
use crate::args::READ_TIMEOUT;
use crate::exit::{Exit, Failure};
use crate::output::say;
use crate::parse;
use crate::stop::{Stop, unless_stopped};

const COLUMNS: &[Column] = &[
    column("TRANSACTION", "transaction_id"),
    column("RESULT", "result"),
    column("WHAT", "what"),
];

#[derive(clap::Args)]
#[command(after_help = "\
Without an id it applies to every transaction in COMMITTING that matches the filters, at the rate of --pace.
Transactions that changed meanwhile are skipped and reported.

Exit codes:
  0   done
  1   you did not confirm
  6   the current state does not allow the command
  7   no answer: the command may have taken effect, for some or all of the transactions

Examples:
  covenant tx retry T100 --reason 'ledger-b is back'
  covenant tx retry --participant ledger-b --reason 'ledger-b is back' --yes
  covenant tx pause T100 --reason 'this COMMIT crashes ledger-b' --dry-run")]
pub(crate) struct Args {
    /// The transaction's id. Without it, all COMMITTING transactions that match the filters.
    #[arg(value_name = "ID", value_parser = parse::transaction_id)]
    id: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
    /// How many transactions to process per second.
    #[arg(long, value_name = "N", default_value_t = covenant_operator::orders::PACE, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pace: u32,
    #[command(flatten)]
    common: AdminCommandArgs,
}

/// `order` makes the admin command for an id.
pub(super) async fn run(args: Args, order: fn(String) -> Order) -> Result<Exit, Failure> {
    let client = args.common.endpoint.client()?;
    if let Some(id) = &args.id {
        if !args.filter.is_empty() {
            let why = "give either an id or filters, not both";
            return Err(Failure::usage("FILTER", why));
        }
        return args.common.send_now(order(id.clone())).await;
    }
    let confirm = &args.common.admin.confirm;
    if confirm.etag.is_some() {
        let why = "--etag names the state of one transaction: give its id, too";
        return Err(Failure::usage("ETAG", why));
    }
    let ids = search::ids(&client, args.filter.request(Some(State::Committing))).await?;
    args.filter.check(&client, ids.is_empty()).await?;
    if ids.is_empty() {
        say("no transaction in COMMITTING matches, and nothing was done");
    }
    let (rows, exit) = if confirm.dry_run || ids.is_empty() {
        let rows = ids.iter().map(|id| row(id, "WOULD_BE_DONE", ""));
        (rows.collect(), Exit::Done)
    } else if confirm.agrees(&format!("{} transactions", ids.len()))? {
        send_each(&args, &ids, order).await?
    } else {
        return Ok(Exit::Negative);
    };
    args.common.output.rows("transactions", COLUMNS, rows, "")?;
    Ok(exit)
}

async fn send_each(
    args: &Args,
    ids: &[String],
    order: fn(String) -> Order,
) -> Result<(Vec<Object>, Exit), Failure> {
    let operators = args.common.endpoint.client()?.operators();
    let mut pace = tokio::time::interval(Duration::from_secs(1) / args.pace);
    let stop = Stop::on_signal()?;
    let (mut rows, mut exit) = (Vec::new(), Exit::Done);
    for id in ids {
        let send = async {
            pace.tick().await;
            let seen = operators.describe(id, READ_TIMEOUT).await?;
            let request = args.common.request(order(id.clone()), seen.etag);
            Ok::<_, Error>(operators.operate(&request, READ_TIMEOUT).await)
        };
        let (result, why) = match unless_stopped(stop.clone(), send).await {
            Some(Ok(Ok(answer))) => {
                rows.push(row(id, "DONE", &consequences(&answer).join("; ")));
                continue;
            }
            Some(Ok(Err(Error::Refused(refusal)))) => {
                rows.push(row(id, &refusal.reason, ""));
                exit = Exit::WrongState;
                continue;
            }
            Some(Err(error) | Ok(Err(error))) if rows.is_empty() => return Err(error.into()),
            // The orders before it were given, so their rows are still shown.
            Some(Err(error) | Ok(Err(error @ Error::NeverSent { .. }))) => ("NOT_SENT", error.to_string()),
            Some(Ok(Err(error))) => ("UNKNOWN", error.to_string()),
            None => (
                "UNKNOWN",
                "interrupted; the command may have taken effect".to_owned(),
            ),
        };
        say(&format!("stopped at {id}, and the rest were not sent: {why}"));
        rows.push(row(id, result, ""));
        return Ok((rows, Exit::Unknown));
    }
    Ok((rows, exit))
}

fn row(id: &str, result: &str, what: &str) -> Object {
    Object::default()
        .with("transaction_id", id)
        .with("result", result)
        .with("what", what)
}
