//! Decides what the coordinator does about the branches that a scan of an XA resource lists (X4, X5, X7).
//!
//! A resource, such as a broker, has no agent. The running copies of the application, its *replicas*, list its prepared
//! branches and carry out the coordinator's instructions. [`Verdict`] is the same as for an agent's sweep.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use covenant_rules::coordinator::{Coordinator, View};
use covenant_rules::{Decision, Heuristic, Millis, Name, UnixMillis};

use crate::branch::BranchId;
use crate::fencing::{Abandoned, may_fence};
use crate::overdue::Overdue;
use crate::verdict::{Undecided, Verdict};
use crate::xa::is_of_root;

/// For this long, the replica that began a transaction is left to finish its own branches. A service that it has called
/// never learns the decision, so that one's branches do not wait.
const OWNERS_TIME_MS: Millis = 1_000;

/// A branch that a resource lists, and the heuristic decision that it has reported for it.
pub type Listed = (BranchId, Option<Heuristic>);

/// How the coordinator finds out about a listed branch.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Question {
    /// It asks nothing yet.
    Wait,
    /// It looks the id up.
    LookUp,
    /// It aborts or fences the id if that is undecided.
    Fence,
    /// The branch belongs to an unknown log.
    Foreign,
}

/// What a replica is told to do with a branch.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Instruction {
    /// Commit it, or roll it back.
    Finish(Decision),
    /// Let the resource forget its heuristic decision.
    Forget,
    /// Nothing yet: the coordinator must first store that the branch has ended against this decision.
    Record(Heuristic, Decision),
    /// Nothing.
    Leave,
}

/// What the coordinator knows when a scan of the resource `name` arrives.
pub struct Arrival<'a> {
    /// The machine of the commit protocol.
    pub machine: &'a Coordinator,
    /// The resource.
    pub name: &'a Name,
    /// The transactions that will never ask for a commit.
    pub abandoned: &'a Abandoned,
    /// The wall clock.
    pub now: UnixMillis,
    /// The time since the coordinator's start.
    pub uptime: Millis,
}

impl Arrival<'_> {
    /// The question about each listed branch, in their order (X4). `seen` remembers the resource's last scan.
    pub fn questions(&self, seen: &mut Overdue, listed: &[Listed]) -> Vec<Question> {
        let (machine, uptime) = (self.machine, self.uptime);
        let branches = listed.iter().map(|(branch, _)| branch.clone());
        let overdue = BTreeSet::from_iter(seen.among(branches, self.now, uptime));
        let question = |(branch, heuristic): &Listed| {
            let is_over =
                overdue.contains(branch) || heuristic.is_some() || self.abandoned.has(&branch.transaction_id);
            if branch.log != machine.lineage() && !machine.durable_state().former.contains(&branch.log) {
                Question::Foreign
            } else if is_over && may_fence(machine, uptime, self.name, branch) {
                Question::Fence
            } else if is_over || !is_of_root(branch) || seen.age(branch, uptime) >= OWNERS_TIME_MS {
                Question::LookUp
            } else {
                Question::Wait
            }
        };
        listed.iter().map(question).collect()
    }
}

/// What to do with a branch of the resource `name`, given the view of its transaction (X5). A heuristic decision that
/// contradicts the coordinator's is forgotten only once it is stored (X7).
#[must_use]
pub fn instruct(machine: &Coordinator, name: &Name, listed: &Listed, view: &View) -> Instruction {
    let (branch, heuristic) = listed;
    let verdict = Verdict::of_listed(branch, view, name);
    let stored = view
        .xid
        .and_then(|xid| machine.durable_state().heuristic_entry(xid, name));
    match (*heuristic, verdict.decision()) {
        (None, Some(decision)) => Instruction::Finish(decision),
        (Some(Heuristic::Commit), Some(Decision::Commit))
        | (Some(Heuristic::Abort), Some(Decision::Abort)) => Instruction::Forget,
        (Some(_), Some(_)) if stored.is_some() => Instruction::Forget,
        (Some(what), Some(due)) => Instruction::Record(what, due),
        (Some(_), None) if verdict == Verdict::Undecided(Undecided::Forgotten) => Instruction::Forget,
        (_, None) => Instruction::Leave,
    }
}
