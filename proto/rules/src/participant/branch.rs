//! The states of one branch at its participant.

use alloc::sync::Arc;

use crate::{BranchState, Decision, Millis, Trace, TransactionId};

/// One branch and its timers.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Entry {
    pub(super) transaction_id: TransactionId,
    pub(super) state: State,
    /// When it became PREPARED in this start.
    pub(super) since: Millis,
    /// When its next inquiry or report is due; its key in `asks`.
    pub(super) ask_at: Millis,
    /// How often its vote, inquiry or report was sent in this session.
    pub(super) deliveries: u32,
    /// The coordinator has recorded the report, so it is repeated only at the slowest pace (P18).
    pub(super) is_recorded: bool,
    pub(super) trace: Trace,
}

/// The states of section 4, plus the states in which a resource call is under way.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum State {
    /// P3: waits because another attempt of the transaction has holds here. The resource does not know it yet.
    Waiting { operation: Arc<[u8]> },
    /// Prepare is under way; an ABORT meanwhile is remembered (P10).
    Preparing { operation: Arc<[u8]>, aborted: bool },
    /// In doubt.
    Prepared { operation: Arc<[u8]> },
    /// Abort is under way. To the coordinator the branch already counts as unknown.
    Aborting,
    /// Commit is under way.
    Committing,
    /// A tombstone.
    Committed,
    /// Resolve is under way for this operator's request.
    Resolving { what: Decision, request: u64 },
    /// Decided by hand.
    Heuristic { what: Decision },
    /// Forget is under way. `request` is set if an operator ordered it, not a coordinator.
    Forgetting { what: Decision, request: Option<u64> },
    /// A tombstone.
    Forgotten { committed: bool },
}

impl Entry {
    pub(super) fn new(transaction_id: TransactionId, state: State, trace: Trace) -> Self {
        Self {
            transaction_id,
            state,
            since: 0,
            ask_at: 0,
            deliveries: 0,
            is_recorded: false,
            trace,
        }
    }

    /// P2: whether the branch took effect here. Committing counts, because its decision is durable.
    pub(super) fn has_effect(&self) -> bool {
        match &self.state {
            State::Committing | State::Committed => true,
            State::Heuristic { what } | State::Forgetting { what, .. } => *what == Decision::Commit,
            State::Forgotten { committed } => *committed,
            State::Waiting { .. }
            | State::Preparing { .. }
            | State::Prepared { .. }
            | State::Aborting
            | State::Resolving { .. } => false,
        }
    }

    /// P3: whether the branch may still have holds.
    pub(super) fn may_hold(&self) -> bool {
        match &self.state {
            State::Preparing { .. } | State::Prepared { .. } | State::Aborting | State::Resolving { .. } => {
                true
            }
            State::Waiting { .. }
            | State::Committing
            | State::Committed
            | State::Heuristic { .. }
            | State::Forgetting { .. }
            | State::Forgotten { .. } => false,
        }
    }

    /// Whether the branch sends an inquiry or a report, on joining and with backoff (P13, P18).
    pub(super) fn speaks(&self) -> bool {
        match &self.state {
            State::Prepared { .. } | State::Heuristic { .. } => true,
            State::Waiting { .. }
            | State::Preparing { .. }
            | State::Aborting
            | State::Committing
            | State::Committed
            | State::Resolving { .. }
            | State::Forgetting { .. }
            | State::Forgotten { .. } => false,
        }
    }

    /// The state in the words of section 1.
    pub(super) fn branch_state(&self) -> BranchState {
        match &self.state {
            State::Waiting { .. } | State::Preparing { .. } => BranchState::Preparing,
            State::Prepared { .. } => BranchState::Prepared,
            State::Aborting => BranchState::Aborted,
            State::Committing => BranchState::Committing,
            State::Committed => BranchState::Committed,
            State::Resolving { .. } => BranchState::Resolving,
            State::Heuristic { what } | State::Forgetting { what, .. } => match what {
                Decision::Commit => BranchState::HeuristicCommit,
                Decision::Abort => BranchState::HeuristicAbort,
            },
            State::Forgotten { .. } => BranchState::Forgotten,
        }
    }
}
