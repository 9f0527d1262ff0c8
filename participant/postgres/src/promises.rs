//! Keeps prepared branches in memory, to rewrite their row in `covenant.announced` if somebody deletes it.
//!
//! Without that row a branch's holds would never be released, and an end by hand could not be recorded. A row that is
//! already missing at start-up cannot be repaired: see [`Error::Stray`](crate::Error).

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use covenant_participant::Branch;
use covenant_rules::Xid;

/// The branches in doubt, bounded by the participant's limit. Their operations are shared with the state machine.
#[derive(Default)]
pub(crate) struct Promises(Mutex<BTreeMap<Xid, Branch>>);

impl Promises {
    /// Remembers a branch that is prepared and announced.
    pub(crate) fn keep(&self, branch: Branch) {
        self.lock().insert(branch.xid, branch);
    }

    /// Returns the branch if its announcement should exist.
    pub(crate) fn of(&self, xid: Xid) -> Option<Branch> {
        self.lock().get(&xid).cloned()
    }

    /// Forgets a branch whose announcement is being deleted, since that may succeed even if the call fails.
    pub(crate) fn may_be_settled(&self, xid: Xid) {
        self.lock().remove(&xid);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Xid, Branch>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
