//! Compares one page of committed transactions with their effects, and finds out what each missing effect was.
//!
//! The sources are, in this order: the operation that the coordinator has kept, the one that a ledger withheld by a manual
//! abort, and the definition of the saga. Without any of them the accounts are unknown, and nothing is guessed.

use std::collections::{BTreeMap, BTreeSet};

use covenant_client::{Client, Error, View};
use covenant_codec::ids;
use covenant_proto::ledger::v1::{Attempt, Leg, Movement};
use covenant_rules::Xid;

use crate::difference::Difference;
use crate::id::is_correction;
use crate::judge::{self, Owed};
use crate::ledgers::{Corrections, Done, Ledger, known};
use crate::obsolete::obsolete;
use crate::{legs, steps};

pub(crate) struct Committed<'a> {
    ledgers: &'a [Ledger],
    done: Done,
    /// The legs of the missing effects, by ledger index and transaction id, where they are known.
    lost: BTreeMap<(usize, String), Vec<Leg>>,
    /// The missing corrections that must not be booked again.
    obsolete: BTreeSet<(usize, String)>,
}

impl<'a> Committed<'a> {
    pub(crate) async fn read(client: &Client, ledgers: &'a [Ledger], views: &[&View]) -> Result<Self, Error> {
        let mut page = Self {
            ledgers,
            done: Done::default(),
            lost: BTreeMap::new(),
            obsolete: BTreeSet::new(),
        };
        let mut attempts = vec![Vec::new(); ledgers.len()];
        for view in views {
            for (_, at) in page.owed(view) {
                attempts[at].push(Attempt {
                    xid: view.xid,
                    transaction_id: view.transaction_id.clone(),
                });
            }
        }
        for (at, attempts) in attempts.iter().enumerate() {
            page.done.look_up(ledgers, at, attempts).await?;
            let ids = attempts.iter().map(|one| one.transaction_id.clone());
            let missing: Vec<String> = ids
                .filter(|id| !page.done.effects.contains_key(&(at, id.clone())))
                .collect();
            // Only a lookup by id has the operations.
            for view in known(&client.operators(), missing.into_iter()).await? {
                let (name, part) = (&ledgers[at].name, (at, view.transaction_id.clone()));
                let branch = view.branches.iter().find(|one| one.participant == *name);
                let withheld = page.done.withheld.get(&part).map(legs::effect_legs);
                let withheld = withheld.filter(|legs| !legs.is_empty());
                let legs = match branch
                    .and_then(|one| legs::of_operation(&one.operation))
                    .or(withheld)
                {
                    None => steps::defined_legs(client, &view.transaction_id, name, false).await?,
                    legs => legs,
                };
                page.lost.extend(legs.map(|legs| (part, legs)));
            }
            let corrections = attempts.iter().filter(|one| is_correction(&one.transaction_id));
            let lost = corrections
                .filter_map(|one| Some((one, &**page.lost.get(&(at, one.transaction_id.clone()))?)));
            let found = obsolete(client, ledgers, at, &Vec::from_iter(lost)).await?;
            page.obsolete.extend(found.into_iter().map(|id| (at, id)));
        }
        Ok(page)
    }

    /// The names and indexes of the ledgers that must have an effect of this transaction.
    pub(crate) fn owed<'b>(&self, view: &'b View) -> impl Iterator<Item = (&'b str, usize)> + use<'a, 'b> {
        let ledgers = self.ledgers;
        let owed = view
            .branches
            .iter()
            .filter(|one| judge::owed(one) == Owed::Effect);
        owed.filter_map(move |one| {
            Some((
                &*one.participant,
                ledgers.iter().position(|at| at.name == one.participant)?,
            ))
        })
    }

    /// The ledgers that lack their effect, each with its legs if they are known.
    pub(crate) fn missing<'b>(&'b self, view: &'b View) -> Vec<(&'b str, Option<&'b [Leg]>)> {
        let parts = self
            .owed(view)
            .map(|(name, at)| (name, (at, view.transaction_id.clone())));
        let missing =
            parts.filter(|(_, part)| !self.done.effects.contains_key(part) && !self.obsolete.contains(part));
        missing
            .map(|(name, part)| (name, self.lost.get(&part).map(Vec::as_slice)))
            .collect()
    }

    /// `held` has the branches that are prepared.
    pub(crate) fn differences(
        &self,
        view: &View,
        booked: &Corrections,
        held: &BTreeSet<(Xid, String)>,
    ) -> Vec<Difference> {
        let (id, missing, parts) = (&view.transaction_id, self.missing(view), self.owed(view).count());
        let is_whole = parts
            == view
                .branches
                .iter()
                .filter(|one| judge::owed(one) != Owed::Nothing)
                .count();
        let effects = self
            .owed(view)
            .filter_map(|(_, at)| self.done.effects.get(&(at, id.clone())));
        let mut moved: Vec<Movement> = effects
            .flat_map(|effect| effect.movements.iter().cloned())
            .collect();
        // Operators edit corrections manually, so an account or an amount may be wrong.
        let corrected = if missing.len() == 1 {
            booked.of(id, self.ledgers)
        } else {
            Vec::new()
        };
        let found = match missing[..] {
            [(ledger, Some(legs))] if !corrected.is_empty() => {
                let rest = Difference::corrected_wrongly(ledger, id, view.xid, legs, &corrected);
                Vec::from_iter(rest.map(|rest| booked.after(rest)))
            }
            [(ledger, None)] if !corrected.is_empty() && is_whole && parts > 1 => {
                moved.extend(corrected);
                let rest = Difference::amounts(id, view.xid, &moved).lacking_at(ledger, &moved);
                Vec::from_iter((!judge::net_amounts(&moved).is_empty()).then(|| booked.after(rest)))
            }
            // A single ledger's other side may be external, and a correction offsets another transaction.
            [] if is_whole && parts > 1 && !is_correction(id) && !judge::net_amounts(&moved).is_empty() => {
                vec![Difference::amounts(id, view.xid, &moved)]
            }
            _ => {
                // The other ledgers' parts tell the amount only if no second one is missing.
                let elsewhere = if missing.len() == 1 && is_whole {
                    &moved[..]
                } else {
                    &[]
                };
                let difference = |&(ledger, legs): &(&str, Option<&[Leg]>)| {
                    let legs = legs.map(<[Leg]>::to_vec);
                    let mut one = Difference::missing(ledger, id, view.xid, legs, elsewhere, is_whole);
                    if view
                        .xid
                        .is_some_and(|xid| held.contains(&(ids::from_xid(xid), ledger.to_owned())))
                    {
                        one.must_wait("it is still prepared there, and commits once the ledger has joined the coordinator");
                    }
                    one
                };
                missing.iter().map(difference).collect()
            }
        };
        found
            .into_iter()
            .map(|one| one.since(view.decided.as_ref()))
            .collect()
    }
}
