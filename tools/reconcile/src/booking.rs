//! Writes the command line that books a correction.

use covenant_kit::parse::{CLEARING, option, quoted};
use covenant_proto::ledger::v1::{Direction, Leg};

use crate::Advice;
use crate::legs::leg_text;

/// The command that books these legs at one ledger: a transfer if that can do it.
pub(crate) fn booking(ledger: &str, wanted: &[Leg], id: &str, endpoint: &str) -> Advice {
    let is = |leg: &Leg, direction| leg.direction() == direction;
    let (from, to, leg) = match wanted {
        [up] if is(up, Direction::Credit) => (CLEARING, &*up.account, up),
        [down] if is(down, Direction::Debit) => (&*down.account, CLEARING, down),
        [up, down] | [down, up]
            if is(up, Direction::Credit)
                && is(down, Direction::Debit)
                && (up.amount, &up.currency) == (down.amount, &down.currency) =>
        {
            (&*down.account, &*up.account, up)
        }
        _ => {
            let legs = wanted
                .iter()
                .map(|leg| format!(" --leg {}", quoted(&leg_text(leg))));
            let (ledger, legs) = (option("--participant", ledger), String::from_iter(legs));
            return Advice::Other(format!(
                "covenant correct {ledger}{legs} --id {}{endpoint}",
                quoted(id)
            ));
        }
    };
    let money = format!("--amount {} --currency {}", leg.amount, leg.currency);
    command(ledger, from, to, &money, id, endpoint)
}

/// The command line of a transfer within one ledger.
pub(crate) fn command(ledger: &str, from: &str, to: &str, money: &str, id: &str, endpoint: &str) -> Advice {
    Advice::Transfer(format!(
        "{} {} {money} --id {}{endpoint}",
        option("--from", &format!("{ledger}/{from}")),
        option("--to", &format!("{ledger}/{to}")),
        quoted(id),
    ))
}
