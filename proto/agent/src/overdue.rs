//! Decides when a prepared branch is past its deadline (A9, A19, A21). A clock that was set back keeps no locks.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use covenant_rules::{Millis, UnixMillis};

use crate::branch::BranchId;
use crate::xa::MAX_DURATION_MS;

/// When a session first saw each of its prepared branches.
#[derive(Clone, Debug, Default)]
pub struct Overdue(BTreeMap<BranchId, Millis>);

impl Overdue {
    /// Takes all prepared branches, and returns those that are past their deadline by the wall clock `now`, or that have
    /// been prepared for as long as their whole transaction was allowed to take. `uptime` is a monotonic clock.
    pub fn among(
        &mut self,
        prepared: impl IntoIterator<Item = BranchId>,
        now: UnixMillis,
        uptime: Millis,
    ) -> Vec<BranchId> {
        let since = |branch: BranchId| {
            let since = self.0.get(&branch).copied().unwrap_or(uptime);
            (branch, since)
        };
        self.0 = prepared.into_iter().map(since).collect();
        let overdue = self.0.iter().filter(|(branch, since)| {
            let allowed = branch.deadline.saturating_sub(branch.created);
            branch.deadline < now || uptime.saturating_sub(**since) > allowed
        });
        overdue.map(|(branch, _)| branch.clone()).collect()
    }

    /// How long a branch of the last look has been listed.
    pub(crate) fn age(&self, branch: &BranchId, uptime: Millis) -> Millis {
        self.0
            .get(branch)
            .map_or(0, |since| uptime.saturating_sub(*since))
    }

    /// Whether no branch was prepared at the last look.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a branch is overdue for an agent without a session, which remembers nothing. One that began far in the
    /// future counts too: the clock was set back since, and the coordinator would refuse to commit it (R5).
    #[must_use]
    pub fn at_first_sight(branch: &BranchId, now: UnixMillis) -> bool {
        branch.deadline < now || branch.created > now + MAX_DURATION_MS
    }
}
