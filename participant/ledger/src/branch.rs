//! Defines the stored state of one branch: prepared, committed or decided by hand. An aborted one leaves nothing.

use std::sync::Arc;

use covenant_participant::RecoveredState;
use covenant_rules::{Decision, TransactionId, UnixMillis, Xid};

use crate::operation::Movements;
use crate::record::{ByHand, Prepared, Record};

/// Where a branch stands in the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// It holds what its operation needs.
    Prepared(Arc<Prepared>),
    /// A tombstone (P17).
    Committed { committed_at: UnixMillis },
    /// Decided by hand (P18).
    ByHand(Box<ByHand>),
    /// Decided by hand and forgotten: a tombstone (P20).
    Forgotten(Box<ByHand>),
}

/// One branch that the log still knows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Branch {
    pub(crate) transaction_id: TransactionId,
    pub(crate) phase: Phase,
}

/// A branch that holds something.
#[derive(Clone, Copy, Debug)]
pub struct PreparedBranch<'a> {
    /// The attempt.
    pub xid: Xid,
    /// The caller's id.
    pub transaction_id: &'a TransactionId,
    /// What it will do, and the floors that stand until then.
    pub movements: &'a Movements,
    /// Since when, on the wall clock.
    pub prepared_at: UnixMillis,
}

impl Branch {
    pub(crate) fn new(transaction_id: &TransactionId, phase: Phase) -> Self {
        Self {
            transaction_id: transaction_id.clone(),
            phase,
        }
    }

    /// What a checkpoint stores of it.
    pub(crate) fn records(&self, xid: Xid) -> impl Iterator<Item = Record> + use<> {
        let record = match &self.phase {
            Phase::Prepared(prepared) => Record::Prepared(Arc::clone(prepared)),
            Phase::Committed { committed_at } => {
                Record::Committed(xid, self.transaction_id.clone(), *committed_at)
            }
            Phase::ByHand(by_hand) | Phase::Forgotten(by_hand) => Record::Heuristic(*by_hand.clone()),
        };
        let is_forgotten = matches!(self.phase, Phase::Forgotten(_));
        std::iter::once(record).chain(is_forgotten.then_some(Record::Forgotten(xid)))
    }

    pub(crate) fn prepared(&self) -> Option<&Arc<Prepared>> {
        match &self.phase {
            Phase::Prepared(prepared) => Some(prepared),
            _ => None,
        }
    }

    /// The decision by hand, forgotten or not.
    pub(crate) fn by_hand(&self) -> Option<&ByHand> {
        match &self.phase {
            Phase::ByHand(by_hand) | Phase::Forgotten(by_hand) => Some(by_hand),
            Phase::Prepared(_) | Phase::Committed { .. } => None,
        }
    }

    /// Whether a floor above it may drop it (section 6).
    pub(crate) fn is_tombstone(&self) -> bool {
        matches!(self.phase, Phase::Committed { .. } | Phase::Forgotten(_))
    }

    /// Its state for the SDK.
    pub(crate) fn recovered(&self) -> RecoveredState {
        match &self.phase {
            Phase::Prepared(prepared) => RecoveredState::Prepared {
                operation: Arc::clone(&prepared.operation),
            },
            Phase::Committed { .. } => RecoveredState::Committed,
            Phase::ByHand(by_hand) => RecoveredState::Heuristic(by_hand.what),
            Phase::Forgotten(by_hand) => RecoveredState::Forgotten {
                committed: by_hand.what == Decision::Commit,
            },
        }
    }

    /// Its state in the words of section 4.
    pub(crate) fn state_name(&self) -> &'static str {
        match &self.phase {
            Phase::Prepared(_) => "PREPARED",
            Phase::Committed { .. } => "COMMITTED",
            Phase::Forgotten(_) => "FORGOTTEN",
            Phase::ByHand(by_hand) if by_hand.what == Decision::Commit => "HEURISTIC_COMMIT",
            Phase::ByHand(_) => "HEURISTIC_ABORT",
        }
    }
}
