//! Keeps prepared branches in memory, to write their row again if somebody deletes it.
//!
//! Without its row nobody would know what a branch held: money would stay held for ever, or an end by hand be asked for again
//! and again. What cannot be mended so is a row that is gone when a participant starts: see [`Error::Stray`](crate::Error).

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use covenant_participant::Branch;
use covenant_rules::Xid;

/// The branches that wait for their end; as many as the participant keeps in doubt. Operations are shared with its machine.
#[derive(Default)]
pub(crate) struct Promises(Mutex<BTreeMap<Xid, Branch>>);

impl Promises {
    /// It is prepared, and its announcement is there.
    pub(crate) fn keep(&self, branch: Branch) {
        self.lock().insert(branch.xid, branch);
    }

    /// The branch whose announcement should be there.
    pub(crate) fn of(&self, xid: Xid) -> Option<Branch> {
        self.lock().get(&xid).cloned()
    }

    /// From here on its announcement may be gone for good reason, also if the call that takes it away is not answered.
    pub(crate) fn may_be_settled(&self, xid: Xid) {
        self.lock().remove(&xid);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Xid, Branch>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
