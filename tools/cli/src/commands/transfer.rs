//! `covenant transfer`: moves money between two accounts, at one ledger or at two.

use covenant_client::{Branch, Outcome, UnixMillis};
use covenant_kit::operation;
use covenant_ledger::Currency;

use super::tx::{self, SendArgs};
use crate::exit::{Exit, Failure};
use crate::output::say;
use crate::parse::{self, AccountPath, CLEARING, option};
use crate::view::NOT_CONFIRMED;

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
    /// Publish the event TransferCompleted if the transfer commits. Give it in every retry, too.
    #[arg(long)]
    event: bool,
    #[command(flatten)]
    send: SendArgs,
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
    let (from, to) = (args.from.to_string(), args.to.to_string());
    let event = args
        .event
        .then(|| operation::transfer_completed(&from, &to, args.amount, args.currency.as_str()));
    let (id, created) = args.send.identity();
    let again = again(&args, &id, created);
    let outcome = args
        .send
        .send(id, created, branches(&args), event.as_slice(), &again)
        .await?;
    say_held(&args, &outcome);
    Ok(tx::exit(&outcome))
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

/// One branch per ledger.
fn branches(args: &Args) -> Vec<Branch> {
    covenant_operator::orders::transfer(&args.from, &args.to, args.amount, args.currency.as_str())
}

/// The command line that repeats this transfer with the same id and `created` time.
fn again(args: &Args, id: &str, created: UnixMillis) -> String {
    format!(
        "covenant transfer {} {} --amount {} {}{}",
        option("--from", &args.from.to_string()),
        option("--to", &args.to.to_string()),
        args.amount,
        option("--currency", args.currency.as_str()),
        args.send
            .to_options(id, created, if args.event { " --event" } else { "" }),
    )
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
    fn the_repetition_is_the_same_command() {
        for options in [
            "",
            " --wait completed --timeout 1500ms",
            " --event --presumption commit --timeout 60s",
        ] {
            let line = format!(
                "covenant transfer --from=-a/x --to b/y --amount 5 --currency THB --id=T1 \
                 --created 2026-11-30T22:00:00.123Z{options} --endpoint http://a:1"
            );
            assert_eq!(again(&read(&line), "T1", 1_796_076_000_123), line);
        }
    }
}
