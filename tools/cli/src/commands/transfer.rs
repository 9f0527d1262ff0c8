//! `covenant transfer`: moves money between two accounts, at one ledger or at two.

use std::time::Duration;

use covenant_client::{Branch, Client, Outcome, TraceContext, Transaction, UnixMillis, unix_now};
use covenant_kit::operation;
use covenant_ledger::Currency;

use super::tx;
use crate::args::{EndpointArgs, tx_command};
use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::parse::{self, AccountPath, CLEARING, duration_text, option, quoted, time_text};
use crate::stop::Stop;
use crate::view::NOT_CONFIRMED;

/// How much longer than the transaction's deadline the command waits for an answer, in milliseconds.
const GRACE_MS: u64 = 1_000;

/// How long the command waits for the ledgers to confirm an abort.
const CONFIRMATION_WAIT: Duration = Duration::from_millis(500);

/// The default of `--timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Move money between two accounts, at one ledger or at two, all or nothing.
#[derive(clap::Args)]
#[command(after_help = "\
It is safe to repeat a transfer with the same id, --created time and content: the money never moves twice. The
command prints the id and the time on stderr before it sends anything, and includes them in every command that
it suggests. The same id with different content is refused.

With --wait decided, the usual answer is STATE COMMITTING with IN-DOUBT 1 or 2. The outcome is final, but the
ledgers have not acknowledged it yet.

ABORTED is final too, so a new try needs a new id. `-o wide` shows the full reason why a branch was refused.

A transfer between PARTICIPANT/@clearing and an account of the same ledger moves money on one side only. Use
it for the corrections that `covenant reconcile` proposes.

UNKNOWN means that the transfer may or may not have committed. Run the command that is printed, and never
retry with another id. EXPIRED means that the id was first sent so long ago that its outcome is no longer
retained. This call then ran nothing, and you must look for the id in the accounts' entries.

Exit codes:
  0   COMMITTED
  1   ABORTED, or the id was used with different content
  2   an argument was refused, or the address is that of a ledger
  4   the request was never sent
  6   a participant never joined, or a limit is reached
  7   UNKNOWN (also when the command is interrupted) or EXPIRED

Examples:
  covenant transfer --from ledger-a/alice --to ledger-b/bob --amount 100000
  covenant transfer --from ledger-a/alice --to ledger-b/bob --amount 100000 --id T100 --wait completed -o json
  covenant transfer --from ledger-a/alice --to ledger-b/bob --amount 100000 --id T100 --created 2026-11-30T12:00:00.000Z")]
pub(crate) struct Args {
    /// The account that pays, as PARTICIPANT/ACCOUNT.
    #[arg(long, value_name = "PARTICIPANT/ACCOUNT", value_parser = parse::transfer_path)]
    from: AccountPath,
    /// The account that is paid, as PARTICIPANT/ACCOUNT.
    #[arg(long, value_name = "PARTICIPANT/ACCOUNT", value_parser = parse::transfer_path)]
    to: AccountPath,
    /// The amount in minor units of the currency, as a whole number above 0. For example, 100000 is 1,000.00 THB.
    #[arg(long, value_name = "N", allow_hyphen_values = true, value_parser = parse::amount)]
    amount: i64,
    /// The currency of both accounts; 3 upper-case letters.
    #[arg(long, value_name = "CURRENCY", default_value = "THB", value_parser = parse::currency)]
    currency: Currency,
    /// The transaction's id, 1 to 128 printable ASCII characters. Default: a new UUID (version 7).
    #[arg(long, value_name = "ID", value_parser = parse::transaction_id)]
    id: Option<String>,
    /// When this id was first sent (RFC 3339 with milliseconds). Give the same time in every retry. Default: now.
    #[arg(long, value_name = "TIME", requires = "id", value_parser = parse::time)]
    created: Option<UnixMillis>,
    /// Publish the event TransferCompleted if the transfer commits. Give it in every retry, too.
    #[arg(long)]
    event: bool,
    /// When to answer.
    #[arg(long, value_enum, default_value_t)]
    wait: Wait,
    /// How long the coordinator waits for votes, at most its max_deadline_ms (60s by default). The command waits one
    /// second longer.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse::duration)]
    timeout: Duration,
    /// The parent trace, in W3C Trace Context format: 00-<32 digits>-<16 digits>-01.
    #[arg(long, value_name = "TRACEPARENT", value_parser = parse::traceparent)]
    traceparent: Option<TraceContext>,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

/// When to answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
enum Wait {
    /// As soon as the decision is durable.
    #[default]
    Decided,
    /// When both ledgers have also applied the decision.
    Completed,
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    if args.from == args.to {
        let why = format!("--from and --to are both {}; give two accounts", args.from);
        return Err(Failure::usage("SAME_ACCOUNT", why));
    }
    let is_one_sided = [&args.from, &args.to].iter().any(|path| path.account == CLEARING);
    if is_one_sided && args.from.participant != args.to.participant {
        let why =
            format!("{CLEARING} can only be paired with an account of the same ledger; give one of those");
        return Err(Failure::usage("CLEARING_ELSEWHERE", why));
    }
    let new_id = || uuid::Uuid::now_v7().to_string();
    let id = args.id.clone().unwrap_or_else(new_id);
    let created = args.created.unwrap_or_else(unix_now);
    let client = args.endpoint.client()?;
    let transaction = Transaction {
        branches: branches(&args),
        timeout: Some(args.timeout),
        wait: match args.wait {
            Wait::Decided => covenant_client::Wait::Decided,
            Wait::Completed => covenant_client::Wait::Completed,
        },
        id: id.clone(),
        created,
        trace: args.traceparent.clone(),
    };
    let stop = Stop::on_signal()?;
    say(&format!(
        "transaction {}, created {}",
        quoted(&id),
        time_text(created)
    ));
    let again = again(&args, &id, created);
    let timeout = args.timeout.saturating_add(Duration::from_millis(GRACE_MS));
    let (from, to) = (args.from.to_string(), args.to.to_string());
    let event = args
        .event
        .then(|| operation::transfer_completed(&from, &to, args.amount, args.currency.as_str()));
    let executed = client.execute_with_events(&transaction, event.as_slice(), timeout);
    let outcome = match tx::unless_interrupted(stop, executed).await {
        Ok(outcome) => confirmed(&client, &id, outcome).await,
        Err(error) => {
            let mut failure = Failure::from(error);
            failure.next = match failure.exit {
                Exit::NeverSent => vec![again],
                // The id belongs to another transaction, so this call's `created` does not apply.
                Exit::Negative => vec![tx_command("get", &id, None, &args.endpoint)],
                _ => Vec::new(),
            };
            return Err(failure);
        }
    };
    let output = args.output;
    tx::show(output, &outcome, &id, Some(created), &args.endpoint, Some(&again)).await?;
    if args.wait == Wait::Completed {
        say_incomplete(&outcome);
    }
    say_held(&args, &outcome);
    Ok(exit(&outcome))
}

/// Waits briefly for the ledgers to confirm an abort, so that a healthy ledger causes no warning.
async fn confirmed(client: &Client, id: &str, mut outcome: Outcome) -> Outcome {
    let until = tokio::time::Instant::now() + CONFIRMATION_WAIT;
    while !outcome.unconfirmed_aborts().is_empty() && tokio::time::Instant::now() < until {
        tokio::time::sleep(CONFIRMATION_WAIT / 50).await;
        if let Ok(later @ Outcome::Aborted(_)) = client.get(id, None, CONFIRMATION_WAIT).await {
            outcome = later;
        }
    }
    outcome
}

fn say_held(args: &Args, outcome: &Outcome) {
    for (account, amount) in [(&args.from, -args.amount), (&args.to, args.amount)] {
        if outcome
            .unconfirmed_aborts()
            .contains(&account.participant.as_str())
        {
            let held = format!("{account} {amount:+} {}", args.currency.as_str());
            say(&format!(
                "{NOT_CONFIRMED}: {held} may be held until its ledger answers"
            ));
        }
    }
}

/// Explains a COMMITTED answer that came before every ledger acknowledged, because the wait timed out.
fn say_incomplete(outcome: &Outcome) {
    if let Outcome::Committed(view) = outcome
        && view.in_doubt > 0
    {
        say("the transfer is COMMITTED; a disconnected participant will apply it when it reconnects");
    }
}

/// One branch per ledger.
fn branches(args: &Args) -> Vec<Branch> {
    covenant_operator::orders::transfer(&args.from, &args.to, args.amount, args.currency.as_str())
}

/// The command line that repeats this transfer with the same id and `created` time.
fn again(args: &Args, id: &str, created: UnixMillis) -> String {
    let mut command = format!(
        "covenant transfer {} {} --amount {} {} --id={} --created {}",
        option("--from", &args.from.to_string()),
        option("--to", &args.to.to_string()),
        args.amount,
        option("--currency", args.currency.as_str()),
        quoted(id),
        time_text(created),
    );
    if args.event {
        command.push_str(" --event");
    }
    if args.wait == Wait::Completed {
        command.push_str(" --wait completed");
    }
    if args.timeout != DEFAULT_TIMEOUT {
        command.push_str(&format!(" --timeout {}", duration_text(args.timeout)));
    }
    command.push_str(&args.endpoint.to_option());
    command
}

pub(super) fn exit(outcome: &Outcome) -> Exit {
    match outcome {
        Outcome::Committed(_) => Exit::Done,
        Outcome::Aborted(_) => Exit::Negative,
        // This call ran nothing, but an earlier call with this id may have committed.
        Outcome::Expired(_) | Outcome::NotFound(_) => Exit::Unknown,
        Outcome::InProgress(_) | Outcome::Unknown(_) => Exit::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::commands::{Cli, Command};

    fn read(line: &str) -> Args {
        match Cli::parse_from(line.split(' ')).command {
            Command::Transfer(args) => args,
            _ => panic!("{line}"),
        }
    }

    #[test]
    fn each_ledger_gets_one_branch_and_clearing_has_no_leg() {
        let of = |from| branches(&read(&format!("c transfer --from {from} --to b/y --amount 5")));
        let at = |ledger, legs: &[_]| Branch::new(ledger, operation::post(legs, "THB"));
        assert_eq!(of("a/x"), [at("a", &[("x", -5)]), at("b", &[("y", 5)])]);
        assert_eq!(of("b/x"), [at("b", &[("x", -5), ("y", 5)])]);
        assert_eq!(of("b/@clearing"), [at("b", &[("y", 5)])]);
    }

    #[test]
    fn an_outcome_that_is_not_final_is_neither_success_nor_failure() {
        assert_eq!(exit(&Outcome::InProgress(Box::default())), Exit::Unknown);
        assert_eq!(exit(&Outcome::Expired(Box::default())), Exit::Unknown);
    }

    #[test]
    fn the_repetition_is_the_same_command() {
        for options in ["", " --wait completed --timeout 1500ms", " --event --timeout 60s"] {
            let line = format!(
                "covenant transfer --from=-a/x --to b/y --amount 5 --currency THB --id=T1 \
                 --created 2026-11-30T22:00:00.123Z{options} --endpoint http://a:1"
            );
            assert_eq!(again(&read(&line), "T1", 1_796_076_000_123), line);
        }
    }
}
