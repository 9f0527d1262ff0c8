//! Lists what each transaction did to the ledger, for `covenant reconcile`.
//!
//! An effect is one entry with all its lines. What is told is durable, and stays so: entries are never changed.

use covenant_rules::{TransactionId, UnixMillis, Xid};

use crate::branch::Branch;
use crate::entry::{Entry, Line};
use crate::error::Error;
use crate::folded::Folded;
use crate::operation::Movement;
use crate::store::Ledger;

/// The most attempts that one call looks up.
pub const MAX_ATTEMPTS: usize = 256;

/// The most entries that a page looks at, openings included.
const MAX_SCANNED: usize = 2_000;

/// All that one branch did.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Effect {
    /// The attempt.
    pub xid: Xid,
    /// The caller's id.
    pub transaction_id: TransactionId,
    /// One for each account; of each currency they add up to 0.
    pub movements: Vec<Movement>,
    /// When the branch was prepared or, if it was aborted by hand, when that was; on the wall clock.
    pub prepared_at: UnixMillis,
}

/// Some effects, newest first.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EffectPage {
    /// At most as many as were asked for.
    pub effects: Vec<Effect>,
    /// Of attempts that were asked for: what was not done, because somebody aborted it by hand.
    pub withheld: Vec<Effect>,
    /// Where the next page begins, in the ledger's own form of at most 40 bytes; `None`: this is the last.
    pub next: Option<Vec<u8>>,
}

impl Ledger {
    /// At most `limit` effects, newest first, from that place or from the newest on.
    ///
    /// # Errors
    /// [`Error::NoSuchPage`]; [`Error::Journal`] and [`Error::Entry`] if the archive is damaged.
    pub fn effects(&self, from: Option<&[u8]>, limit: usize) -> Result<EffectPage, Error> {
        let folded = self.inner.folded()?;
        let mut below = match from {
            Some(place) => u64::from_be_bytes(place.try_into().map_err(|_| Error::NoSuchPage)?),
            None => folded.state.entries,
        };
        below = below.min(folded.state.entries);
        let mut effects = Vec::new();
        for _ in 0..MAX_SCANNED {
            if below == 0 || effects.len() == limit {
                break;
            }
            below -= 1;
            effects.extend(effect(&folded, below)?);
        }
        let next = (below > 0).then(|| below.to_be_bytes().to_vec());
        Ok(EffectPage {
            effects,
            next,
            ..EffectPage::default()
        })
    }

    /// What these transactions did, whichever attempt it was (P2), and what these very attempts were kept from by hand.
    ///
    /// # Errors
    /// [`Error::Journal`] and [`Error::Entry`] if the archive is damaged.
    pub fn effects_of(&self, attempts: &[(Xid, TransactionId)]) -> Result<EffectPage, Error> {
        // The live side has the index, the folded side what is durable.
        let indexes = self.inner.change(|live| {
            let of = |(_, id): &(Xid, TransactionId)| live.candidates(id);
            attempts.iter().map(of).collect::<Vec<_>>()
        });
        let folded = self.inner.folded()?;
        let mut page = EffectPage::default();
        for ((xid, transaction_id), indexes) in attempts.iter().zip(indexes) {
            for index in indexes {
                let effect = effect(&folded, index)?;
                page.effects
                    .extend(effect.filter(|effect| effect.transaction_id == *transaction_id));
            }
            if let Some(by_hand) = folded.state.branches.get(xid).and_then(Branch::by_hand)
                && let Ok((movements, _)) = crate::claim::decode(&by_hand.withheld)
            {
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

/// What the entry with that number did; `None` for an opening, and for one that is not durable yet.
fn effect(folded: &Folded, index: u64) -> Result<Option<Effect>, Error> {
    let Some(Entry {
        cause: Some((xid, transaction_id)),
        lines,
        prepared_at,
        ..
    }) = folded.entry(index)?
    else {
        return Ok(None);
    };
    let movement = |line: Line| {
        let known = folded.state.books.get(line.account.as_str());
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
        movements: lines.into_iter().map(movement).collect::<Result<_, Error>>()?,
        prepared_at,
    }))
}
