//! Lists what each transaction did to the ledger, for `covenant reconcile`.
//!
//! An effect is one entry with all its lines. Only durable entries are listed, and entries never change.

use std::collections::BTreeMap;

use covenant_rules::{TransactionId, UnixMillis, Xid};

use crate::branch::Branch;
use crate::durable::DurableState;
use crate::entry::Line;
use crate::error::Error;
use crate::operation::Movement;
use crate::store::Ledger;

/// The maximum number of attempts that one call looks up.
pub const MAX_ATTEMPTS: usize = 256;

/// The maximum number of entries scanned for one page, openings included.
const MAX_SCANNED: usize = 2_000;

/// All that one branch did.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Effect {
    /// The attempt.
    pub xid: Xid,
    /// The id that the caller gave the transaction.
    pub transaction_id: TransactionId,
    /// One per account; they add up to 0 per currency.
    pub movements: Vec<Movement>,
    /// When the branch was prepared, or aborted by hand if it was; by the wall clock.
    pub prepared_at: UnixMillis,
}

/// One page of effects, newest first.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EffectPage {
    /// The effects, at most as many as requested.
    pub effects: Vec<Effect>,
    /// What the requested attempts would have done had they not been aborted by hand.
    pub withheld: Vec<Effect>,
    /// The cursor of the next page, opaque and at most 40 bytes; `None` on the last page.
    pub next: Option<Vec<u8>>,
}

/// The encoded operations of some effects, by attempt. They tell of reservations, and have the note of a correction.
pub type Operations = BTreeMap<Xid, Vec<u8>>;

impl Ledger {
    /// Lists up to `limit` effects, newest first, starting at the cursor `from` or at the newest.
    ///
    /// # Errors
    /// [`Error::NoSuchPage`]; [`Error::Journal`] and [`Error::Entry`] if the archive is corrupt.
    pub fn effects(&self, from: Option<&[u8]>, limit: usize) -> Result<EffectPage, Error> {
        self.read_effects(from, limit, &mut Operations::new())
    }

    pub(crate) fn read_effects(
        &self,
        from: Option<&[u8]>,
        limit: usize,
        operations: &mut Operations,
    ) -> Result<EffectPage, Error> {
        let durable = self.inner.durable()?;
        let mut below = match from {
            Some(place) => u64::from_be_bytes(place.try_into().map_err(|_| Error::NoSuchPage)?),
            None => durable.state.entries,
        };
        below = below.min(durable.state.entries);
        let mut effects = Vec::new();
        for _ in 0..MAX_SCANNED {
            if below == 0 || effects.len() == limit {
                break;
            }
            below -= 1;
            effects.extend(effect(&durable, below, operations)?);
        }
        let next = (below > 0).then(|| below.to_be_bytes().to_vec());
        Ok(EffectPage {
            effects,
            next,
            ..EffectPage::default()
        })
    }

    /// Finds the effects of these transactions, by any attempt (P2), and which of these exact attempts were aborted by
    /// hand.
    ///
    /// # Errors
    /// [`Error::Journal`] and [`Error::Entry`] if the archive is corrupt.
    pub fn effects_of(&self, attempts: &[(Xid, TransactionId)]) -> Result<EffectPage, Error> {
        self.find_effects(attempts, &mut Operations::new())
    }

    pub(crate) fn find_effects(
        &self,
        attempts: &[(Xid, TransactionId)],
        operations: &mut Operations,
    ) -> Result<EffectPage, Error> {
        // Only the live state has the index. The entries come from the durable state.
        let indexes = self.inner.change(|live| {
            let of = |(_, id): &(Xid, TransactionId)| live.candidates(id);
            attempts.iter().map(of).collect::<Vec<_>>()
        });
        let durable = self.inner.durable()?;
        let mut page = EffectPage::default();
        for ((xid, transaction_id), indexes) in attempts.iter().zip(indexes) {
            for index in indexes {
                let effect = effect(&durable, index, operations)?;
                page.effects
                    .extend(effect.filter(|effect| effect.transaction_id == *transaction_id));
            }
            if let Some(by_hand) = durable.state.branches.get(xid).and_then(Branch::by_hand)
                && let Ok((movements, _)) = crate::claim::decode(&by_hand.withheld)
            {
                operations.insert(*xid, by_hand.withheld.to_vec());
                page.withheld.push(Effect {
                    xid: *xid,
                    transaction_id: transaction_id.clone(),
                    movements: movements.movements,
                    prepared_at: by_hand.at,
                });
            }
        }
        Ok(page)
    }
}

/// Reads entry `index` as an effect; `None` for an opening or an entry that is not durable yet.
fn effect(durable: &DurableState, index: u64, operations: &mut Operations) -> Result<Option<Effect>, Error> {
    let Some((entry, operation)) = durable.entry(index)? else {
        return Ok(None);
    };
    let Some((xid, transaction_id)) = entry.cause else {
        return Ok(None);
    };
    if !operation.is_empty() {
        operations.insert(xid, operation);
    }
    let movement = |line: Line| {
        let known = durable.state.books.get(line.account.as_str());
        let currency = known
            .ok_or_else(|| Error::NoAccount(line.account.clone()))?
            .currency;
        Ok(Movement {
            account: line.account,
            currency,
            amount: line.amount,
        })
    };
    Ok(Some(Effect {
        xid,
        transaction_id,
        movements: entry
            .lines
            .into_iter()
            .map(movement)
            .collect::<Result<_, Error>>()?,
        prepared_at: entry.prepared_at,
    }))
}
