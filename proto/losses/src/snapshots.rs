//! Decides whether a database may lack a part of a transaction that another one has, so that no snapshot is whole (N5).

use std::ops::Bound;

use covenant_agent::{BranchId, Undecided, Verdict};
use covenant_rules::Name;
use covenant_rules::coordinator::{Coordinator, View};

use crate::kind::Kind;
use crate::list::Losses;

impl Losses {
    /// Whether an unsettled entry concerns this database. An entry for a replaced log concerns them all.
    #[must_use]
    pub fn casts_doubt_on(&self, name: &Name) -> bool {
        (self.open_from(Bound::Unbounded))
            .any(|loss| matches!(Kind::of(loss), Kind::Replaced(_)) || loss.database == name.as_str())
    }
}

/// Whether this prepared branch is certainly no part of a committed transaction, so that a snapshot may lack its
/// changes.
#[must_use]
pub fn is_uncommitted(machine: &Coordinator, name: &Name, branch: &BranchId, view: &View) -> bool {
    match Verdict::of_listed(branch, view, name) {
        Verdict::Rollback | Verdict::InProgress => true,
        Verdict::Undecided(Undecided::NotFound) => branch.log == machine.lineage(),
        Verdict::Commit(_) | Verdict::Undecided(_) => false,
    }
}
