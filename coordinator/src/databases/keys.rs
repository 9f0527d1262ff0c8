//! Finds the business key of a transaction, for operators. No decision depends on it.
//!
//! A COMMIT stores its lists of branches, which have the key. An ABORT stores none, so the last keys are kept in memory.

use std::collections::BTreeMap;

use covenant_agent::xa::read_key;
use covenant_rules::coordinator::View;
use covenant_rules::{Coordinator, Outcome, Xid, is_branch_list};

const MAX_ABORTED_KEYS: usize = 10_000;

#[derive(Default)]
pub(crate) struct Keys {
    aborted: BTreeMap<Xid, String>,
}

fn key_in(operation: &[u8]) -> Option<String> {
    is_branch_list(operation).then(|| read_key(operation))?
}

impl Keys {
    /// Call it while the machine still has the aborted transaction's operations.
    pub(crate) fn note_abort(&mut self, outcome: &Outcome, machine: &Coordinator) {
        let operations = outcome.branches.iter();
        let mut operations = operations.filter_map(|one| machine.operation(outcome.xid, &one.participant));
        let key = operations.find_map(|one| key_in(&one));
        self.aborted.extend(key.map(|key| (outcome.xid, key)));
        if self.aborted.len() > MAX_ABORTED_KEYS {
            self.aborted.pop_first();
        }
    }

    pub(crate) fn of(&self, view: &View) -> Option<String> {
        let stored = view
            .branches
            .iter()
            .find_map(|one| key_in(one.operation.0.as_deref()?));
        stored.or_else(|| self.aborted.get(&view.xid?).cloned())
    }
}
