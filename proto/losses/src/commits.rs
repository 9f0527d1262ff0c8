//! Selects the commits that a database must have, for its agent's *inventory*, and describes those that it lacks (A15).
//!
//! The database has every commit below its low-water *mark*, a place in the order of a log's attempts. No retained
//! commit from there on is left out, unless it was a *hazard*, a commit that the agent could not carry out, and an
//! operator has forgotten that without settling the loss.

use std::collections::BTreeSet;
use std::ops::Bound;

use covenant_proto::v1::Loss;
use covenant_rules::coordinator::{Coordinator, View};
use covenant_rules::{BranchState, Floor, Lineage, Name, Presumption, UnixMillis, Xid, is_branch_list};

use crate::list::{Losses, of_view};

/// The time that a log stores as its `birth` is this long before its creation.
const BIRTH_LEAD_MS: UnixMillis = 5_000;

/// When the coordinator's log was created.
#[must_use]
pub(crate) fn log_created(machine: &Coordinator) -> UnixMillis {
    machine.durable_state().birth + BIRTH_LEAD_MS
}

/// The highest attempt that was acknowledged under this name. `None` if another database holds the name, or nobody
/// does.
pub(crate) fn last_acknowledged(machine: &Coordinator, name: &Name, identity: Lineage) -> Option<Xid> {
    let holder = machine.participant(name)?.lineage;
    (machine.last_acknowledged(name)).filter(|_| holder == identity && holder != Lineage::NOBODY)
}

/// The next page of an inventory: the first `most` attempts of `log` that may have committed, are not below `mark`, and
/// follow `after`. `archived` must give the archive's attempts within those bounds, in order.
///
/// The pages do not end at the highest acknowledged attempt, because retiring a name forgets that one, and an older
/// commit may be acknowledged next.
#[must_use]
pub fn next_attempts(
    machine: &Coordinator,
    log: Lineage,
    mark: Floor,
    after: Option<Xid>,
    archived: impl Iterator<Item = Xid>,
    most: usize,
) -> Vec<Xid> {
    // An agent takes part only under presumed abort, whose attempts sort by age.
    let archived = archived.filter(|xid| xid.presumption() == Presumption::Abort);
    let from = after.map_or(Bound::Unbounded, Bound::Excluded);
    let open = machine.durable_state().open.range(from).map(|(xid, _)| xid);
    let open = open.filter(|xid| xid.lineage == log && !xid.is_below(mark));
    let page = BTreeSet::from_iter(archived.take(most).chain(open.take(most)));
    page.into_iter().take(most).collect()
}

/// The encoded list of branches that this committed transaction must have in the database `name`. `None` if it has none
/// there, or an operator has forgotten its hazard.
#[must_use]
pub(crate) fn listed_operation<'a>(view: &'a View, name: &Name) -> Option<&'a [u8]> {
    let own = view.branches.iter().find(|one| one.participant == *name)?;
    let operation = own.operation.0.as_deref()?;
    (own.state != BranchState::Forgotten && is_branch_list(operation)).then_some(operation)
}

/// `None` if the log still has every outcome above `mark`, so that an inventory is complete. Otherwise the time since
/// which it has them all. `oldest` is the oldest archived attempt, and `has_dropped` says whether any outcome has
/// expired.
#[must_use]
pub(crate) fn known_since(
    machine: &Coordinator,
    mark: Floor,
    oldest: Option<Xid>,
    has_dropped: bool,
) -> Option<UnixMillis> {
    let durable = machine.durable_state();
    if mark == Floor::default() {
        let restored = durable.cleared.as_ref().map_or(0, |cleared| cleared.at);
        return Some(restored.max(durable.retained_since).max(log_created(machine)));
    }
    let reaches_back = oldest.is_some_and(|xid| xid.is_below(mark));
    (has_dropped && !reaches_back).then_some(durable.retained_since)
}

/// A commit that the database lacks.
#[derive(Clone, Debug)]
pub struct Missing {
    /// Its entry for the list.
    pub loss: Loss,
    /// The identity of the database that voted for it.
    pub(crate) voter: Lineage,
    /// Whether the database had acknowledged it. If not, COMMIT is still repeated, and the agent's answer makes it a
    /// hazard.
    pub(crate) is_acknowledged: bool,
}

impl Missing {
    /// Describes a committed transaction. `None` if the database `name` did not vote for it.
    #[must_use]
    pub fn of(view: &View, name: &Name) -> Option<Self> {
        let own = view.branches.iter().find(|one| one.participant == *name)?;
        Some(Self {
            loss: of_view(view, name),
            voter: own.lineage?,
            is_acknowledged: matches!(own.state, BranchState::Committed | BranchState::Forgotten),
        })
    }
}

impl Losses {
    /// The encoded list of branches that an inventory looks for, and whether an operator has settled their loss, so
    /// that a prepared one must not be committed. A settled hazard is looked for too, because an older copy lacks the
    /// correction.
    #[must_use]
    pub fn to_compare<'a>(&self, view: &'a View, name: &Name) -> Option<(&'a [u8], bool)> {
        let entry = self
            .entries
            .get(&(view.transaction_id.to_string(), name.to_string()));
        if let Some(list) = listed_operation(view, name) {
            return Some((list, entry.is_some_and(|one| one.settled)));
        }
        let own = entry.and(view.branches.iter().find(|one| one.participant == *name))?;
        Some((own.operation.0.as_deref()?, true))
    }
}
