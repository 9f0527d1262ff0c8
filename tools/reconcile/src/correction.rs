//! Finds out which differences have been corrected already, and picks the transaction id for the others.
//!
//! An id without a record counts as unused only if its outcome cannot have expired. Otherwise the first try may have
//! aborted and a later one committed, and a ledger refuses only the exact id that it has applied.

use std::collections::{BTreeMap, BTreeSet};

use covenant_client::Error;
use covenant_client::View;
use covenant_client::v1::Outcome;

use crate::difference::Difference;
use crate::id::{is_correction, original};
use crate::judge;

/// The maximum number of tries per correction. So many aborts point to another problem.
pub(crate) const MAX_CORRECTIONS: u32 = 16;

/// How a difference is settled.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Remedy {
    /// By one transaction with this id.
    Correct(String),
    /// It may be settled already. Look in the ledger's entries for an id with this prefix.
    Look(String),
    /// Without a transaction.
    ByItself,
}

/// Returns the differences that no correction has settled, each with its remedy. `done` has the correction ids found at
/// the ledgers, and `known` looks ids up at the coordinator.
pub(crate) async fn unsettled(
    mut found: Vec<Difference>,
    done: &BTreeSet<String>,
    known: impl AsyncFn(Vec<String>) -> Result<Vec<View>, Error>,
) -> Result<Vec<(Difference, Remedy)>, Error> {
    let mut unsettled = Vec::new();
    for number in 1..=MAX_CORRECTIONS {
        let ids: Vec<Option<String>> = found.iter().map(|one| one.correction(number)).collect();
        let mut known = known(ids.iter().flatten().cloned().collect()).await?.into_iter();
        let mut later = Vec::new();
        for (one, id) in found.into_iter().zip(ids) {
            let Some((id, known)) = id.and_then(|id| Some((id, known.next()?))) else {
                unsettled.push((one, Remedy::ByItself));
                continue;
            };
            let (outcome, is_last) = (known.outcome(), number == MAX_CORRECTIONS);
            let may_have_expired = judge::may_have_expired(one.since, &known);
            let mut later_ids = (number + 1..=MAX_CORRECTIONS).filter_map(|number| one.correction(number));
            let is_done_later = !done.is_empty() && later_ids.any(|id| done.contains(&id));
            match outcome {
                Outcome::Committed => {}
                // This id is used up, so try the next.
                Outcome::Aborted if !is_last => later.push(one),
                _ if done.contains(&id) => {}
                _ if is_done_later || (may_have_expired && !is_last) => later.push(one),
                _ if may_have_expired => {
                    let first = one.correction(1).unwrap_or(id);
                    unsettled.push((one, Remedy::Look(first)));
                }
                _ => unsettled.push((one, Remedy::Correct(id))),
            }
        }
        found = later;
        if found.is_empty() {
            break;
        }
    }
    Ok(unsettled)
}

/// A ledger that was restored twice can lack both a transaction and its earlier correction, which may have different
/// correction ids. Only the correction is booked again; the next comparison finds whatever is still missing then.
pub(crate) fn drop_superseded(unsettled: &mut Vec<(Difference, Remedy)>) {
    let lost = unsettled
        .iter()
        .map(|(one, _)| one)
        .filter(|one| is_correction(&one.transaction_id));
    let mut redone = BTreeMap::<String, BTreeSet<String>>::new();
    for one in lost {
        redone
            .entry(original(&one.transaction_id).to_owned())
            .or_default()
            .extend(one.ledger().map(str::to_owned));
    }
    unsettled.retain(|(one, _)| {
        // A correction with a hashed id counts as its own original, and must stay.
        let ledgers = redone
            .get(&one.transaction_id)
            .filter(|_| !is_correction(&one.transaction_id));
        ledgers.is_none_or(|ledgers| one.ledger().is_some_and(|ledger| !ledgers.contains(ledger)))
    });
}

#[cfg(test)]
mod tests {
    use covenant_client::to_timestamp;

    use super::*;

    const RETAINED: u64 = 1_796_076_000_000;

    /// The remedy for ledger b, which lacks its part of T, when the coordinator knows these corrections.
    async fn way(decided: u64, known: &[(&str, Outcome)], done: &[&str]) -> Option<Remedy> {
        let missing =
            Difference::missing("b", "T", None, None, &[], false).since(Some(&to_timestamp(decided)));
        let view = |id: String| View {
            outcome: known
                .iter()
                .find(|(known, _)| *known == id)
                .map_or(Outcome::NotFound, |(_, outcome)| *outcome)
                .into(),
            retained_since: Some(to_timestamp(RETAINED)),
            ..View::default()
        };
        let known = async |ids: Vec<String>| Ok(ids.into_iter().map(view).collect());
        let done = done.iter().map(|id| (*id).to_owned()).collect();
        let mut unsettled = unsettled(vec![missing], &done, known).await.ok()?;
        unsettled.pop().map(|(_, way)| way)
    }

    #[tokio::test]
    async fn no_correction_is_proposed_that_may_have_been_made_before() {
        let (first, second) = ("correction:b:T", "correction:b:T:2");
        let (aborted, committed) = (Outcome::Aborted, Outcome::Committed);
        let correct = |id: &str| Some(Remedy::Correct(id.to_owned()));
        let look = Some(Remedy::Look(first.to_owned()));
        for (decided, known, done, expected) in [
            (RETAINED, &[][..], &[][..], correct(first)),
            (RETAINED, &[(first, aborted)], &[], correct(second)),
            (RETAINED, &[(first, aborted), (second, committed)], &[], None),
            // The first try has expired, and then the second one, too.
            (RETAINED - 1, &[(second, committed)], &[], None),
            (RETAINED - 1, &[(second, aborted)], &[], look),
            (RETAINED - 1, &[], &[], Some(Remedy::Look(first.to_owned()))),
            // The coordinator has lost its record, and the ledger has the money.
            (RETAINED, &[(first, Outcome::Unknown)], &[first], None),
            (RETAINED, &[(first, Outcome::Unknown)], &[second], None),
            (RETAINED, &[(first, Outcome::Unknown)], &[], correct(first)),
        ] {
            assert_eq!(
                way(decided, known, done).await,
                expected,
                "{decided} {known:?} {done:?}"
            );
        }
    }

    #[test]
    fn a_transaction_is_not_booked_beside_its_lost_correction() {
        let one = |ledger, id| {
            (
                Difference::new("EFFECT_MISSING", ledger, id, None, String::new()),
                Remedy::ByItself,
            )
        };
        let mut found = vec![
            one(None, "S/1/do"),
            one(Some("b"), "S/1/do"),
            one(Some("c"), "S/1/do"),
            one(Some("b"), "correction:b:S/1/do:2"),
            one(Some("b"), "T"),
        ];
        drop_superseded(&mut found);
        let kept = Vec::from_iter(found.iter().map(|(one, _)| (one.ledger(), &*one.transaction_id)));
        assert_eq!(
            kept,
            [
                (Some("c"), "S/1/do"),
                (Some("b"), "correction:b:S/1/do:2"),
                (Some("b"), "T")
            ]
        );
    }
}
