//! Checks the invariants of protocol.md that can be judged from outside. Each function has the name of its invariant.
//!
//! Those over a [`Snapshot`] hold only when the cluster is [`quiet`]. [`s1_agreement_in_logs`] needs stopped servers.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::{Context, Result, ensure};
use covenant_client::{Client, Outcome, UnixMillis};
use covenant_proto::v1::{self, BranchState, TransactionState, Xid};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::cluster::WAIT_LIMIT;
use crate::offline::Fate;
use crate::snapshot::Snapshot;

/// What a caller was told about an id. UNKNOWN and a lost connection count as [`Told::Nothing`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Told {
    /// COMMITTED.
    Committed,
    /// ABORTED.
    Aborted,
    /// Nothing definite.
    Nothing,
}

impl From<&Outcome> for Told {
    fn from(outcome: &Outcome) -> Self {
        match outcome {
            Outcome::Committed(_) => Self::Committed,
            Outcome::Aborted(_) => Self::Aborted,
            Outcome::InProgress(_) | Outcome::Unknown(_) | Outcome::NotFound(_) | Outcome::Expired(_) => {
                Self::Nothing
            }
        }
    }
}

/// What one caller knows.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Caller {
    /// The transaction id.
    pub id: String,
    /// When the caller first sent it.
    pub created: UnixMillis,
    /// What it was told.
    pub told: Told,
}

/// Checks that nothing is in doubt, in progress or held.
pub fn quiet(snapshot: &Snapshot) -> Result<()> {
    for ledger in &snapshot.ledgers {
        let holds = &ledger.holds;
        ensure!(holds.is_empty(), "{} holds {holds:?}", ledger.name);
        for account in &ledger.accounts {
            let pending = (account.pending_debit, account.pending_credit);
            ensure!(pending == (0, 0), "{} has {account:?} pending", ledger.name);
        }
    }
    for view in &snapshot.transactions {
        let (id, state) = (&view.transaction_id, view.state());
        let ended = [TransactionState::Committed, TransactionState::Aborted].contains(&state);
        ensure!(ended && view.in_doubt == 0, "{id} is {state:?}");
    }
    Ok(())
}

/// S1, over a snapshot: a COMMITTED transaction has its effect at every branch that committed, an ABORTED one nowhere,
/// and every effect belongs to a known transaction.
pub fn s1_agreement(snapshot: &Snapshot) -> Result<()> {
    let mut effects: HashMap<Xid, BTreeSet<&str>> = HashMap::new();
    for ledger in &snapshot.ledgers {
        for xid in ledger.entries.iter().filter_map(|entry| entry.xid) {
            effects.entry(xid).or_default().insert(&ledger.name);
        }
    }
    for view in &snapshot.transactions {
        let at = effects.remove(&view.xid.context("no xid")?).unwrap_or_default();
        let committed = view.outcome() == v1::Outcome::Committed;
        let expected = (view.branches.iter())
            .filter(|branch| committed && branch.state() == BranchState::Committed)
            .map(|branch| branch.participant.as_str());
        ensure!(at == expected.collect(), "S1: effects at {at:?} of {view:?}");
    }
    ensure!(effects.is_empty(), "S1: effects of attempts unknown: {effects:?}");
    Ok(())
}

/// S1, over the logs: no attempt has a COMMITTED in one log and an ABORTED in another, and S4: none is committed and
/// aborted in the coordinator's.
pub fn s1_agreement_in_logs(
    coordinator: &BTreeMap<Vec<u8>, Fate>,
    ledgers: &[BTreeMap<Vec<u8>, Fate>],
) -> Result<()> {
    for (xid, fate) in ledgers.iter().flatten() {
        let (commits, decided) = (fate.committed, coordinator.get(xid).copied().unwrap_or_default());
        let aborted = ledgers
            .iter()
            .filter_map(|log| log.get(xid))
            .any(|fate| fate.aborted > 0);
        for (violation, is_so) in [
            ("S9: committed twice", commits > 1),
            ("S2: committed, never prepared", commits > 0 && fate.prepared == 0),
            ("S1: committed and aborted", commits > 0 && aborted),
            ("S5: committed, no COMMIT", commits > 0 && decided.committed != 1),
            ("S4: aborted after COMMIT", aborted && decided.committed > 0),
        ] {
            ensure!(!is_so, "{violation}: {xid:?}");
        }
    }
    for (xid, fate) in coordinator {
        ensure!(fate.committed + fate.aborted <= 1, "S4: decided twice: {xid:?}");
    }
    Ok(())
}

/// S9 and S15: of all attempts of an id at most one has its effect, once per account.
pub fn s15_one_commit(snapshot: &Snapshot) -> Result<()> {
    for ledger in &snapshot.ledgers {
        let mut seen = BTreeSet::new();
        for entry in &ledger.entries {
            let is_first = seen.insert((&entry.transaction_id, &entry.account));
            // Opening balances have no transaction.
            ensure!(is_first || entry.transaction_id.is_empty(), "S15: {entry:?}");
        }
    }
    Ok(())
}

/// S11: what callers were told is what the coordinator says.
pub async fn s11_caller_truth(client: &Client, callers: &[Caller]) -> Result<()> {
    let ask = async |caller: &Caller| {
        let now = client.get(&caller.id, Some(caller.created), WAIT_LIMIT).await?;
        let agrees = match caller.told {
            Told::Nothing => now.is_final() || matches!(now, Outcome::NotFound(_)),
            told => told == Told::from(&now),
        };
        ensure!(agrees, "S11: {caller:?} is now {}", now.word());
        Ok(())
    };
    stream::iter(callers)
        .map(Ok)
        .try_for_each_concurrent(64, ask)
        .await
}

/// S14: every ledger sums to 0 including its system accounts, all clearing accounts sum to 0, and the customer accounts
/// sum to `customers`.
pub fn s14_conservation(snapshot: &Snapshot, customers: i128) -> Result<()> {
    let (mut clearing, mut owned) = (0, 0);
    for ledger in &snapshot.ledgers {
        let sum: i128 = ledger.accounts.iter().map(|one| i128::from(one.posted)).sum();
        ensure!(sum == 0, "S14: {} adds up to {sum}", ledger.name);
        for account in &ledger.accounts {
            if account.account.starts_with("@clearing") {
                clearing += i128::from(account.posted);
            } else if !account.account.starts_with('@') {
                owned += i128::from(account.posted);
            }
        }
    }
    ensure!(clearing == 0, "S14: the clearing accounts add up to {clearing}");
    ensure!(
        owned == customers,
        "S14: the customers have {owned}, they had {customers}"
    );
    Ok(())
}
