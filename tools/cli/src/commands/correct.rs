//! `covenant correct`: books one correction that a transfer cannot express.

use std::time::Duration;

use covenant_proto::ledger::v1::Leg;
use covenant_reconcile::{correction_transaction, is_correction_at, parse_leg};

use super::tx;
use crate::args::EndpointArgs;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::parse;
use crate::stop::Stop;

/// How long the command waits for the outcome.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(clap::Args)]
#[command(after_help = "\
`covenant reconcile` prints this command for a correction that involves a reservation or more than two
accounts, and `reconcile --apply` books them all. The ledger books the other side of the legs to @clearing. A
leg is one of:

  debit ACCOUNT AMOUNT CURRENCY
  credit ACCOUNT AMOUNT CURRENCY
  post ACCOUNT AMOUNT CURRENCY RESERVATION               debits the amount out of the reservation, and releases the rest
  release ACCOUNT CURRENCY RESERVATION                   releases the reservation, if it is still there
  reserve ACCOUNT AMOUNT CURRENCY RESERVATION DURATION

Exit codes:
  0   COMMITTED
  1   ABORTED, or the id was used with different content
  2   an argument was refused
  4   the request was never sent
  7   UNKNOWN (run the same command again)

Examples:
  covenant correct --participant ledger-a --leg 'post alice 1000 THB order-7' --id correction:ledger-a:order-7/3/do")]
pub(crate) struct Args {
    /// The ledger's name.
    #[arg(long, value_name = "NAME", value_parser = parse::name)]
    participant: String,
    /// One leg, in quotes. Repeat the flag for each leg.
    #[arg(long = "leg", value_name = "LEG", required = true, value_parser = parse_leg)]
    legs: Vec<Leg>,
    /// The id that `covenant reconcile` gives. Each id is booked only once.
    #[arg(long, value_name = "ID", value_parser = parse::transaction_id)]
    id: String,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    if !is_correction_at(&args.id, &args.participant) {
        let why = format!(
            "{} is not a valid correction id for this ledger; give the id that `covenant reconcile` \
             proposes, such as correction:{}:ID",
            args.id, args.participant
        );
        return Err(Failure::usage("INVALID_ARGUMENT", why));
    }
    let client = args.endpoint.client()?;
    let transaction = correction_transaction(&args.id, &args.participant, &args.legs, "");
    let outcome = tx::unless_interrupted(Stop::on_signal()?, client.execute(&transaction, TIMEOUT)).await?;
    let created = Some(transaction.created);
    tx::show(args.output, &outcome, &args.id, created, &args.endpoint, None).await?;
    Ok(tx::exit(&outcome))
}
