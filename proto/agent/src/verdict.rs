//! Turns the coordinator's answer about a transaction id into what may be done with one branch.
//!
//! Only a durable decision of the branch's own log lets the branch be finished.

use alloc::vec::Vec;

use covenant_rules::coordinator::{State, View};
use covenant_rules::{BranchState, Decision, Name, OutcomeKind, Xid};

use crate::branch::BranchId;
use crate::xa;

/// What may be done with a branch (A6 to A8).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Verdict {
    /// The durable COMMIT of this attempt names the branch.
    Commit(Xid),
    /// The id has a durable ABORT, or a durable COMMIT that leaves the branch out.
    Rollback,
    /// The transaction is running. Its decision will come.
    InProgress,
    /// The answer decides nothing, and the branch must be left as it is.
    Undecided(Undecided),
}

/// Why an answer decides nothing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Undecided {
    /// The coordinator has no record of the id, but the application may still commit it.
    NotFound,
    /// The coordinator's log may have lost the decision.
    Unknown,
    /// The outcome, if there was one, is no longer retained.
    Expired,
    /// The decision was made by another log than the one that the branch names.
    OtherLog,
    /// The transaction committed, but its list of branches cannot be read.
    NoList,
    /// The database had lost this branch. An operator has closed that case, and may have corrected the data already.
    Forgotten,
}

impl Undecided {
    /// What operators are told about a branch that is left to them.
    #[must_use]
    pub fn explanation(self) -> &'static str {
        match self {
            Self::NotFound | Self::Unknown => "the coordinator's log may have lost the decision",
            Self::Expired => "the transaction is older than the outcomes that the coordinator keeps",
            Self::OtherLog => "the decision was made by another log than the one that the branch names",
            Self::NoList => "the transaction committed, but its list of branches cannot be read",
            Self::Forgotten => {
                "an operator has forgotten this database's hazard, and may have corrected the data"
            }
        }
    }
}

impl Verdict {
    /// As [`Verdict::of`], for the lists that the libraries write.
    #[must_use]
    pub fn of_listed(branch: &BranchId, view: &View, name: &Name) -> Self {
        let id = branch.transaction_id.as_str();
        Self::of(branch, view, name, |operation| xa::read_list(id, operation))
    }

    /// How the branch may be finished, even by an agent without a session (A19).
    #[must_use]
    pub fn decision(self) -> Option<Decision> {
        match self {
            Self::Commit(_) => Some(Decision::Commit),
            Self::Rollback => Some(Decision::Abort),
            Self::InProgress | Self::Undecided(_) => None,
        }
    }

    /// Judges a branch by the coordinator's view of its transaction. `read_list` decodes the list of branches that the
    /// transaction has named for the agent `name`.
    pub fn of(
        branch: &BranchId,
        view: &View,
        name: &Name,
        read_list: impl FnOnce(&[u8]) -> Option<Vec<BranchId>>,
    ) -> Self {
        let (Some(xid), Some(state)) = (view.xid, view.state) else {
            return Self::Undecided(match view.outcome {
                OutcomeKind::NotFound => Undecided::NotFound,
                OutcomeKind::Expired => Undecided::Expired,
                _ => Undecided::Unknown,
            });
        };
        if xid.lineage != branch.log {
            return Self::Undecided(Undecided::OtherLog);
        }
        match state {
            State::Preparing | State::Deciding | State::Aborting => Self::InProgress,
            // The state counts, not the outcome: callers are told UNKNOWN for some durable aborts (C8).
            State::Aborted => Self::Rollback,
            // An operator decided a quarantined record, so the list is gone.
            State::Committing | State::Committed if view.branches.is_empty() => {
                Self::Undecided(Undecided::NoList)
            }
            State::Committing | State::Committed => {
                let Some(ours) = view.branches.iter().find(|one| one.participant == *name) else {
                    return Self::Rollback;
                };
                match ours.operation.0.as_deref().and_then(read_list) {
                    None => Self::Undecided(Undecided::NoList),
                    Some(list) if !list.contains(branch) => Self::Rollback,
                    Some(_) if ours.state == BranchState::Forgotten => Self::Undecided(Undecided::Forgotten),
                    Some(_) => Self::Commit(xid),
                }
            }
        }
    }
}
