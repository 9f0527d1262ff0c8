//! Tells which of a database's sessions and prepared transactions work for this coordinator's transactions.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use covenant_agent::xa::{self, Tag, XaId};
use covenant_postgres::locks::Holder;
use covenant_rules::Lineage;

/// How many released branches are remembered.
const MAX_RELEASED: usize = 1_024;

/// Says which transactions are this coordinator's.
pub(crate) struct Own {
    pub(crate) tag: Tag,
    /// Its log, and those that it was restored from.
    pub(crate) logs: Vec<Lineage>,
    pub(crate) released: Released,
}

/// The latest branches that their applications have dropped. They are about to be rolled back, so waiting for one is no
/// deadlock.
#[derive(Clone, Default)]
pub(crate) struct Released(Arc<Mutex<VecDeque<XaId>>>);

impl Released {
    pub(crate) fn note(&self, id: XaId) {
        let mut all = self.all();
        all.truncate(MAX_RELEASED - 1);
        all.push_front(id);
    }

    fn all(&self) -> MutexGuard<'_, VecDeque<XaId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Own {
    /// The id of a branch's transaction, and whether it is another coordinator's.
    pub(crate) fn transaction(&self, id: &XaId) -> (String, bool) {
        let branch = &id.branch;
        (
            branch.transaction_id.to_string(),
            !self.logs.contains(&branch.log),
        )
    }

    /// As [`Own::transaction`], for a prepared branch. `None` if it is about to be rolled back.
    pub(crate) fn prepared(&self, id: &XaId) -> Option<(String, bool)> {
        (!self.released.all().contains(id)).then(|| self.transaction(id))
    }

    /// As [`Own::transaction`], for the holder of a lock in PostgreSQL. `None` if that is no branch.
    pub(crate) fn holder(&self, holder: Holder<'_>) -> Option<(String, bool)> {
        match holder {
            Holder::Prepared(gid) => self.prepared(&XaId::from_postgres(gid)?),
            Holder::Session(_, label) => {
                let (id, high) = xa::read_label(label)?;
                let is_own = self.logs.iter().any(|log| log.0 >> 64 == u128::from(high));
                Some((id.to_string(), !is_own))
            }
        }
    }
}
