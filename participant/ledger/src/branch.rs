//! Defines the stored state of one branch: prepared, committed or decided by hand. An aborted one leaves nothing.

use std::sync::Arc;

use covenant_participant::RecoveredState;
use covenant_rules::{Decision, TransactionId, UnixMillis, Xid};

use crate::operation::Movements;
use crate::record::{ByHand, Prepared, Record};

/// The state of a branch in the log.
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

/// A view of a prepared branch.
#[derive(Clone, Copy, Debug)]
pub struct PreparedBranch<'a> {
    /// The attempt.
    pub xid: Xid,
    /// The id that the caller gave the transaction.
    pub transaction_id: &'a TransactionId,
    /// Its movements and assertions.
    pub movements: &'a Movements,
    /// When it was prepared, by the wall clock.
    pub prepared_at: UnixMillis,
}

impl Branch {
    pub(crate) fn new(transaction_id: &TransactionId, phase: Phase) -> Self {
        Self {
            transaction_id: transaction_id.clone(),
            phase,
        }
    }

    /// The records that a checkpoint stores for this branch.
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

    /// Whether the branch may be dropped once the low-water mark passes it (section 6).
    pub(crate) fn is_tombstone(&self) -> bool {
        matches!(self.phase, Phase::Committed { .. } | Phase::Forgotten(_))
    }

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

    /// The state's name in section 4.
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
