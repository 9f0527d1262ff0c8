//! Keeps a key that a database has lost from being used by a second transaction (A16).
//!
//! A key can only be claimed twice because the database lost it: a key that the application deleted belongs to a
//! transaction that is finished there, or whose caller was answered early (A24).

use std::collections::HashMap;

use covenant_agent::xa;
use covenant_proto::v1::Loss;
use covenant_rules::coordinator::{BranchView, Coordinator, Execute};
use covenant_rules::{BranchState, Name, TransactionId};

use crate::list::Losses;

/// For each database and key, the last unfinished transaction that has named it.
#[derive(Clone, Debug, Default)]
pub struct Claims(HashMap<(Name, String), Claim>);

#[derive(Clone, Debug)]
struct Claim {
    id: TransactionId,
    /// The database has committed it, so the application may have deleted the key.
    is_visible: bool,
}

impl Claim {
    fn new(id: &TransactionId) -> Self {
        let (id, is_visible) = (id.clone(), false);
        Self { id, is_visible }
    }

    /// Whether this database must still have the key, prepared or committed.
    fn holds(&self, machine: &Coordinator, database: &Name) -> bool {
        let branches = machine
            .find_view(&self.id)
            .into_iter()
            .flat_map(|view| view.branches);
        branches
            .filter(|one| one.participant == *database)
            .any(|one| one.state == BranchState::Unknown || one.is_in_doubt() && !self.is_visible)
    }
}

/// Why a new transaction is refused.
pub struct LostKey {
    /// The database that has lost the key.
    pub database: Name,
    /// The transaction that used the key, or a span of time in which one may have.
    pub earlier: String,
}

impl Claims {
    /// The claims of the unfinished commits in a log that was just opened.
    #[must_use]
    pub fn recover(machine: &Coordinator) -> Self {
        let mut claims = HashMap::new();
        for open in machine.durable_state().open.values() {
            for branch in &open.outcome.branches {
                if let Some(key) = branch.operation.0.as_deref().and_then(xa::read_key) {
                    let claim = Claim::new(&open.outcome.transaction_id);
                    claims.insert((branch.participant.clone(), key), claim);
                }
            }
        }
        Self(claims)
    }

    /// Notes the keys of a new transaction.
    ///
    /// # Errors
    /// If an earlier transaction may have used one of them.
    pub fn claim(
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
            let holder = self.0.get(&claim).filter(|one| one.id != execute.transaction_id);
            let holder = holder.filter(|one| one.holds(machine, name));
            if let Some(earlier) = (losses.of_key(name, &claim.1)).or(holder.map(|one| one.id.as_str())) {
                let (database, earlier) = (name.clone(), earlier.to_owned());
                return Err(LostKey { database, earlier });
            }
            self.0.insert(claim, Claim::new(&execute.transaction_id));
        }
        Ok(())
    }

    /// Notes that a database has committed this transaction's branch, and has not acknowledged it yet.
    pub fn note_visible(&mut self, id: &TransactionId, branch: &BranchView) {
        let key = branch.operation.0.as_deref().and_then(xa::read_key);
        let claim = key.and_then(|key| self.0.get_mut(&(branch.participant.clone(), key)));
        if let Some(claim) = claim.filter(|claim| claim.id == *id) {
            claim.is_visible = true;
        }
    }

    /// The running transaction that claimed this loss's key again before the loss was known. It must be aborted.
    #[must_use]
    pub fn second(&self, machine: &Coordinator, database: &Name, loss: &Loss) -> Option<TransactionId> {
        let second = &self.0.get(&(database.clone(), loss.key.clone()))?.id;
        let is_second = loss.key_database == loss.database && second.as_str() != loss.id;
        (is_second && machine.attempt_of(second).is_some()).then(|| second.clone())
    }

    /// Drops the claims of the transactions that have ended.
    pub fn drop_finished(&mut self, machine: &Coordinator) {
        self.0.retain(|_, claim| machine.attempt_of(&claim.id).is_some());
    }
}
