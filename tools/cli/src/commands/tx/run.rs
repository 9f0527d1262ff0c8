//! `covenant tx run`: sends the transaction that a file describes.

use covenant_client::Branch;

use super::send::{SendArgs, exit};
use crate::commands::saga::{SetArgs, read_transaction};
use crate::exit::{Exit, Failure};
use crate::output::say;
use crate::parse::quoted;
use crate::view::NOT_CONFIRMED;

#[derive(clap::Args)]
#[command(after_help = "\
The file has the keys of a transaction in a saga's step, and may have `inputs`; docs/guides/sagas.md lists them.
$transaction.id is the id. An example:
  inputs: {seat: text}
  transfer: {from: bank/alice, to: bank/shop, amount: 500}
  branches:
    - {participant: flight-7, text: $seat}
  events:
    - {type: SeatSold, subject: $transaction.id, json: {seat: $seat}}

It is safe to repeat the command with the same id, --created time, file and inputs. UNKNOWN means that the
transaction may or may not have committed. Run the command that is printed, and never retry with another id.

Exit codes:
  0   COMMITTED
  1   ABORTED, or the id was used with different content
  2   the file or an argument is wrong
  4   the request was never sent
  6   a participant never joined, or a limit is reached
  7   UNKNOWN (also when the command is interrupted) or EXPIRED

Examples:
  covenant tx run booking.yaml --id booking-1 --set seat=12A")]
pub(crate) struct Args {
    /// The transaction, in YAML or JSON; - reads stdin.
    file: String,
    #[command(flatten)]
    set: SetArgs,
    #[command(flatten)]
    send: SendArgs,
}

pub(super) async fn run(args: Args) -> Result<Exit, Failure> {
    let (id, created) = args.send.identity();
    let work = read_transaction(&args.file, &args.set, &id)?;
    let branches = work.branches.into_iter();
    let branches = branches.map(|one| Branch::new(one.participant, one.operation));
    let options = args.send.to_options(&id, created, &args.set.to_options());
    let dashes = if args.file.starts_with('-') { "-- " } else { "" };
    let again = format!("covenant tx run{options} {dashes}{}", quoted(&args.file));
    let outcome = args
        .send
        .send(id, created, branches.collect(), &work.events, &again)
        .await?;
    for participant in outcome.unconfirmed_aborts() {
        say(&format!(
            "{NOT_CONFIRMED}: {participant} may keep its locks until it answers"
        ));
    }
    Ok(exit(&outcome))
}
