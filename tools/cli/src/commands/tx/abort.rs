//! `covenant tx abort`: aborts an undecided transaction, as its caller or as an operator.

use std::time::Duration;

use covenant_client::v1::operate_request::Order;
use covenant_client::{Outcome, UnixMillis};

use super::outcome::{show, unless_interrupted};
use crate::admin::{AdminArgs, AdminCommandArgs, ConfirmArgs};
use crate::args::EndpointArgs;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::parse;
use crate::stop::Stop;

#[derive(clap::Args)]
#[command(after_help = "\
Without --reason, you abort the transaction as its caller. There is no confirmation and no audit entry. With
--reason, this is an admin command. It is recorded in the audit log, and it is refused (exit code 6) unless
the transaction exists and is undecided.

Exit codes:
  0   ABORTED
  1   the transaction was already COMMITTED, or you did not confirm
  2   the address is that of a ledger
  3   NOT_FOUND or EXPIRED
  4   the request was never sent
  7   UNKNOWN (also when the command is interrupted)

An id that never ran is NOT_FOUND. With --created the id is fenced instead: if a request with that id is still
on its way, it is aborted when it arrives. A library's id is fenced too, but stays UNKNOWN, because a
transaction that writes to one database commits without the coordinator.

Examples:
  covenant tx abort T100
  covenant tx abort T100 --created 2026-11-30T12:00:00.000Z
  covenant tx abort T100 --reason 'ledger-b is stopped for repair'")]
pub(crate) struct Args {
    /// The transaction's id.
    #[arg(value_name = "ID", value_parser = parse::transaction_id)]
    id: String,
    /// When this id was first sent (RFC 3339 with milliseconds).
    #[arg(long, value_name = "TIME", value_parser = parse::time)]
    created: Option<UnixMillis>,
    /// How long to keep trying for a definite answer.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse::duration)]
    timeout: Duration,
    /// Abort as an operator, and record this reason. --etag and --dry-run need it.
    #[arg(long, value_name = "TEXT", conflicts_with = "created")]
    reason: Option<String>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn run(args: Args) -> Result<Exit, Failure> {
    if let Some(reason) = args.reason {
        let confirm = args.confirm;
        let order = AdminCommandArgs {
            admin: AdminArgs { reason, confirm },
            endpoint: args.endpoint,
            output: args.output,
        };
        return order.send_now(Order::Abort(args.id)).await;
    }
    if args.confirm.dry_run || args.confirm.etag.is_some() {
        let why = "--dry-run and --etag are for an admin command: give --reason, too";
        return Err(Failure::usage("REASON", why));
    }
    let client = args.endpoint.client()?;
    let aborted = client.abort(&args.id, args.created, args.timeout);
    let outcome = unless_interrupted(Stop::on_signal()?, aborted).await?;
    let output = args.output;
    show(output, &outcome, &args.id, args.created, &args.endpoint, None).await?;
    Ok(match outcome {
        Outcome::Aborted(_) => Exit::Done,
        Outcome::Committed(_) => Exit::Negative,
        Outcome::NotFound(_) | Outcome::Expired(_) => Exit::NotFound,
        Outcome::InProgress(_) | Outcome::Unknown(_) => Exit::Unknown,
    })
}
