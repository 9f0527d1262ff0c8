//! Reads effects, holds and booked corrections from the ledgers. Where the coordinator has no record of a transaction,
//! it compares the ledgers with each other.

use std::collections::{BTreeMap, BTreeSet};

use covenant_client::{Error, Link, Operators, UnixMillis, View, from_timestamp};
use covenant_codec::ids;
use covenant_kit::progress::Progress;
use covenant_kit::{READ_TIMEOUT, ledger_client};
use covenant_proto::ledger::v1::{Attempt, Effect, Movement};
use covenant_rules::Xid;

use crate::correction::MAX_CORRECTIONS;
use crate::difference::Difference;
use crate::id::{ALL_LEDGERS, correction, innermost, is_correction};
use crate::judge::{self, CLOCKS_MS};
use crate::legs::effect_legs;

pub(crate) const PAGE_SIZE: u32 = 1_000;

/// How many transactions or attempts one call looks up.
pub(crate) const LOOKED_UP: usize = 256;

/// A ledger to compare.
pub struct Ledger {
    /// The name under which it joins the coordinator.
    pub name: String,
    /// The connection to the ledger's own address.
    pub link: Link,
}

/// Looks up these ids at the coordinator.
pub(crate) async fn known(
    operators: &Operators,
    ids: impl Iterator<Item = String>,
) -> Result<Vec<View>, Error> {
    let mut known = Vec::new();
    for ids in Vec::from_iter(ids).chunks(LOOKED_UP) {
        known.extend(operators.find(ids.to_vec(), READ_TIMEOUT).await?);
    }
    Ok(known)
}

/// Effects by ledger index and transaction id. A ledger applies each transaction once, whichever attempt it was (P2).
#[derive(Default)]
pub(crate) struct Done {
    pub(crate) effects: BTreeMap<(usize, String), Effect>,
    pub(crate) withheld: BTreeMap<(usize, String), Effect>,
}

impl Done {
    /// Fetches the effects of these attempts at one ledger, and those withheld by a manual abort.
    pub(crate) async fn look_up(
        &mut self,
        ledgers: &[Ledger],
        at: usize,
        attempts: &[Attempt],
    ) -> Result<(), Error> {
        for attempts in attempts.chunks(LOOKED_UP) {
            let link = &ledgers[at].link;
            let page = ledger_client::effects_page(link, attempts.to_vec(), 0, String::new()).await?;
            let by_id = |one: Effect| ((at, one.transaction_id.clone()), one);
            self.effects.extend(page.effects.into_iter().map(by_id));
            self.withheld.extend(page.withheld.into_iter().map(by_id));
        }
        Ok(())
    }
}

pub(crate) fn is_since(effect: &Effect, since: Option<UnixMillis>) -> bool {
    since.is_some() && effect.prepared_at.as_ref().and_then(from_timestamp) >= since
}

/// The corrections that the ledgers have booked since some time. The coordinator may have forgotten them.
#[derive(Default)]
pub(crate) struct Corrections {
    /// `None`: only what the coordinator retains is compared, and nothing is read.
    pub(crate) since: Option<UnixMillis>,
    /// By the correction's id.
    pub(crate) movements: BTreeMap<String, Vec<Movement>>,
}

impl Corrections {
    /// What all corrections of a transaction moved, whichever ledger their ids name.
    pub(crate) fn of(&self, transaction_id: &str, ledgers: &[Ledger]) -> Vec<Movement> {
        let names = ledgers.iter().map(|ledger| &*ledger.name).chain([ALL_LEDGERS]);
        let ids =
            names.flat_map(|name| (1..=MAX_CORRECTIONS).map(move |n| correction(transaction_id, name, n)));
        ids.filter_map(|id| self.movements.get(&id))
            .flatten()
            .cloned()
            .collect()
    }

    /// Gives the remaining difference the next free correction id. Its amount already includes earlier corrections.
    pub(crate) fn after(&self, mut rest: Difference) -> Difference {
        let is_booked = |n: &u32| {
            rest.correction(*n)
                .is_some_and(|id| self.movements.contains_key(&id))
        };
        rest.ids_used = (1..MAX_CORRECTIONS).rfind(is_booked).unwrap_or(0);
        rest
    }

    pub(crate) async fn read(ledgers: &[Ledger], since: Option<UnixMillis>) -> Result<Self, Error> {
        let mut found = Self {
            since,
            ..Self::default()
        };
        let progress = Progress::default();
        let since = since.map(|since| since.saturating_sub(CLOCKS_MS));
        for ledger in ledgers.iter().filter(|_| since.is_some()) {
            let mut token = String::new();
            for number in 1.. {
                progress.show(&format!(
                    "{}: page {number} searched for corrections",
                    ledger.name
                ));
                let page = ledger_client::effects_page(&ledger.link, Vec::new(), PAGE_SIZE, token).await?;
                let is_past =
                    !page.effects.is_empty() && !page.effects.iter().any(|one| is_since(one, since));
                for one in page
                    .effects
                    .into_iter()
                    .filter(|one| is_correction(&one.transaction_id))
                {
                    let id = innermost(&one.transaction_id).to_owned();
                    found.movements.entry(id).or_default().extend(one.movements);
                }
                token = page.next_page_token;
                if token.is_empty() || is_past {
                    break;
                }
            }
        }
        Ok(found)
    }
}

/// Checks effects whose decision the coordinator has lost: each must have its other side at another ledger.
pub(crate) async fn one_sided(
    ledgers: &[Ledger],
    at: usize,
    lost: &[&Effect],
    booked: &Corrections,
) -> Result<Vec<Difference>, Error> {
    // A correction is one-sided by design, and undoing it would bring the difference back.
    let lost = lost.iter().copied();
    let lost: Vec<&Effect> = lost.filter(|one| !is_correction(&one.transaction_id)).collect();
    // With a single ledger there is nothing to compare.
    if lost.is_empty() || ledgers.len() == 1 {
        return Ok(Vec::new());
    }
    // Read the holds first: a branch that no longer holds has its effect by now, or never will.
    let held = held(ledgers).await?;
    let mut done = Done::default();
    let attempt = |effect: &&Effect| Attempt {
        xid: effect.xid,
        transaction_id: effect.transaction_id.clone(),
    };
    let attempts: Vec<Attempt> = lost.iter().map(attempt).collect();
    for of in 0..ledgers.len() {
        done.look_up(ledgers, of, &attempts).await?;
    }
    let mut halves = Vec::new();
    for effect in lost {
        let found = unmatched(ledgers, at, effect, &done, &held, booked).into_iter();
        halves.extend(found.map(|one| one.since(effect.prepared_at.as_ref())));
    }
    Ok(halves)
}

/// What the other ledgers lack of one effect of the ledger `at`.
fn unmatched(
    ledgers: &[Ledger],
    at: usize,
    effect: &Effect,
    done: &Done,
    held: &BTreeSet<(Xid, String)>,
    booked: &Corrections,
) -> Vec<Difference> {
    let (id, name) = (&effect.transaction_id, |of: &usize| &*ledgers[*of].name);
    // A ledger does not lack the effect if another attempt applied it there.
    let (did, lacking): (Vec<usize>, Vec<usize>) =
        (0..ledgers.len()).partition(|of| done.effects.contains_key(&(*of, id.clone())));
    // Report each transaction once, at the first ledger that applied it.
    let Some(xid) = effect.xid.map(ids::from_xid).filter(|_| did.first() == Some(&at)) else {
        return Vec::new();
    };
    let waiting = lacking
        .iter()
        .filter(|of| held.contains(&(xid, name(of).to_owned())));
    let waiting =
        waiting.map(|of| Difference::half_done(name(of), ledgers[*of].link.endpoint(), name(&at), effect));
    let waiting: Vec<Difference> = waiting.collect();
    if !waiting.is_empty() {
        return waiting;
    }
    let movements = did
        .iter()
        .flat_map(|of| done.effects[&(*of, id.clone())].movements.iter().cloned());
    let mut moved: Vec<Movement> = movements.collect();
    let is_balanced = judge::net_amounts(&moved).is_empty();
    let corrected = booked.of(id, ledgers);
    let is_corrected = !corrected.is_empty();
    moved.extend(corrected);
    let withheld = lacking
        .iter()
        .filter_map(|of| Some((of, done.withheld.get(&(*of, id.clone()))?)));
    let missing = withheld.map(|(of, withheld)| {
        Difference::missing(name(of), id, effect.xid, Some(effect_legs(withheld)), &[], false)
    });
    let missing: Vec<Difference> = missing.collect();
    // A withheld branch may move nothing between the ledgers, and is missing all the same.
    if is_balanced || judge::net_amounts(&moved).is_empty() {
        return if is_corrected { Vec::new() } else { missing };
    }
    if !missing.is_empty() {
        return missing;
    }
    let mut half = Difference::half(id, effect.xid, &Vec::from_iter(did.iter().map(name)), &moved);
    if let ([only], true) = (&lacking[..], is_since(effect, booked.since)) {
        half = half.lacking_at(name(only), &moved);
    }
    vec![booked.after(half)]
}

/// The prepared branches at these ledgers, each as its attempt and the ledger's name.
pub(crate) async fn held(ledgers: &[Ledger]) -> Result<BTreeSet<(Xid, String)>, Error> {
    let mut held = BTreeSet::new();
    for ledger in ledgers {
        let mut token = String::new();
        loop {
            let page = ledger_client::holds_page(&ledger.link, PAGE_SIZE, token).await?;
            let attempts = page.holds.iter().filter_map(|hold| hold.xid);
            held.extend(attempts.map(|xid| (ids::from_xid(xid), ledger.name.clone())));
            token = page.next_page_token;
            if token.is_empty() {
                break;
            }
        }
    }
    Ok(held)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_other_side_is_looked_for_with_one_ledger_or_for_a_correction() {
        // This socket never answers, so any call to a ledger would fail.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let ledgers = ["a", "b"].map(|name| Ledger {
            name: name.to_owned(),
            link: Link::new(&format!("http://{}", silent.local_addr().unwrap())).unwrap(),
        });
        for (ledgers, id) in [(&ledgers[..1], "T"), (&ledgers, "correction:a:T")] {
            let lost = Effect {
                transaction_id: id.to_owned(),
                ..Effect::default()
            };
            assert!(
                one_sided(ledgers, 0, &[&lost], &Corrections::default())
                    .await
                    .unwrap()
                    .is_empty()
            );
        }
    }
}
