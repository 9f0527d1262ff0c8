//! Describes a difference between a ledger and the decisions, and the commands that settle it.
//!
//! A correction's transaction id is derived from the difference, so running it twice has one effect. If a correction aborts,
//! its id is used up and the next one is proposed.

use covenant_client::v1::Xid;
use covenant_client::{MAX_ID_BYTES, UnixMillis, from_timestamp};
use covenant_codec::ids;
use covenant_kit::parse::{CLEARING, option, quoted};
use covenant_proto::ledger::v1::{Effect, Movement};
use covenant_rules::Name;
use prost_types::Timestamp;
use serde::Serialize;

use crate::judge::{is_system, net_amounts};

/// The one kind that needs no correction: it ends once the participant asks the coordinator.
const HOLD_LEFT: &str = "HOLD_LEFT";

/// The prefix of every correction's id.
const CORRECTION: &str = "correction:";

/// Replaces the ledger's name in the id of a correction that belongs to no single ledger.
pub(crate) const ALL_LEDGERS: &str = "all";

/// One difference.
#[derive(Clone, Default, Serialize)]
pub struct Difference {
    /// A code of the runbook, such as EFFECT_MISSING.
    pub(crate) kind: &'static str,
    pub(crate) transaction_id: String,
    /// The ledger; null for AMOUNTS_DIFFER, events and notifications.
    pub(crate) participant: Option<String>,
    xid: Option<String>,
    #[serde(skip)]
    pub(crate) attempt: Option<Xid>,
    /// When the transaction was decided or, without a decision, prepared; 0 if unknown. Any correction is later.
    #[serde(skip)]
    pub(crate) since: UnixMillis,
    /// A sentence for people.
    pub(crate) detail: String,
    /// The id of the transaction that settles it; null if none is needed, or if one may have run already.
    pub(crate) correction: Option<String>,
    /// The account, currency and amount of each booking that the correction must make; empty if they are unknown.
    #[serde(skip)]
    wanted: Vec<(String, String, i128)>,
    /// No ledger knows the accounts and amount, so the operator must fill them into the proposed transfer.
    #[serde(skip)]
    is_for_caller: bool,
    /// The only ledger that can lack the other side of an AMOUNTS_DIFFER.
    #[serde(skip)]
    lacking: Option<String>,
    /// How many of its correction ids were used without settling it.
    #[serde(skip)]
    pub(crate) ids_used: u32,
    /// The commands to run, in this order.
    pub next: Vec<String>,
}

/// The id of try `number` of a transaction's correction at a ledger. It is hashed if the readable form is too long.
pub(crate) fn correction(transaction_id: &str, participant: &str, number: u32) -> String {
    let again = if number == 1 {
        String::new()
    } else {
        format!(":{number}")
    };
    let readable = format!("{CORRECTION}{participant}:{transaction_id}{again}");
    if readable.len() <= MAX_ID_BYTES {
        return readable;
    }
    let name = Name::new(participant).ok();
    let hash = covenant_codec::fingerprint(name.iter().map(|name| (name, transaction_id.as_bytes())));
    let hash: String = hash.0.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{CORRECTION}{hash}{again}")
}

/// Unwraps nested correction ids to the original one. They nest when a restored ledger lacks a correction.
pub(crate) fn innermost(id: &str) -> &str {
    match id.strip_prefix(CORRECTION).and_then(|rest| rest.split_once(':')) {
        Some((_, inner)) if is_correction(inner) => innermost(inner),
        _ => id,
    }
}

/// Whether a transaction was made to settle a difference.
pub(crate) fn is_correction(transaction_id: &str) -> bool {
    transaction_id.starts_with(CORRECTION)
}

/// The command that books these amounts at one ledger, if a single transfer can do that.
fn transfer(ledger: &str, wanted: &[(String, String, i128)], id: &str, endpoint: &str) -> Option<String> {
    let (from, to, amount, currency) = match wanted {
        [(account, currency, amount)] if *amount > 0 => (CLEARING, &**account, *amount, currency),
        [(account, currency, amount)] => (&**account, CLEARING, -amount, currency),
        [(up, currency, amount), (down, other, less)] | [(down, other, less), (up, currency, amount)]
            if *amount > 0 && *less == -amount && currency == other =>
        {
            (&**down, &**up, *amount, currency)
        }
        _ => return None,
    };
    let money = format!("--amount {amount} --currency {currency}");
    Some(command(ledger, (from, to), &money, id, endpoint))
}

fn command(ledger: &str, (from, to): (&str, &str), money: &str, id: &str, endpoint: &str) -> String {
    format!(
        "covenant transfer {} {} {money} --id {}{endpoint}",
        option("--from", &format!("{ledger}/{from}")),
        option("--to", &format!("{ledger}/{to}")),
        quoted(id),
    )
}

/// The account, currency and amount of the movements on customers' accounts.
fn customers(movements: &[Movement]) -> Vec<(String, String, i128)> {
    let movements = movements.iter().filter(|one| !is_system(one));
    movements
        .map(|one| (one.account.clone(), one.currency.clone(), i128::from(one.amount)))
        .collect()
}

fn listed(amounts: &[(String, String, i128)]) -> String {
    let listed = amounts
        .iter()
        .map(|(account, currency, amount)| format!("{account} {amount:+} {currency}"));
    listed.collect::<Vec<_>>().join(", ")
}

impl Difference {
    pub(crate) fn new(
        kind: &'static str,
        ledger: Option<&str>,
        id: &str,
        attempt: Option<Xid>,
        detail: String,
    ) -> Self {
        Self {
            kind,
            transaction_id: id.to_owned(),
            participant: ledger.map(str::to_owned),
            xid: attempt.map(|xid| ids::from_xid(xid).to_string()),
            attempt,
            detail,
            ..Self::default()
        }
    }

    /// A ledger applied a transaction that has no commit decision.
    pub(crate) fn not_decided(ledger: &str, effect: &Effect) -> Self {
        let mut moved = customers(&effect.movements);
        let done = listed(&moved);
        moved.iter_mut().for_each(|(_, _, amount)| *amount = -*amount);
        let detail = format!("{ledger} has it done ({done}), and nobody decided that: undo it");
        let id = &effect.transaction_id;
        let one = Self::new("EFFECT_NOT_DECIDED", Some(ledger), id, effect.xid, detail);
        Self { wanted: moved, ..one }.since(effect.prepared_at.as_ref())
    }

    /// A ledger applied a commit from another coordinator's log, and this coordinator aborted the same transaction. It
    /// is unknown which decision counts, here or at the transaction's other ledgers, so no command is proposed.
    pub(crate) fn contradicted(ledger: &str, effect: &Effect) -> Self {
        let one = Self::not_decided(ledger, effect);
        let done = listed(&customers(&effect.movements));
        Self {
            detail: format!(
                "{ledger} has it done ({done}), as another coordinator's log decided, and this one aborted it: if its caller was \
                 told COMMITTED last, leave it; else undo it at each of its ledgers, here"
            ),
            wanted: Vec::new(),
            ..one
        }
    }

    /// A ledger lacks a committed transaction. The missing movements are `withheld` if the branch was aborted by hand.
    /// Otherwise they are the opposite of those made `elsewhere`, and unknown if there was no other ledger. `is_whole`
    /// says that all of the transaction's ledgers were asked.
    pub(crate) fn missing(
        ledger: &str,
        (transaction_id, xid): (&str, Option<Xid>),
        withheld: Option<&Effect>,
        elsewhere: &[Movement],
        is_whole: bool,
    ) -> Self {
        let lacking = net_amounts(elsewhere).into_iter();
        let lacking = lacking.map(|(currency, sum)| ("ACCOUNT".to_owned(), currency, -sum));
        let wanted = match withheld {
            Some(withheld) => customers(&withheld.movements),
            None => lacking.collect(),
        };
        let is_for_caller = wanted.is_empty() && is_whole;
        let what = if is_for_caller {
            "no other ledger knows accounts and amount: its caller does, or `covenant log dump` of the old data directory".to_owned()
        } else if wanted.is_empty() {
            "name its other ledgers, too, to see what that is".to_owned()
        } else {
            listed(&wanted)
        };
        let detail = format!("it was committed, and {ledger} has not done it ({what}): do it there");
        Self {
            wanted,
            is_for_caller,
            ..Self::new("EFFECT_MISSING", Some(ledger), transaction_id, xid, detail)
        }
    }

    /// The transaction's movements at all ledgers do not add up to zero.
    pub(crate) fn amounts(transaction_id: &str, xid: Option<Xid>, done: &[Movement]) -> Self {
        let sums = net_amounts(done).into_iter();
        let sums = Vec::from_iter(sums.map(|(currency, sum)| format!("{sum:+} {currency}"))).join(", ");
        let detail = format!("what its ledgers did does not add up to 0 but to {sums}: bring it to 0");
        Self::new("AMOUNTS_DIFFER", None, transaction_id, xid, detail)
    }

    /// These ledgers applied the transaction, no ledger that was asked has its other side, and the decision is lost.
    pub(crate) fn half(transaction_id: &str, xid: Option<Xid>, ledgers: &[&str], done: &[Movement]) -> Self {
        let detail = format!(
            "{} did it ({}), none of the ledgers named has the other side, and the coordinator has no record of it: if no other \
             ledger has it either, do that side, or undo this one",
            ledgers.join(" and "),
            listed(&customers(done))
        );
        Self::new("AMOUNTS_DIFFER", None, transaction_id, xid, detail)
    }

    /// Proposes to book the other side of these movements at this ledger.
    pub(crate) fn lacking_at(self, ledger: &str, done: &[Movement]) -> Self {
        Self {
            lacking: Some(ledger.to_owned()),
            wanted: Self::missing(ledger, (&self.transaction_id, None), None, done, false).wanted,
            ..self
        }
    }

    pub(crate) fn is_debit(&self) -> bool {
        self.wanted.iter().any(|(_, _, amount)| *amount < 0)
    }

    pub(crate) fn since(self, since: Option<&Timestamp>) -> Self {
        Self {
            since: since.and_then(from_timestamp).unwrap_or_default(),
            ..self
        }
    }

    /// The correction id for try `number`, not counting `ids_used`; `None` if no correction is needed.
    pub(crate) fn correction(&self, number: u32) -> Option<String> {
        let participant = self.participant.as_deref().unwrap_or(ALL_LEDGERS);
        (self.kind != HOLD_LEFT)
            .then(|| correction(&self.transaction_id, participant, self.ids_used + number))
    }

    /// Proposes a correction with this id.
    pub(crate) fn settle_by(&mut self, id: String, endpoint: &str) {
        self.detail
            .push_str(&format!(" in one transaction with the id {id}"));
        let transfer = self
            .participant
            .as_deref()
            .or(self.lacking.as_deref())
            .and_then(|ledger| {
                if self.is_for_caller {
                    let money = "--amount AMOUNT --currency CURRENCY";
                    return Some(command(ledger, ("FROM", "TO"), money, &id, endpoint));
                }
                transfer(ledger, &self.wanted, &id, endpoint)
            });
        self.next.extend(transfer);
        self.correction = Some(id);
    }

    /// Proposes to search the ledger's entries for a correction with this id prefix first. Sending another could move
    /// the money twice, because a ledger refuses only the exact id that it has applied.
    pub(crate) fn look_first(&mut self, id: &str, ledger: Option<&str>) {
        self.detail.push_str(&format!(
            " in one transaction with the id {id}, but only if no entry has an id that begins so: whether it was made is past \
             retention"
        ));
        let entries = |(account, _, _): &(String, String, i128)| {
            let (ledger, account) = (option("--ledger", ledger?), option("--account", account));
            Some(format!("covenant entries {ledger} {account}"))
        };
        self.next.extend(self.wanted.iter().filter_map(entries));
    }

    /// A ledger holds something for a transaction that is over.
    pub(crate) fn held(ledger: &str, url: &str, transaction_id: &str, xid: Option<Xid>) -> Self {
        let detail = format!("{ledger} holds its money, and it does not run any more");
        let look = format!("covenant in-doubt --participant-endpoint {}", quoted(url));
        Self {
            next: vec![look],
            ..Self::new(HOLD_LEFT, Some(ledger), transaction_id, xid, detail)
        }
    }

    /// Adds the command that forgets the heuristic, to be run after the correction.
    pub(crate) fn then_forget(&mut self, endpoint: &str) {
        if let (Some(participant), Some(xid)) = (&self.participant, &self.xid) {
            let reason = quoted(&format!(
                "settled by {}",
                self.correction.as_deref().unwrap_or("hand")
            ));
            let forget = format!(
                "covenant heuristic forget {xid} --participant {} --reason {reason}{endpoint}",
                quoted(participant)
            );
            self.next.push(forget);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn effect(movements: &[(&str, i64)]) -> Effect {
        let movement = |&(account, amount): &(&str, i64)| Movement {
            account: account.to_owned(),
            currency: "THB".to_owned(),
            amount,
        };
        Effect {
            transaction_id: "T".to_owned(),
            movements: movements.iter().map(movement).collect(),
            ..Effect::default()
        }
    }

    fn missing(withheld: Option<i64>, elsewhere: i64, is_whole: bool) -> Difference {
        let withheld = withheld.map(|amount| effect(&[("@clearing:THB", -amount), ("bob", amount)]));
        let (attempt, elsewhere) = (("T", Some(Xid::default())), effect(&[("alice", elsewhere)]));
        Difference::missing("b", attempt, withheld.as_ref(), &elsewhere.movements, is_whole)
    }

    #[test]
    fn each_difference_comes_with_the_transfer_that_settles_it_if_there_is_one() {
        let undo = |movements: &[(&str, i64)]| Difference::not_decided("b", &effect(movements));
        let with = |from, to, money| {
            vec![format!(
                "covenant transfer --from b/{from} --to b/{to} --amount {money} --id correction:b:T"
            )]
        };
        let pay = |from, to| with(from, to, "5 --currency THB");
        let to_fill_in = with("FROM", "TO", "AMOUNT --currency CURRENCY");
        for (mut one, expected) in [
            (undo(&[("@clearing:THB", -5), ("bob", 5)]), pay("bob", CLEARING)),
            (undo(&[("@clearing:THB", 5), ("bob", -5)]), pay(CLEARING, "bob")),
            (undo(&[("al", -5), ("bob", 5)]), pay("bob", "al")),
            (undo(&[("al", -7), ("bob", 3), ("carol", 4)]), vec![]),
            (missing(None, -5, true), pay(CLEARING, "ACCOUNT")),
            (missing(None, 5, true), pay("ACCOUNT", CLEARING)),
            (missing(Some(5), -5, true), pay(CLEARING, "bob")),
            (missing(None, 0, true), to_fill_in),
            (missing(None, 0, false), vec![]),
        ] {
            one.settle_by(one.correction(1).unwrap(), "");
            assert_eq!(one.next, expected, "{}", one.detail);
        }
        assert!(missing(None, 0, true).detail.contains("its caller does"));
        assert!(missing(None, 0, false).detail.contains("name its other ledgers"));
    }

    #[test]
    fn what_may_be_settled_comes_with_the_entries_to_look_at_and_without_a_transfer() {
        let mut one = missing(Some(5), 0, true);
        one.look_first("correction:b:T", Some("http://b:1"));
        one.then_forget("");
        assert_eq!((one.correction, one.next.len()), (None, 2));
        assert_eq!(one.next[0], "covenant entries --ledger http://b:1 --account bob");
        assert!(one.next[1].starts_with("covenant heuristic forget "));
    }

    #[test]
    fn every_correction_has_an_id_that_may_be_sent() {
        let long = "x".repeat(MAX_ID_BYTES);
        assert!(correction(&long, "a", 16).len() <= MAX_ID_BYTES);
        assert_ne!(correction(&long, "a", 1), correction(&long, "b", 1));
        assert_ne!(correction(&long, "a", 1), correction(&long, "a", 2));
        assert_eq!(correction("T", "a", 1), "correction:a:T");
        assert_eq!(correction("T", "a", 2), "correction:a:T:2");
    }
}
