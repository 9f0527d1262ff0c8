//! The participant's interface: the events that it takes and the effects that it returns.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::orders::{ManualDecisionState, ResolveState};
use crate::{
    BranchState, Decision, Floor, Hello, Incarnation, Lineage, Lsn, Operator, ToCoordinator, ToParticipant,
    Trace, TransactionId, Vote, Xid,
};

/// The identity of this participant and of its current start.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Identity {
    /// The lineage, made with the data directory.
    pub lineage: Lineage,
    /// This start, already forced by the resource.
    pub incarnation: Incarnation,
}

/// What a log shows of a branch after replay.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum RecoveredState {
    /// PREPARED without a decision: in doubt, and its holds are back.
    Prepared {
        /// The payload, as it came in PREPARE.
        operation: Arc<[u8]>,
    },
    /// COMMITTED, its tombstone kept.
    Committed,
    /// Decided by hand and not forgotten.
    Heuristic(Decision),
    /// A heuristic that was forgotten, its tombstone kept.
    Forgotten {
        /// Whether the branch was committed by hand (P2).
        committed: bool,
    },
}

/// One branch after replay.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct RecoveredBranch {
    /// The attempt.
    pub xid: Xid,
    /// The caller's id.
    pub transaction_id: TransactionId,
    /// The branch's state.
    pub state: RecoveredState,
    /// The [`Branch::trace`], if PREPARED stored it.
    pub trace: Trace,
}

/// Everything a participant knows after its start-up (section 2).
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Recovered {
    /// The participant's lineage and start.
    pub identity: Identity,
    /// The stored low-water mark of each coordinator lineage, if one was stored.
    pub floors: Vec<(Lineage, Floor)>,
    /// The highest stored position of each coordinator lineage.
    pub positions: Vec<(Lineage, Lsn)>,
    /// The branches, each xid once, in any order.
    pub branches: Vec<RecoveredBranch>,
}

/// A branch as the resource is asked to prepare it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Branch {
    /// The attempt.
    pub xid: Xid,
    /// The caller's id. A resource applies at most one effect per id (P2).
    pub transaction_id: TransactionId,
    /// The opaque payload.
    pub operation: Arc<[u8]>,
    /// The highest position seen of `xid.lineage`; PREPARED stores it.
    pub position: Lsn,
    /// The caller's trace context. PREPARED may store it, so that the trace continues after a restart.
    pub trace: Trace,
}

/// An input to the participant's machine.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Event {
    /// The driver is about to connect, and gets an [`Effect::Hello`] with a new connection number. No session may be up.
    Dialed,
    /// A coordinator's Welcome arrived, so the session is up. No other session may be up.
    Welcomed {
        /// The coordinator's log.
        lineage: Lineage,
        /// Its start.
        incarnation: Incarnation,
    },
    /// The session is over, or the connection attempt failed.
    SessionEnded,
    /// A frame of the current session. If no session is up, the frame is from a replaced one and is dropped (section
    /// 8).
    Frame {
        /// The messages, in their order.
        messages: Vec<ToParticipant>,
        /// The coordinator's low-water mark for this participant; applies after the messages.
        floor: Option<Floor>,
        /// The coordinator's position; applies after the messages.
        position: Lsn,
    },
    /// The resource completed [`Effect::Prepare`]; with YES, PREPARED is durable.
    Prepared(Xid, Vote),
    /// The resource completed [`Effect::Commit`]: effect and COMMITTED are durable.
    Committed(Xid),
    /// The resource completed [`Effect::Abort`]: ABORTED is appended, the holds are gone. Under presumed commit,
    /// ABORTED is also durable.
    Aborted(Xid),
    /// The resource completed [`Effect::Resolve`]: the heuristic is durable and done.
    Resolved(Xid),
    /// Replaces `Committed`, `Aborted` or `Resolved` when somebody had already ended the branch the other way, directly
    /// in the resource. That decision is carried out, and durable as HEURISTIC_x.
    EndedByHand(Xid, Decision),
    /// The resource completed [`Effect::Forget`] or [`Effect::ForgetByHand`]: FORGOTTEN is durable.
    Forgotten(Xid),
    /// An operator decides a prepared branch by hand (P14).
    Resolve {
        /// Comes back in [`Effect::Answer`].
        request: u64,
        /// The branch.
        xid: Xid,
        /// COMMIT or ABORT.
        what: Decision,
        /// Who and why.
        by: Operator,
    },
    /// An operator forgets a heuristic for which no coordinator can send FORGET (P19).
    Forget {
        /// Comes back in [`Effect::Answer`].
        request: u64,
        /// The branch.
        xid: Xid,
        /// Who and why; `None` for a dry run.
        by: Option<Operator>,
    },
    /// An operator wants to decide a prepared branch by hand. The coordinator is asked first, and only UNKNOWN or
    /// silence leads to [`Event::Resolve`].
    Consult {
        /// Comes back in [`Effect::Answer`].
        request: u64,
        /// The branch.
        xid: Xid,
        /// COMMIT or ABORT.
        what: Decision,
        /// Who and why; `None` for a dry run.
        by: Option<Operator>,
    },
    /// The clock reached [`next_deadline`](crate::Participant::next_deadline).
    Tick,
}

/// An action that the driver must perform. At most one resource call per branch is under way: the next is requested
/// only after the last one completed.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Effect {
    /// Connect, and send this as the first message. The driver adds whether its resource supports presumed commit.
    Hello(Hello),
    /// Send on the current session.
    Send(ToCoordinator),
    /// Call the resource: validate, hold, append PREPARED, force (P6), or say NO or READ_ONLY (P4, P5).
    Prepare(Branch),
    /// Call the resource: apply, append effect and COMMITTED, release (P12).
    Commit(Xid),
    /// Call the resource: append ABORTED, then release (P10). Under presumed commit, also force it (P23).
    Abort(Xid),
    /// Call the resource: append HEURISTIC_COMMIT or HEURISTIC_ABORT, force, then apply or release (P14).
    Resolve {
        /// The branch.
        xid: Xid,
        /// COMMIT or ABORT.
        what: Decision,
        /// Who and why.
        by: Operator,
    },
    /// Call the resource: append FORGOTTEN, force (P19).
    Forget(Xid),
    /// Like `Forget`, but ordered by this operator.
    ForgetByHand(Xid, Operator),
    /// Tell the resource that a low-water mark rose: a lazy FLOOR record; tombstones below may go (section 6).
    Floor {
        /// The coordinator lineage.
        lineage: Lineage,
        /// The new low-water mark.
        floor: Floor,
    },
    /// Answer an operator's [`Event::Resolve`].
    Answer {
        /// The request that is answered.
        request: u64,
        /// `Ok`: durable and done.
        result: Result<(), Refusal>,
    },
    /// Report a problem to operators.
    Alarm(Alarm),
}

/// Why an operator's decision was refused (P14, P21).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Refusal {
    /// No branch of that xid is known here.
    NotFound,
    /// The branch is not PREPARED but in this state.
    NotPrepared(BranchState),
    /// This other attempt of the transaction is prepared or has an effect here.
    OtherAttempt(Xid),
    /// The coordinator answered PENDING, or a decision that has now been carried out.
    Answered(ResolveState),
    /// The branch has no heuristic, or a coordinator may still send FORGET.
    Kept(ManualDecisionState),
    /// [`MAX_QUESTIONS`](super::MAX_QUESTIONS) branches already wait for the coordinator's answer.
    TooManyQuestions,
}

/// A problem that operators should know about. Its code is stable.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Alarm {
    /// The kind of problem.
    pub code: AlarmCode,
    /// The branch, if it is about one.
    pub xid: Option<Xid>,
    /// A description in one sentence.
    pub detail: &'static str,
}

/// The kinds of alarm of a participant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum AlarmCode {
    /// A branch is in doubt for longer than `in_doubt_alarm_ms` (P13); once per branch and start.
    InDoubtTooLong,
    /// COMMIT for a branch that should be known here and is not (P8).
    LostState,
    /// The same xid with another operation or transaction id (P21).
    OperationDiffers,
    /// Both COMMIT and ABORT arrived for one branch, which violates S4 (P21).
    ContraryDecision,
    /// A message that fits no row (P21).
    UnexpectedMessage,
    /// More than `MAX_LINEAGES` coordinator lineages: low-water mark and position of the newest
    /// are not kept.
    TooManyLineages,
}

impl AlarmCode {
    /// All kinds.
    pub const ALL: [Self; 6] = [
        Self::InDoubtTooLong,
        Self::LostState,
        Self::OperationDiffers,
        Self::ContraryDecision,
        Self::UnexpectedMessage,
        Self::TooManyLineages,
    ];

    /// The stable code.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::InDoubtTooLong => "IN_DOUBT_TOO_LONG",
            Self::LostState => "LOST_STATE",
            Self::OperationDiffers => "OPERATION_DIFFERS",
            Self::ContraryDecision => "CONTRARY_DECISION",
            Self::UnexpectedMessage => "UNEXPECTED_MESSAGE",
            Self::TooManyLineages => "TOO_MANY_LINEAGES",
        }
    }
}
