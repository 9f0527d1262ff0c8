//! Describes a difference between a ledger and the decisions, and the commands that settle it.

use covenant_client::v1::Xid;
use covenant_client::{UnixMillis, from_timestamp};
use covenant_codec::ids;
use covenant_kit::parse::{option, quoted};
use covenant_proto::ledger::v1::{Direction, Effect, Leg, Movement};
use prost_types::Timestamp;
use serde::Serialize;

use crate::Advice;
use crate::booking::{booking, command};
use crate::id::{ALL_LEDGERS, correction};
use crate::judge::net_amounts;
use crate::legs::{self, by_account, leg_text, listed};

/// The kind whose correction frees a reservation. It has an id of its own, because the same transaction may also be missing.
const RESERVATION_LEFT: &str = "RESERVATION_LEFT";

/// Stands for an account that nobody knows.
const ACCOUNT: &str = "ACCOUNT";

/// Orders transactions: the time of the decision, then the attempt's number for those of the same millisecond.
pub(crate) type Moment = (UnixMillis, u64);

pub(crate) fn moment(time: Option<&Timestamp>, xid: Option<Xid>) -> Moment {
    (
        time.and_then(from_timestamp).unwrap_or_default(),
        xid.unwrap_or_default().seq,
    )
}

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
    /// The place of its transaction among the others.
    #[serde(skip)]
    pub(crate) moment: Moment,
    /// What the correction must book; `None` if that is unknown.
    #[serde(skip)]
    pub(crate) wanted: Option<Vec<Leg>>,
    /// If only the other ledgers' parts are known: the amounts to book, on an account that the operator must fill in.
    #[serde(skip)]
    amounts: Vec<Leg>,
    /// No correction can settle it now.
    #[serde(skip)]
    pub(crate) is_waiting: bool,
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
    pub next: Vec<Advice>,
    /// What the correction books; empty unless it is known in full and can run now.
    pub(crate) legs: Vec<String>,
}

/// The legs that bring these movements to 0, on an unknown account.
fn other_side(done: &[Movement]) -> Vec<Leg> {
    let sums = net_amounts(done).into_iter();
    legs::of_sums(sums.map(|(currency, sum)| ((ACCOUNT.to_owned(), currency), -sum)))
}

fn look_at_holds(url: &str) -> Advice {
    Advice::Other(format!(
        "covenant in-doubt --participant-endpoint {}",
        quoted(url)
    ))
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

    /// A ledger applied a transaction that has no commit decision. `releases` free what it has reserved.
    pub(crate) fn not_decided(ledger: &str, effect: &Effect, releases: Vec<Leg>) -> Self {
        let done = listed(&legs::effect_legs(effect));
        let sums = by_account(&effect.movements).into_iter();
        let back = legs::of_sums(sums.map(|(of, sum)| (of, -sum)));
        let detail = format!(
            "{ledger} applied this transaction ({done}), but no commit was decided for it: reverse it"
        );
        let id = &effect.transaction_id;
        let one = Self::new("EFFECT_NOT_DECIDED", Some(ledger), id, effect.xid, detail);
        Self {
            wanted: Some([back, releases].concat()),
            ..one
        }
        .since(effect.prepared_at.as_ref())
    }

    /// A ledger applied a commit from another coordinator's log, and this coordinator aborted the same transaction. It
    /// is unknown which decision counts, here or at the transaction's other ledgers, so no command is proposed.
    pub(crate) fn contradicted(ledger: &str, effect: &Effect) -> Self {
        let one = Self::not_decided(ledger, effect, Vec::new());
        let done = listed(&legs::effect_legs(effect));
        Self {
            detail: format!(
                "{ledger} applied this transaction ({done}) because another coordinator's log committed it, but this \
                 coordinator aborted it. If the last answer to its caller was COMMITTED, leave it. Otherwise reverse it at \
                 each of its ledgers. For this ledger, do that"
            ),
            wanted: None,
            ..one
        }
    }

    /// A ledger applied a transaction whose attempt the coordinator has no record of, and which may have SQL branches.
    /// Those leave no trace if they committed, so no command is proposed.
    pub(crate) fn maybe_decided(ledger: &str, effect: &Effect) -> Self {
        let done = listed(&legs::effect_legs(effect));
        Self {
            detail: format!(
                "{ledger} applied this transaction ({done}), and the coordinator has no commit decision for it. It may have \
                 branches in databases. If its SQL took effect, leave it. Otherwise reverse it"
            ),
            wanted: None,
            ..Self::not_decided(ledger, effect, Vec::new())
        }
    }

    /// A ledger lacks a committed transaction, whose legs there are `wanted` if they are known. Otherwise its amounts
    /// are the opposite of those moved `elsewhere`. `is_whole` says that all of the transaction's ledgers were asked.
    pub(crate) fn missing(
        ledger: &str,
        transaction_id: &str,
        xid: Option<Xid>,
        wanted: Option<Vec<Leg>>,
        elsewhere: &[Movement],
        is_whole: bool,
    ) -> Self {
        let amounts = if wanted.is_some() {
            Vec::new()
        } else {
            other_side(elsewhere)
        };
        let is_for_caller = wanted.is_none() && amounts.is_empty() && is_whole;
        let what = match &wanted {
            Some(wanted) => listed(wanted),
            None if is_for_caller => "no record shows its accounts and amount, or whether it moved money or only reserved it; ask its caller, or run `covenant log dump` on the old data directory".to_owned(),
            None if amounts.is_empty() => "name its other ledgers too, to see the amounts".to_owned(),
            None => format!("{}; no record shows the account", listed(&amounts)),
        };
        let detail =
            format!("this transaction committed, but {ledger} has not applied it ({what}): apply it there");
        Self {
            wanted,
            amounts,
            is_for_caller,
            ..Self::new("EFFECT_MISSING", Some(ledger), transaction_id, xid, detail)
        }
    }

    /// What was `booked` to correct a transaction at a ledger differs from the transaction's `legs`; `None` if it does not.
    pub(crate) fn corrected_wrongly(
        ledger: &str,
        id: &str,
        xid: Option<Xid>,
        legs: &[Leg],
        booked: &[Movement],
    ) -> Option<Self> {
        let mut rest = by_account(&legs::movements(legs));
        for (of, sum) in by_account(booked) {
            *rest.entry(of).or_default() -= sum;
        }
        let rest = Some(legs::of_sums(rest)).filter(|rest| !rest.is_empty())?;
        let detail = format!(
            "the corrections at {ledger} do not add up to the original transaction ({}): book the rest ({})",
            listed(legs),
            listed(&rest)
        );
        Some(Self {
            wanted: Some(rest),
            lacking: Some(ledger.to_owned()),
            ..Self::new("AMOUNTS_DIFFER", None, id, xid, detail)
        })
    }

    /// The ledger `committed` applied a transaction whose decision is lost, and `ledger` still has it in doubt.
    pub(crate) fn half_done(ledger: &str, url: &str, committed: &str, effect: &Effect) -> Self {
        let done = listed(&legs::effect_legs(effect));
        let detail = format!(
            "{committed} applied this transaction ({done}), it is in doubt at {ledger}, and the coordinator has no record of it: \
             resolve the branch as its peers did"
        );
        Self {
            next: vec![look_at_holds(url)],
            is_waiting: true,
            ..Self::new(
                "HALF_DONE",
                Some(ledger),
                &effect.transaction_id,
                effect.xid,
                detail,
            )
        }
    }

    /// A ledger has reservations of this transaction that nobody will end.
    pub(crate) fn reservation_left(ledger: &str, id: &str, why: &str, releases: Vec<Leg>) -> Self {
        let detail = format!(
            "{ledger} still has this transaction's reservation, but {why}: release it ({})",
            listed(&releases)
        );
        Self {
            wanted: Some(releases),
            // Releasing twice does no harm, so it does not matter whether an earlier correction has expired.
            since: UnixMillis::MAX,
            ..Self::new(RESERVATION_LEFT, Some(ledger), id, None, detail)
        }
    }

    /// The transaction's movements at all ledgers do not add up to zero.
    pub(crate) fn amounts(transaction_id: &str, xid: Option<Xid>, done: &[Movement]) -> Self {
        let sums = net_amounts(done).into_iter();
        let sums = Vec::from_iter(sums.map(|(currency, sum)| format!("{sum:+} {currency}"))).join(", ");
        let detail = format!(
            "the amounts at this transaction's ledgers add up to {sums} instead of 0: book the difference"
        );
        Self::new("AMOUNTS_DIFFER", None, transaction_id, xid, detail)
    }

    /// These ledgers applied the transaction, no ledger that was asked has its other side, and the decision is lost.
    pub(crate) fn half(transaction_id: &str, xid: Option<Xid>, ledgers: &[&str], done: &[Movement]) -> Self {
        let detail = format!(
            "{} applied this transaction ({}), but none of the named ledgers has the other side, and the coordinator has no \
             record of it. If no other ledger has the other side either, book that side or reverse this one",
            ledgers.join(" and "),
            listed(&legs::of_sums(by_account(done)))
        );
        Self::new("AMOUNTS_DIFFER", None, transaction_id, xid, detail)
    }

    /// Proposes to book the other side of these movements at this ledger.
    pub(crate) fn lacking_at(self, ledger: &str, done: &[Movement]) -> Self {
        Self {
            lacking: Some(ledger.to_owned()),
            amounts: other_side(done),
            ..self
        }
    }

    /// Takes these legs for the unknown side, if they come to the amounts that are lacking.
    pub(crate) fn fill(&mut self, legs: Vec<Leg>) {
        if self.ids_used == 0
            && net_amounts(&legs::movements(&legs)) == net_amounts(&legs::movements(&self.amounts))
        {
            self.wanted = Some(legs);
        }
    }

    /// Says that no correction may run now, and why.
    pub(crate) fn must_wait(&mut self, why: &str) {
        self.detail.push_str(&format!(", but not now: {why}"));
        self.is_waiting = true;
    }

    /// The ledger at which its correction is booked.
    pub(crate) fn ledger(&self) -> Option<&str> {
        self.participant.as_deref().or(self.lacking.as_deref())
    }

    /// Sorts corrections so that each finds the money it needs. What only brings money comes first, and what only
    /// reserves comes last. The rest keeps the order of the transactions, in which each had enough.
    pub(crate) fn turn(&self) -> (u8, Moment) {
        let legs = self.wanted.as_ref().unwrap_or(&self.amounts);
        let are_all = |some: &[Direction]| legs.iter().all(|leg| some.contains(&leg.direction()));
        if are_all(&[Direction::Credit, Direction::Release]) {
            (0, self.moment)
        } else {
            (1 + u8::from(are_all(&[Direction::Reserve])), self.moment)
        }
    }

    pub(crate) fn since(self, since: Option<&Timestamp>) -> Self {
        let moment = moment(since, self.attempt);
        Self {
            since: moment.0,
            moment,
            ..self
        }
    }

    /// The correction id for try `number`, not counting `ids_used`; `None` if no correction can settle it.
    pub(crate) fn correction(&self, number: u32) -> Option<String> {
        let participant = self.participant.as_deref().unwrap_or(ALL_LEDGERS);
        let suffix = if self.kind == RESERVATION_LEFT {
            ":release"
        } else {
            ""
        };
        let subject = format!("{}{suffix}", self.transaction_id);
        (!self.is_waiting).then(|| correction(&subject, participant, self.ids_used + number))
    }

    /// Proposes a correction with this id.
    pub(crate) fn settle_by(&mut self, id: String, endpoint: &str) {
        self.detail
            .push_str(&format!(" in one transaction with the id {id}"));
        if let Some(ledger) = self.ledger() {
            let next = match &self.wanted {
                Some(wanted) => Some(booking(ledger, wanted, &id, endpoint)),
                None if self.is_for_caller => {
                    let money = "--amount AMOUNT --currency CURRENCY";
                    Some(command(ledger, "FROM", "TO", money, &id, endpoint))
                }
                None => (!self.amounts.is_empty()).then(|| booking(ledger, &self.amounts, &id, endpoint)),
            };
            self.next.extend(next);
            self.legs = self.wanted.iter().flatten().map(leg_text).collect();
        }
        self.correction = Some(id);
    }

    /// Proposes to search the ledger's entries for a correction with this id prefix first. Sending another could move
    /// the money twice, because a ledger refuses only the exact id that it has applied.
    pub(crate) fn look_first(&mut self, id: &str, ledger: Option<&str>) {
        self.detail.push_str(&format!(
            " in one transaction with the id {id}. First check that no entry's id begins with that id: the correction may have \
             been booked already, and the coordinator no longer retains its outcome"
        ));
        let entries = |leg: &Leg| {
            let (ledger, account) = (option("--ledger", ledger?), option("--account", &leg.account));
            Some(Advice::Other(format!("covenant entries {ledger} {account}")))
        };
        let legs = self.wanted.as_ref().unwrap_or(&self.amounts);
        self.next.extend(legs.iter().filter_map(entries));
    }

    /// A ledger holds something for a transaction that is over. That ends with the branch, and needs no correction.
    pub(crate) fn held(ledger: &str, url: &str, transaction_id: &str, xid: Option<Xid>) -> Self {
        let detail = format!("{ledger} still holds money for this transaction, which is no longer running");
        Self {
            next: vec![look_at_holds(url)],
            is_waiting: true,
            ..Self::new("HOLD_LEFT", Some(ledger), transaction_id, xid, detail)
        }
    }

    /// Adds the command that forgets the heuristic, to be run after the correction.
    pub(crate) fn then_forget(&mut self, endpoint: &str) {
        if let (Some(participant), Some(xid)) = (&self.participant, &self.xid)
            && !self.is_waiting
        {
            let reason = quoted(&match &self.correction {
                Some(id) => format!("settled by {id}"),
                None => "settled manually".to_owned(),
            });
            let forget = format!(
                "forget {xid} --participant {} --reason {reason}{endpoint}",
                quoted(participant)
            );
            self.next.push(Advice::Heuristic(forget));
        }
    }
}

#[cfg(test)]
mod tests;
