//! `covenant reconcile`: compares ledgers, events and sagas with the coordinator's decisions, using
//! `covenant-reconcile`.

mod apply;

use covenant_client::Client;
use covenant_reconcile::{EventScope, Ledger, Report, reconcile, reconcile_events, reconcile_sagas};

use crate::args::{EndpointArgs, participant_link};
use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::parse::{self, NamedUrl};
use crate::participant_client;

#[derive(clap::Args)]
#[command(after_help = "\
Without --apply it changes nothing, and may run at any time, also under load; schedule it. Each difference in the books comes with the
commands that settle it, and is gone once they have run. A correction is a transaction whose id follows from the difference, so it is made
only once. Correct under no other id: nobody could see that it is done, and it would be done again. Whatever commits under that id settles
it; only --since checks its accounts and amounts. @clearing stands for what came from another ledger, or should have gone there.

  EFFECT_MISSING      it was committed, and the ledger has not done it
  EFFECT_NOT_DECIDED  the ledger did it, and nobody decided that
  AMOUNTS_DIFFER      what the ledgers did does not add up to 0; name them all
  HALF_DONE           one ledger did it, another has it in doubt, and the decision is lost
  HOLD_LEFT           the ledger holds money for a transaction that is over
  RESERVATION_LEFT    nobody will post or release a reservation: its saga is COMPENSATED, or was lost with the log

--apply books all proposed corrections in an order in which each finds its money, closes the heuristics that are settled then, and compares
again. It may be repeated or interrupted at any time. Where no record tells an account or an amount, the proposed command has a word in
capitals, such as ACCOUNT: --apply leaves those to you.

Without --since, only what the coordinator still retains is compared (retention, 7 days by default): run it more often than that. What a damaged
log has lost is compared between the ledgers, if more than one is named. Damage that is not forgotten is shown for longer. Past
retention nobody knows whether it was corrected, so the report names entries to check instead of a correcting transfer.

Sagas are always checked. What their actions did is in the services' own databases, and is not compared.

  SAGA_STEP_DIFFERS   a step is shown as done and not committed, or as failed and committed
  SAGA_UNDO_MISSING   a COMPENSATED saga has a done step that is not undone
  SAGA_STUCK          a saga waits for a person

--events expects one TransferCompleted event from each committed transaction that moved money (with --ledger: at one of those), except
corrections and the steps of sagas. What is younger than --grace, or past a retention, is counted and not judged. The runbook explains the findings:

  EVENT_MISSING, EVENT_DOUBLE, EVENT_NOT_COMMITTED
  NOTIFICATION_MISSING, NOTIFICATION_DOUBLE, NOTIFICATION_NOT_COMMITTED, NOTIFICATION_LATE, NOTIFICATION_HELD, NOTIFICATION_FAILED

Exit codes: 0 no difference is left, or a dry run; 1 there is one; 2 a ledger has another name; 4 one of the servers was not reached; with
--apply also 6 a ledger has not joined, and 7 the outcome of a correction is unknown (run it again).

Examples:
  covenant reconcile --ledger ledger-a=http://127.0.0.1:7410 --ledger ledger-b=http://127.0.0.1:7411
  covenant reconcile --ledger ledger-a=http://127.0.0.1:7410 --ledger ledger-b=http://127.0.0.1:7411 -o json
  covenant reconcile --ledger ledger-a=http://127.0.0.1:7410 --ledger ledger-b=http://127.0.0.1:7411 --apply --reason 'restored' --dry-run
  covenant reconcile --events --notifications notifications.db")]
pub(crate) struct Args {
    /// A ledger's name and address, as NAME=http://HOST:PORT; repeat it for each ledger.
    #[arg(long = "ledger", value_name = "NAME=URL", required_unless_present = "events", value_parser = parse::named_url)]
    ledgers: Vec<NamedUrl>,
    /// After a loss: also compare between the ledgers what the coordinator no longer knows, back to this RFC 3339 time. Name all ledgers.
    /// With --events: leave out the transfers before this time.
    #[arg(long, value_name = "TIME", value_parser = parse::past_time)]
    since: Option<covenant_client::UnixMillis>,
    /// Compare committed transfers with their TransferCompleted events.
    #[arg(long)]
    events: bool,
    /// Also compare them with this database of `covenant notify`.
    #[arg(long, value_name = "DATABASE", requires = "events")]
    notifications: Option<String>,
    /// How long an event or a notification may take to arrive.
    #[arg(long, value_name = "DURATION", default_value = "5m", requires = "events", value_parser = parse::duration)]
    grace: std::time::Duration,
    /// Book the proposed corrections, and compare again.
    #[arg(long, requires_all = ["reason", "ledgers"])]
    apply: bool,
    /// With --apply: why. The journal ledger keeps it with each correction, and the audit with each closed heuristic.
    #[arg(long, value_name = "TEXT", requires = "apply")]
    reason: Option<String>,
    /// With --apply: show the corrections and their totals, and change nothing.
    #[arg(long, requires = "apply")]
    dry_run: bool,
    /// With --apply: do not ask for confirmation.
    #[arg(long, short = 'y', requires = "apply")]
    yes: bool,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    let mut ledgers = Vec::<Ledger>::new();
    for (at, NamedUrl { name, url }) in args.ledgers.iter().enumerate() {
        // A ledger that is compared twice would count twice.
        match args.ledgers[..at].iter().find(|earlier| earlier.name == *name) {
            Some(earlier) if earlier.url == *url => continue,
            Some(_) => {
                let why = format!("{name} is given with two addresses; give each --ledger once");
                return Err(Failure::usage("OTHER_LEDGER", why));
            }
            None => {}
        }
        let link = participant_link(&covenant_kit::secrets::mask(url))?;
        // Under a wrong name every effect would be a difference.
        participant_client::check_name(&link, name, url).await?;
        ledgers.push(Ledger {
            name: name.clone(),
            link,
        });
    }
    let (client, mut report) = (args.endpoint.client()?, Report::default());
    if let Some(reason) = args.reason.as_ref().filter(|_| args.apply) {
        return Box::pin(apply::run(&args, reason, &client, &ledgers)).await;
    }
    if !ledgers.is_empty() {
        report = reconcile(client.clone(), &ledgers, args.endpoint.to_option(), args.since).await?;
    }
    compare_rest(&args, &client, &ledgers, &mut report).await?;
    args.output.one(&report, |_| report.tables())?;
    Ok(conclude(&args, &report))
}

/// Adds events and sagas to the comparison of the ledgers.
async fn compare_rest(
    args: &Args,
    client: &Client,
    ledgers: &[Ledger],
    report: &mut Report,
) -> Result<(), Failure> {
    if args.events {
        let scope = EventScope {
            ledgers,
            notifications: args.notifications.as_deref(),
            since: args.since.unwrap_or(0),
            grace: args.grace,
        };
        reconcile_events(client, scope, report).await?;
    }
    Ok(reconcile_sagas(client, &args.endpoint.to_option(), report).await?)
}

/// Says what to do next.
fn conclude(args: &Args, report: &Report) -> Exit {
    if !args.output.is_for_programs() {
        let next = report.differences.iter().flat_map(|one| &one.next);
        next.for_each(|next| say(&format!("next: {next}")));
    }
    if report.is_cut {
        say("there are more differences: settle these, and run it again");
    }
    Exit::done_if(report.differences.is_empty())
}
