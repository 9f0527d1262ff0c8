//! Selects the commits that a database must have, and describes those that it lacks (A15).
//!
//! No retained commit at or above the database's low-water mark is left out, unless an operator has forgotten its hazard
//! without settling it.

use std::collections::BTreeSet;
use std::ops::Bound;

use covenant_proto::v1::Loss;
use covenant_rules::coordinator::{Coordinator, View};
use covenant_rules::{BranchState, Floor, Lineage, Name, Presumption, UnixMillis, Xid, is_branch_list};

use crate::list::{Losses, of_view};

/// A log's birth is this long before its creation.
const BIRTH_LEAD_MS: UnixMillis = 5_000;

/// When the coordinator's log was created.
#[must_use]
pub fn log_created(machine: &Coordinator) -> UnixMillis {
    machine.durable_state().birth + BIRTH_LEAD_MS
}

/// The highest attempt that the database with this identity has acknowledged, if it holds the name.
pub(crate) fn last_acknowledged(machine: &Coordinator, name: &Name, identity: Lineage) -> Option<Xid> {
    let holder = machine.participant(name)?.lineage;
    (machine.last_acknowledged(name)).filter(|_| holder == identity && holder != Lineage::NOBODY)
}

/// The next attempts of `log`, at most `most`, that may have committed in this database. They are at or above `mark`, and
/// follow `after`. `archived` must give the archive's attempts within those bounds, in order.
///
/// The highest acknowledged attempt is no bound. A retirement forgets it, and an older commit may be acknowledged next.
#[must_use]
pub fn attempts_to_compare(
    machine: &Coordinator,
    _database: (&Name, Lineage),
    (log, mark, after): (Lineage, Floor, Option<Xid>),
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

/// The list of branches that this committed transaction must have in the database `name`.
#[must_use]
pub fn listed_operation<'a>(view: &'a View, name: &Name) -> Option<&'a [u8]> {
    let own = view.branches.iter().find(|one| one.participant == *name)?;
    let operation = own.operation.0.as_deref()?;
    (own.state != BranchState::Forgotten && is_branch_list(operation)).then_some(operation)
}

/// If outcomes above this mark may have expired or belong to an earlier log, the time since which none is missing.
/// `oldest` is this log's oldest attempt in the archive, and `has_dropped` says whether the archive has dropped any.
#[must_use]
pub fn known_since(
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
    /// How it would be listed.
    pub loss: Loss,
    /// The identity of the database that voted for it.
    pub(crate) voter: Lineage,
    /// If it was not acknowledged, COMMIT is sent again, and the loss becomes a hazard.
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
    /// The list of branches that an inventory looks for, and whether it must leave a prepared one alone. A hazard that
    /// was settled counts too, because a copy from before that lacks the correction.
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
