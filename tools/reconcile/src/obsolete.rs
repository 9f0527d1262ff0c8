//! Finds the lost corrections that a ledger no longer needs, because it was restored once more, from another backup.
//!
//! That backup may have the very effect that a correction replaced, or lack the one that it reversed. Booking the
//! correction again would then move the money twice.

use std::collections::{BTreeMap, BTreeSet};

use covenant_client::v1::Outcome;
use covenant_client::{Client, Error};
use covenant_kit::ledger_client;
use covenant_proto::ledger::v1::{Attempt, Leg};

use crate::id::{corrected, correction, hashed, is_correction, original};
use crate::ledgers::{Done, Ledger, PAGE_SIZE, known};
use crate::legs::{Sums, by_account, movements};

/// Of these missing corrections at the ledger `at`, each with its legs, returns the ids that must not be booked again.
pub(crate) async fn obsolete(
    client: &Client,
    ledgers: &[Ledger],
    at: usize,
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
    let hashes = lost
        .iter()
        .filter_map(|(attempt, _)| hashed(&attempt.transaction_id));
    let behind = behind_hashes(&ledgers[at], &hashes.collect()).await?;
    let mut found = BTreeSet::new();
    for ((attempt, legs), first) in lost.iter().zip(originals) {
        let (id, sums) = (&attempt.transaction_id, by_account(&movements(legs)));
        let effect = |id: &str| {
            done.effects
                .get(&(at, id.to_owned()))
                .map(|one| by_account(&one.movements))
        };
        let replaces = |earlier: &str, had: &Sums| match is_correction(earlier) {
            true => *had == sums,
            false => *had != reversed(&sums),
        };
        let mut unnamed = hashed(id).and_then(|hash| behind.get(hash)).into_iter().flatten();
        let is_there = corrected(id)
            .into_iter()
            .any(|earlier| effect(earlier).is_some_and(|had| replaces(earlier, &had)))
            || unnamed.any(|(earlier, had)| replaces(earlier, had));
        // A correction of an aborted transaction takes its effect back, so it needs that effect.
        let has_nothing_to_reverse = first.outcome() == Outcome::Aborted && effect(original(id)).is_none();
        if is_there || has_nothing_to_reverse {
            found.insert(id.clone());
        }
    }
    Ok(found)
}

/// The ledger's effects whose corrections, nested until they are too long, get one of these hashed ids. A hash cannot be read
/// back, so this reads all effects.
async fn behind_hashes(
    ledger: &Ledger,
    hashes: &BTreeSet<&str>,
) -> Result<BTreeMap<String, Vec<(String, Sums)>>, Error> {
    let (mut found, mut token) = (BTreeMap::<_, Vec<_>>::new(), String::new());
    if hashes.is_empty() {
        return Ok(found);
    }
    loop {
        let page = ledger_client::effects_page(&ledger.link, Vec::new(), PAGE_SIZE, token).await?;
        for effect in page.effects {
            let mut id = correction(&effect.transaction_id, &ledger.name, 1);
            while hashed(&id).is_none() {
                id = correction(&id, &ledger.name, 1);
            }
            if let Some(hash) = hashed(&id).filter(|hash| hashes.contains(hash)) {
                let sums = by_account(&effect.movements);
                found
                    .entry(hash.to_owned())
                    .or_default()
                    .push((effect.transaction_id, sums));
            }
        }
        token = page.next_page_token;
        if token.is_empty() {
            return Ok(found);
        }
    }
}

fn reversed(sums: &Sums) -> Sums {
    sums.iter().map(|(of, sum)| (of.clone(), -sum)).collect()
}
