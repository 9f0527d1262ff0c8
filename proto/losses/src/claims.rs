//! Keeps a business key that a database has lost from being used by a second transaction (A16).
//!
//! An application may give a transaction a *key*, such as an order's number, and its database refuses a key that it
//! has. So if a new transaction names the key of one that is still prepared or committing there, the database has lost
//! that one. A key that the application deleted belongs to a finished transaction.

use std::collections::HashMap;

use covenant_agent::xa;
use covenant_proto::v1::Loss;
use covenant_rules::coordinator::{Coordinator, Execute, View};
use covenant_rules::{BranchState, Name, TransactionId};

use crate::list::Losses;

/// For each database and key, the last unfinished transaction that has named it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Claims(HashMap<(Name, String), TransactionId>);

/// Why a new transaction is refused.
pub struct LostKey {
    /// The database that has lost the key.
    pub database: Name,
    /// The id of the transaction that used the key, or of a time range in which one may have.
    pub earlier: String,
}

impl Claims {
    /// The claims of the unfinished commits in a log that was just opened.
    #[must_use]
    pub(crate) fn recover(machine: &Coordinator) -> Self {
        let mut claims = HashMap::new();
        for open in machine.durable_state().open.values() {
            for branch in &open.outcome.branches {
                if let Some(key) = branch.operation.0.as_deref().and_then(xa::read_key) {
                    let id = open.outcome.transaction_id.clone();
                    claims.insert((branch.participant.clone(), key), id);
                }
            }
        }
        Self(claims)
    }

    /// Notes the keys of a new transaction, so that a later one with the same key is noticed.
    ///
    /// # Errors
    /// If an earlier transaction may have used one of them.
    pub(crate) fn claim(
        &mut self,
        machine: &Coordinator,
        losses: &Losses,
        execute: &Execute,
    ) -> Result<(), LostKey> {
        for (name, operation) in &execute.branches {
            let Some(key) = xa::read_key(operation) else {
                continue;
            };
            let claim = (name.clone(), key);
            let holder = self.0.get(&claim).filter(|id| **id != execute.transaction_id);
            let holder = holder.filter(|id| machine.find_view(id).is_some_and(|view| holds(&view, name)));
            if let Some(earlier) = (losses.of_key(name, &claim.1)).or(holder.map(TransactionId::as_str)) {
                let (database, earlier) = (name.clone(), earlier.to_owned());
                return Err(LostKey { database, earlier });
            }
            self.0.insert(claim, execute.transaction_id.clone());
        }
        Ok(())
    }

    /// The running transaction that named this lost commit's key again before the loss was known. It must be aborted.
    #[must_use]
    pub(crate) fn second(
        &self,
        machine: &Coordinator,
        database: &Name,
        loss: &Loss,
    ) -> Option<TransactionId> {
        let second = self.0.get(&(database.clone(), loss.key.clone()))?;
        let is_second = loss.key_database == loss.database && second.as_str() != loss.id;
        (is_second && machine.attempt_of(second).is_some()).then(|| second.clone())
    }

    /// Drops the claims of the transactions that have ended.
    pub(crate) fn drop_finished(&mut self, machine: &Coordinator) {
        self.0.retain(|_, id| machine.attempt_of(id).is_some());
    }
}

/// Whether this database must still have the transaction's key, prepared or committed.
fn holds(view: &View, database: &Name) -> bool {
    let own = view.branches.iter().find(|one| one.participant == *database);
    own.is_some_and(|one| {
        matches!(
            one.state,
            BranchState::Prepared | BranchState::Committing | BranchState::Unknown
        )
    })
}
