//! `covenant reconcile`: compares ledgers, databases, events and sagas with the coordinator's decisions, using
//! `covenant-reconcile`.

mod apply;
mod settle;

use covenant_client::Client;
use covenant_reconcile::{
    EventScope, Ledger, Report, reconcile, reconcile_databases, reconcile_events, reconcile_sagas,
};

use crate::args::{EndpointArgs, participant_link};
use crate::exit::{Exit, Failure};
use crate::output::{self, Output, say};
use crate::parse::{self, NamedUrl};
use crate::participant_client;

#[derive(clap::Subcommand)]
enum Verb {
    /// Take transactions that a database has lost off the list, after you have corrected the data.
    Settle(settle::Settle),
}

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "\
Without --apply this command changes nothing. It is safe to run at any time, even under load, so run it on a
schedule. For each difference it prints the commands that correct it.

A correction is a transaction whose id is derived from the difference, so it is applied only once. Always use
that id. A correction with another id is not recognised, and the difference would be corrected twice. Any
transaction that commits with that id settles the difference, and only --since checks its accounts and
amounts. The account @clearing stands for money that came from another ledger or should have gone to one.

  EFFECT_MISSING      the transaction committed, but the ledger did not apply it
  EFFECT_NOT_DECIDED  the ledger applied a transaction that has no commit decision
  AMOUNTS_DIFFER      the ledgers' amounts do not add up to 0; check that you named all ledgers
  HALF_DONE           one ledger applied it, another is in doubt, and the decision is lost
  HOLD_LEFT           the ledger holds money for a transaction that has ended
  RESERVATION_LEFT    nobody will post or release a reservation: its saga is COMPENSATED, or was lost with the log

--apply books all proposed corrections, in a sequence that gives each one the funds that it needs. It then
closes the heuristics that are settled, and compares again. You can repeat or interrupt it at any time. If no
record gives an account or an amount, the proposed command has a placeholder in capitals, such as ACCOUNT.
--apply skips those corrections, and you must complete them.

Without --since, only the transactions that the coordinator still retains are compared (7 days by default), so
run it more often than that. If you name more than one ledger, transactions that a corrupt log has lost are
compared between the ledgers. A heuristic mismatch is reported until it is forgotten, even after retention. By
then it is not known whether it was corrected, so the report names entries to check instead of a correcting
transfer.

A prepared branch is judged only when it has had time to end by itself, which takes up to two minutes. Younger
ones are no difference. The command counts them, and lists the oldest under PREPARED-NOT-JUDGED.

Databases are always checked, so --ledger is needed only if you have ledgers. Their rows are not compared,
because Covenant does not know what your SQL did. You correct them with your own SQL, and until then --apply
leaves the ledgers' part of the same transaction alone.

  DATABASE_UNAVAILABLE       the database or its agent cannot be reached, so it was not checked
  STATE_ROLLED_BACK          the database was restored, and lacks commits; LINEAGE_CHANGED if it was replaced
  BRANCH_UNDECIDED           a branch is prepared or committed, and the coordinator has no decision for it
  BRANCH_STUCK               the agent cannot finish a branch
  BRANCH_COMMITTED_MANUALLY  a branch was committed, although it had to be rolled back
  HAZARD, BRANCH_LOST        a transaction committed, but its branch is gone without a proof
  COMMITS_LOST               a failover or a restore has lost commits of the database, or may have
  LOG_REPLACED               the databases have worked with another log than this coordinator's

A second table has each affected transaction, with its key and the databases that have it and lack it:

  LOST       it committed, and a database lacks it; correct the data, then run `covenant reconcile settle`
  UNKNOWN    a time range or a transaction that may be lost, or a lost log; check, and settle it in the same way
  HALF_DONE  its decision is lost, but a proof or a key shows that it committed; use `covenant branch resolve`
  UNDECIDED  its decision is lost, and no database shows that it committed

Sagas are always checked. The effects of their actions are in the services' own databases, and are not
compared.

  SAGA_STEP_DIFFERS   a step is shown as done but did not commit, or as failed but did commit
  SAGA_UNDO_MISSING   a COMPENSATED saga has a completed step that was not compensated
  SAGA_STUCK          a saga needs an operator

--events expects one TransferCompleted event for each committed transaction that moved money, except
corrections, saga steps and your own SQL.
With --ledger, only money moved at those ledgers counts. Transfers that are newer
than --grace or older than a retention period are counted but not checked. `covenant explain` describes
the findings:

  EVENT_MISSING, EVENT_DOUBLE, EVENT_NOT_COMMITTED
  NOTIFICATION_MISSING, NOTIFICATION_DOUBLE, NOTIFICATION_NOT_COMMITTED, NOTIFICATION_LATE, NOTIFICATION_HELD, NOTIFICATION_FAILED

Exit codes:
  0   no difference is left, or this was a dry run
  1   there is a difference
  2   a ledger has a different name, or there is nothing to compare
  4   one of the servers was not reached
  6   with --apply: a ledger has not joined
  7   with --apply: the outcome of a correction is unknown, so run the command again

Examples:
  covenant reconcile
  covenant reconcile --csv
  covenant reconcile --ledger ledger-a=http://127.0.0.1:7410 --ledger ledger-b=http://127.0.0.1:7411
  covenant reconcile --ledger ledger-a=http://127.0.0.1:7410 --ledger ledger-b=http://127.0.0.1:7411 -o json
  covenant reconcile --ledger ledger-a=http://127.0.0.1:7410 --ledger ledger-b=http://127.0.0.1:7411 --apply --reason 'restored' --dry-run
  covenant reconcile --events --notifications notifications.db")]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    /// Print only the transactions that some databases have and others lack, as CSV.
    #[arg(long, conflicts_with_all = ["output", "apply"])]
    csv: bool,
    /// A ledger's name and address, as NAME=http://HOST:PORT; repeat it for each ledger.
    #[arg(long = "ledger", value_name = "NAME=URL", value_parser = parse::named_url)]
    ledgers: Vec<NamedUrl>,
    /// After a lost log: also compare transactions that the coordinator no longer knows, back to this RFC 3339 time.
    /// They are compared between the ledgers, so name all ledgers. With --events: skip the transfers before this
    /// time.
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
    /// With --apply: the reason. A ledger with its own log stores it with each correction, and the audit log with
    /// each closed heuristic.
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
    if let Some(Verb::Settle(settle)) = args.verb {
        return settle::run(settle).await;
    }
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
    match args.csv {
        true => drop(output::write(&report.affected_as_csv())?),
        false => args.output.one(&report, |_| report.tables())?,
    }
    Ok(conclude(&args, &report))
}

/// Adds databases, events and sagas to the comparison of the ledgers.
async fn compare_rest(
    args: &Args,
    client: &Client,
    ledgers: &[Ledger],
    report: &mut Report,
) -> Result<(), Failure> {
    let databases = reconcile_databases(client, ledgers, &args.endpoint.to_option(), report).await?;
    if ledgers.is_empty() && databases.is_empty() && !args.events {
        let why = "this coordinator shows no databases, so there is nothing to compare: give --ledger NAME=URL or --events";
        return Err(Failure::usage("FILTER", why));
    }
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
    if let count @ 1.. = report.other_side_unknown.len() {
        say(&format!(
            "the amounts of {count} transactions without a known decision do not add up at the ledgers, but their other side \
             may be in a database: check the ids under `other_side_unknown` in -o json against your own tables"
        ));
    }
    if let count @ 1.. = report.skipped_branches() {
        let branches = match count {
            1 => "1 prepared branch was".to_owned(),
            _ => format!("{count} prepared branches were"),
        };
        say(&format!(
            "{branches} too young to judge. That is normal under load. After a crash or a restore, run this command \
             again in two minutes"
        ));
    }
    if report.is_cut {
        say("there are more differences: settle these, and run it again");
    }
    Exit::done_if(report.differences.is_empty())
}
