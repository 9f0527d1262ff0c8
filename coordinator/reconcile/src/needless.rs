//! Finds the lost corrections that a ledger no longer needs, because it was restored once more, from another backup.
//!
//! That backup may have the very effect that a correction replaced, or lack the one that it reversed. Booking the
//! correction again would then move the money twice.

use std::collections::BTreeSet;

use covenant_client::v1::Outcome;
use covenant_client::{Client, Error};
use covenant_proto::ledger::v1::{Attempt, Leg};

use crate::id::{corrected, is_correction, original};
use crate::ledgers::{Done, Ledger, known};
use crate::legs::{Sums, by_account, movements};

/// Of these missing corrections at the ledger `at`, each with its legs, returns the ids that must not be booked again.
pub(crate) async fn needless(
    client: &Client,
    (ledgers, at): (&[Ledger], usize),
    lost: &[(&Attempt, &[Leg])],
) -> Result<BTreeSet<String>, Error> {
    let (mut earlier, mut done) = (Vec::new(), Done::default());
    for (attempt, _) in lost {
        earlier.extend(corrected(&attempt.transaction_id).into_iter().map(|id| Attempt {
            xid: attempt.xid,
            transaction_id: id.to_owned(),
        }));
    }
    done.look_up(ledgers, at, &earlier).await?;
    let originals = lost
        .iter()
        .map(|(attempt, _)| original(&attempt.transaction_id).to_owned());
    let originals = known(&client.operators(), originals).await?;
    let mut found = BTreeSet::new();
    for ((attempt, legs), first) in lost.iter().zip(originals) {
        let (id, sums) = (&attempt.transaction_id, by_account(&movements(legs)));
        let effect = |id: &str| {
            done.effects
                .get(&(at, id.to_owned()))
                .map(|one| by_account(&one.movements))
        };
        let is_there = corrected(id).into_iter().any(|earlier| match effect(earlier) {
            None => false,
            Some(had) if is_correction(earlier) => had == sums,
            Some(had) => had != reversed(&sums),
        });
        // A correction of an aborted transaction takes its effect back, so it needs that effect.
        let has_nothing_to_reverse = first.outcome() == Outcome::Aborted && effect(original(id)).is_none();
        if is_there || has_nothing_to_reverse {
            found.insert(id.clone());
        }
    }
    Ok(found)
}

fn reversed(sums: &Sums) -> Sums {
    sums.iter().map(|(of, sum)| (of.clone(), -sum)).collect()
}
