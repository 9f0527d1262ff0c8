//! Reads, writes and adds up the legs that a correction books at one ledger.

use std::collections::BTreeMap;
use std::time::Duration;

use covenant_kit::parse::{self, CLEARING};
use covenant_proto::ledger::v1::{CorrectionNote, Direction, Effect, Leg, Movement, Operation};
use prost::Message;

use crate::judge::is_system;

/// The forms that [`parse_leg`] reads.
const FORMS: &str = "give 'debit ACCOUNT AMOUNT CURRENCY', 'credit ACCOUNT AMOUNT CURRENCY', \
    'post ACCOUNT AMOUNT CURRENCY RESERVATION', 'release ACCOUNT CURRENCY RESERVATION' or \
    'reserve ACCOUNT AMOUNT CURRENCY RESERVATION DURATION'";

/// Writes a leg as words, such as `post alice 1000 THB order-7`.
#[must_use]
pub fn leg_text(leg: &Leg) -> String {
    let (account, currency, name) = (&leg.account, &leg.currency, &leg.reservation);
    let money = format!("{account} {} {currency}", leg.amount);
    match leg.direction() {
        Direction::Debit => format!("debit {money}"),
        Direction::Credit => format!("credit {money}"),
        Direction::Post => format!("post {money} {name}"),
        Direction::Release => format!("release {account} {currency} {name}"),
        Direction::Reserve => format!("reserve {money} {name} {}", parse::duration_text(lasts(leg))),
        Direction::AssertVersion | Direction::Unspecified => format!("check {account}"),
    }
}

/// The inverse of [`leg_text`].
///
/// # Errors
/// What is wrong, and the forms that are taken.
pub fn parse_leg(text: &str) -> Result<Leg, String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let (direction, account, amount, currency, name, lasts) = match words[..] {
        ["debit", account, amount, currency] => {
            (Direction::Debit, account, Some(amount), currency, None, None)
        }
        ["credit", account, amount, currency] => {
            (Direction::Credit, account, Some(amount), currency, None, None)
        }
        ["post", account, amount, currency, name] => {
            (Direction::Post, account, Some(amount), currency, Some(name), None)
        }
        ["release", account, currency, name] => {
            (Direction::Release, account, None, currency, Some(name), None)
        }
        ["reserve", account, amount, currency, name, lasts] => (
            Direction::Reserve,
            account,
            Some(amount),
            currency,
            Some(name),
            Some(lasts),
        ),
        _ => return Err(FORMS.to_owned()),
    };
    if account == CLEARING {
        return Err(format!(
            "leave {CLEARING} out: the ledger books the other side to that account automatically"
        ));
    }
    let lasts = lasts.map(parse::duration).transpose()?.map(TryInto::try_into);
    Ok(Leg {
        account: parse::transfer_path(&format!("ledger/{account}"))?.account,
        direction: direction.into(),
        amount: amount.map(parse::amount).transpose()?.unwrap_or(0),
        currency: parse::currency(currency)?.as_str().to_owned(),
        reservation: name.map(parse::transaction_id).transpose()?.unwrap_or_default(),
        expires_after: lasts
            .transpose()
            .map_err(|_| "the duration is too long".to_owned())?,
        version: 0,
    })
}

/// Encodes the operation of a correction. `note` says who books it and why, and may be empty.
pub(crate) fn encode_correction(legs: &[Leg], note: &str) -> Vec<u8> {
    let operation = Operation {
        legs: legs.to_vec(),
        ..Operation::default()
    };
    let note = CorrectionNote {
        note: note.to_owned(),
    };
    [operation.encode_to_vec(), note.encode_to_vec()].concat()
}

/// The legs that made an effect, as far as the ledger shows them, without those of its own accounts.
#[must_use]
pub fn effect_legs(effect: &Effect) -> Vec<Leg> {
    let mut sums = by_account(&effect.movements);
    for leg in &effect.reservation_legs {
        *sums
            .entry((leg.account.clone(), leg.currency.clone()))
            .or_default() -= i128::from(signed(leg));
    }
    [effect.reservation_legs.clone(), of_sums(sums)].concat()
}

/// The legs of an encoded operation that change something; `None` if it is empty or no ledger's operation. Its
/// conditions are left out, because they held when it committed and need not hold now.
pub(crate) fn of_operation(operation: &[u8]) -> Option<Vec<Leg>> {
    let mut legs = Operation::decode(operation).ok()?.legs;
    if legs.is_empty() || legs.iter().any(|leg| leg.direction() == Direction::Unspecified) {
        return None;
    }
    legs.retain(|leg| leg.direction() != Direction::AssertVersion);
    Some(legs)
}

/// Sums in minor units, by account and currency.
pub(crate) type Sums = BTreeMap<(String, String), i128>;

/// Adds up the movements on customers' accounts.
pub(crate) fn by_account(movements: &[Movement]) -> Sums {
    let mut sums = Sums::new();
    for one in movements.iter().filter(|one| !is_system(one)) {
        *sums
            .entry((one.account.clone(), one.currency.clone()))
            .or_default() += i128::from(one.amount);
    }
    sums
}

/// The debits and credits that book these sums.
pub(crate) fn of_sums(sums: impl IntoIterator<Item = ((String, String), i128)>) -> Vec<Leg> {
    let leg = |((account, currency), sum): ((String, String), i128)| Leg {
        account,
        currency,
        direction: if sum < 0 {
            Direction::Debit
        } else {
            Direction::Credit
        }
        .into(),
        amount: i64::try_from(sum.abs()).unwrap_or(i64::MAX),
        ..Leg::default()
    };
    sums.into_iter().filter(|(_, sum)| *sum != 0).map(leg).collect()
}

/// What these legs add to their accounts.
pub(crate) fn movements(legs: &[Leg]) -> Vec<Movement> {
    let movement = |leg: &Leg| Movement {
        account: leg.account.clone(),
        currency: leg.currency.clone(),
        amount: signed(leg),
    };
    legs.iter().map(movement).filter(|one| one.amount != 0).collect()
}

/// What a leg adds to its account's posted balance.
pub(crate) fn signed(leg: &Leg) -> i64 {
    match leg.direction() {
        Direction::Credit => leg.amount,
        Direction::Debit | Direction::Post => leg.amount.saturating_neg(),
        _ => 0,
    }
}

/// Whether a leg needs available money.
pub(crate) fn takes(leg: &Leg) -> bool {
    matches!(leg.direction(), Direction::Debit | Direction::Reserve)
}

/// Whether a leg ends a reservation.
pub(crate) fn ends(leg: &Leg) -> bool {
    matches!(leg.direction(), Direction::Post | Direction::Release)
}

/// How long a RESERVE lasts.
pub(crate) fn lasts(leg: &Leg) -> Duration {
    leg.expires_after
        .and_then(|lasts| lasts.try_into().ok())
        .unwrap_or_default()
}

/// Lists legs in a sentence.
pub(crate) fn listed(legs: &[Leg]) -> String {
    let text = |leg: &Leg| match leg.direction() {
        Direction::Debit | Direction::Credit => format!("{} {:+} {}", leg.account, signed(leg), leg.currency),
        _ => leg_text(leg),
    };
    legs.iter().map(text).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_leg_is_read_as_it_is_written_and_survives_a_note() {
        for text in [
            "debit al 5 THB",
            "credit -a:b 5 THB",
            "post al 5 THB o'1",
            "release al THB r",
            "reserve al 5 THB r 3600s",
        ] {
            let leg = parse_leg(text).unwrap();
            assert_eq!(leg_text(&leg), text);
            let legs = vec![leg];
            assert_eq!(of_operation(&encode_correction(&legs, "why")), Some(legs));
        }
        for bad in [
            "",
            "debit al 0 THB",
            "debit al 5",
            "post al 5 THB",
            "credit @clearing 5 THB",
            "debit a/b 5 THB",
        ] {
            assert!(parse_leg(bad).is_err(), "{bad}");
        }
        assert_eq!(of_operation(b""), None);
    }
}
