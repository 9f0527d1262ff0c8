//! Decides what the coordinator does about the branches that a scan of an XA resource lists (X4, X5, X7).
//!
//! A resource has no agent, so these rules run in the coordinator. [`Verdict`] is the same as for an agent's sweep.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use covenant_rules::coordinator::{Coordinator, View};
use covenant_rules::{Decision, Heuristic, Millis, Name, UnixMillis};

use crate::branch::BranchId;
use crate::fencing::{Abandoned, may_fence};
use crate::overdue::Overdue;
use crate::verdict::{Undecided, Verdict};
use crate::xa::is_of_root;

/// A root's branch that has been listed for less time is most likely being finished by the replica that prepared it.
/// A called service never learns the decision, so its branches need not wait.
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

/// X4: the question about each branch of the resource `name`. `seen` remembers that resource's last scan.
pub fn questions(
    (machine, name): (&Coordinator, &Name),
    (seen, abandoned): (&mut Overdue, &Abandoned),
    listed: &[Listed],
    (now, uptime): (UnixMillis, Millis),
) -> Vec<Question> {
    let branches = listed.iter().map(|(branch, _)| branch.clone());
    let overdue = BTreeSet::from_iter(seen.among(branches, now, uptime));
    let question = |(branch, heuristic): &Listed| {
        let is_over =
            overdue.contains(branch) || heuristic.is_some() || abandoned.has(&branch.transaction_id);
        if branch.log != machine.lineage() && !machine.durable_state().former.contains(&branch.log) {
            Question::Foreign
        } else if is_over && may_fence(machine, uptime, name, branch) {
            Question::Fence
        } else if is_over || !is_of_root(branch) || seen.age(branch, uptime) >= OWNERS_TIME_MS {
            Question::LookUp
        } else {
            Question::Wait
        }
    };
    listed.iter().map(question).collect()
}

/// X5, X7: what follows from the view of a branch's transaction.
#[must_use]
pub fn instruction(
    (machine, name): (&Coordinator, &Name),
    (branch, heuristic): &Listed,
    view: &View,
) -> Instruction {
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
