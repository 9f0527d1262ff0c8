//! Decides when the coordinator ends a transaction because an agent has found one of its branches (A9, A13, A14).
//!
//! A branch is rolled back only after a durable decision. Without one, its id is first *fenced*: an ABORT is stored for
//! it, so that a late request cannot commit it. So a wrong claim can at worst abort a transaction.

use alloc::collections::{BTreeSet, VecDeque};

use covenant_rules::coordinator::{Coordinator, View};
use covenant_rules::{Millis, Name, TransactionId};

use crate::branch::BranchId;
use crate::verdict::{Undecided, Verdict};

/// How long after a start nothing is fenced while a participant is away. It may know that the log has lost its tail.
const REJOIN_TIMEOUT_MS: Millis = 2_000;

/// How many abandoned transactions are remembered. The branches of an earlier one are left to the sweep.
const MAX_ABANDONED: usize = 16_384;

fn is_too_early(machine: &Coordinator, uptime: Millis) -> bool {
    uptime < REJOIN_TIMEOUT_MS && machine.away().next().is_some()
}

/// Whether a sweep of the database `name` may abort or fence this branch's id, `uptime` after the coordinator's start.
/// Otherwise the id is only looked up: a fence says nothing about another log's branch, and an agent has no right to abort
/// a running transaction without a branch in its database.
#[must_use]
pub fn may_fence(machine: &Coordinator, uptime: Millis, name: &Name, branch: &BranchId) -> bool {
    let running = machine.find_view(&branch.transaction_id);
    let is_others = running.is_some_and(|view| view.branches.iter().all(|one| one.participant != *name));
    branch.log == machine.lineage() && !is_others && !is_too_early(machine, uptime)
}

/// What the coordinator does about a branch that stays prepared before its deadline (A14).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Leftover {
    /// It tells the agent to roll the branch back.
    Release,
    /// It stores an ABORT for the id. The agent's next report then leads to a release.
    Fence,
    /// It does nothing.
    Keep,
}

/// The transactions that their applications have given up without asking for a commit. It is kept only in memory.
#[derive(Clone, Debug, Default)]
pub struct Abandoned {
    ids: BTreeSet<TransactionId>,
    oldest_first: VecDeque<TransactionId>,
}

impl Abandoned {
    /// Notes a call of `AbandonTransaction`.
    pub fn note(&mut self, id: TransactionId) {
        if self.ids.insert(id.clone()) {
            self.oldest_first.push_back(id);
        }
        if let Some(oldest) = self.oldest_first.pop_front_if(|_| self.ids.len() > MAX_ABANDONED) {
            self.ids.remove(&oldest);
        }
    }

    /// Whether this transaction is known to be abandoned. `false` says nothing.
    pub(crate) fn has(&self, id: &TransactionId) -> bool {
        self.ids.contains(id)
    }

    /// Judges a branch of the database `name` that is prepared and not yet overdue. `view` is that of its transaction,
    /// and `uptime` is the time since the coordinator's start.
    #[must_use]
    pub fn judge(
        &self,
        machine: &Coordinator,
        uptime: Millis,
        name: &Name,
        branch: &BranchId,
        view: &View,
    ) -> Leftover {
        match Verdict::of_listed(branch, view, name) {
            _ if branch.log != machine.lineage() => Leftover::Keep,
            Verdict::Rollback => Leftover::Release,
            Verdict::Undecided(Undecided::NotFound)
                if self.has(&branch.transaction_id) && !is_too_early(machine, uptime) =>
            {
                Leftover::Fence
            }
            Verdict::Commit(_) | Verdict::InProgress | Verdict::Undecided(_) => Leftover::Keep,
        }
    }
}
