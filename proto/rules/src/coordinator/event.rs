//! The coordinator's interface: the events that it takes and the effects that it returns.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::{Execute, Order, RequestId, SessionId, View};
use crate::orders::Denial;
use crate::{
    AbortReason, Hello, Lsn, Millis, Name, Operator, Outcome, Quarantined, Record, ToCoordinator,
    ToParticipant, TransactionId, UnixMillis, Xid,
};

/// Everything that can happen to the coordinator.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Event {
    /// The wall clock, reported from time to time. It is used for recorded times, R5 and retention, never for
    /// deadlines.
    Clock(UnixMillis),
    /// A caller runs a transaction, or asks for its outcome again.
    Execute {
        /// Comes back in the reply.
        request: RequestId,
        /// What to run.
        execute: Execute,
        /// The archived outcome of this id, if any.
        known: Option<Arc<Outcome>>,
    },
    /// A caller asks for an outcome.
    Get {
        /// Comes back in the reply.
        request: RequestId,
        /// The caller's id.
        transaction_id: TransactionId,
        /// When the caller first used the id, if it still knows.
        created: Option<UnixMillis>,
        /// The archived outcome of this id, if any.
        known: Option<Arc<Outcome>>,
    },
    /// A caller or an operator aborts an undecided transaction.
    Abort {
        /// Comes back in the reply.
        request: RequestId,
        /// The caller's id.
        transaction_id: TransactionId,
        /// When the caller first used the id, if it still knows.
        created: Option<UnixMillis>,
        /// The reason that is stored, if the transaction is running.
        by: AbortReason,
        /// The archived outcome of this id, if any.
        known: Option<Arc<Outcome>>,
    },
    /// A participant connected and said Hello.
    Joined {
        /// The new session.
        session: SessionId,
        /// The participant's Hello.
        hello: Hello,
    },
    /// The session ended.
    Left(SessionId),
    /// A participant sent a message.
    Message {
        /// The session on which it arrived.
        session: SessionId,
        /// The message.
        message: ToCoordinator,
        /// The archived outcome of the message's attempt, if [`super::Coordinator::wants_archive`] asked for it.
        known: Option<Arc<Outcome>>,
    },
    /// An operator runs an admin command.
    Operate {
        /// Comes back in the reply.
        request: RequestId,
        /// The command.
        order: Order,
        /// Who and why.
        by: Operator,
    },
    /// The caller stopped waiting: it hung up, or its own deadline passed. This frees its place among the attached
    /// callers and changes nothing else.
    CallerLeft {
        /// The abandoned request.
        request: RequestId,
        /// The id in that request.
        transaction_id: TransactionId,
    },
    /// An archived outcome does not decode. It stays in the archive, and its id and attempt get UNKNOWN (Q5, R3). The
    /// driver reports this before the event that needed the outcome.
    Quarantined(Quarantined),
    /// All records up to this one are forced.
    Durable(Lsn),
    /// Time passed.
    Tick,
}

/// An action that the driver must perform for the coordinator.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Effect {
    /// Append the record as this LSN; with `force`, force it at once. LSNs come without gaps, in order.
    Append {
        /// The record's number.
        lsn: Lsn,
        /// What to store.
        record: Record,
        /// Whether to force the log at once.
        force: bool,
    },
    /// Send on a session, in order.
    Send {
        /// The session.
        session: SessionId,
        /// The message.
        message: ToParticipant,
    },
    /// Answer a caller.
    Reply {
        /// The request that is answered.
        request: RequestId,
        /// The answer.
        reply: Reply,
    },
    /// The session is accepted: Welcome is the first thing sent on it.
    Welcome(SessionId),
    /// The session is refused and ends.
    RefuseJoin(SessionId, JoinRefusal),
    /// The session was replaced by a newer one of the same participant and ends.
    Replaced(SessionId),
    /// Replay is over and the new incarnation is durable.
    Serving,
    /// The transaction is finished: store its outcome in the archive.
    Archive(Arc<Outcome>),
    /// Delete the outcomes whose max(created, decided) is below this time. RETAINED is already durable.
    Expire(UnixMillis),
    /// The state of this attempt changed: notify its watchers.
    Changed(Xid),
    /// Report a problem to operators.
    Alarm(Alarm),
}

/// The answer to a call.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Reply {
    /// The current outcome, branches and heuristic of the transaction.
    Transaction(Box<View>),
    /// The call ran nothing.
    Refused(Refusal),
    /// FORGET is durable.
    Forgotten,
    /// The command is durable, and carried out.
    Done,
}

/// Why a call ran nothing.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Refusal {
    /// Replay is not over.
    Recovering,
    /// The id is known with another fingerprint.
    OtherContent,
    /// `created` lies further ahead of the coordinator's clock than the bound (R5).
    CreatedAhead {
        /// The request's `created`.
        created: UnixMillis,
        /// The coordinator's clock.
        now: UnixMillis,
        /// The bound.
        max_ahead_ms: Millis,
    },
    /// No participant holds this name (R6).
    ParticipantUnknown(Name),
    /// A bound is reached.
    Exhausted {
        /// Its name in [`crate::Limits`].
        bound: &'static str,
        /// Its value.
        value: u64,
    },
    /// An operator has drained this participant, or with `None` the whole coordinator.
    Drained(Option<Name>),
    /// An admin command that may not be given in this state.
    Denied(Denial),
}

impl Refusal {
    /// The refusal when `max_attached_callers` is reached.
    pub(super) fn attached_callers(max: usize) -> Self {
        Self::Exhausted {
            bound: "max_attached_callers",
            value: max as u64,
        }
    }
}

/// Why a session was refused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum JoinRefusal {
    /// Replay is not over; the participant should reconnect.
    Recovering,
    /// Another lineage of this name is joined and alive, or an XA resource has the name (X1).
    OtherLineageJoined,
    /// A newer session of the same participant is joined.
    Outdated,
    /// A later start of this data directory, or another one with the same counter, joined before: this is a copy.
    IncarnationConflict,
    /// The participant has lost an attempt that it acknowledged: a backup or an older copy was put back.
    RolledBack,
    /// The bound `max_participants` is reached.
    TooManyParticipants,
}

/// A problem that operators should know about. Its code is stable.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Alarm {
    /// The kind of problem.
    pub code: AlarmCode,
    /// The participant that caused it, if any.
    pub participant: Option<Name>,
    /// The attempt it is about.
    pub xid: Option<Xid>,
}

/// The alarms of the coordinator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum AlarmCode {
    /// A branch voted, and then voted otherwise (C2).
    ContraryVote,
    /// A vote, ACK or LOST_STATE that fits no row (C15).
    FitsNoRow,
    /// A YES voter does not know its branch any more (C12).
    LostState,
    /// A YES voter's name is held by another lineage (C12).
    LineageChanged,
    /// A message about an attempt of a lineage that is not this log's (Q2, section 8).
    ForeignLineage,
    /// An attempt that this log never minted (Q4).
    NeverMinted,
    /// A heuristic differs from the decision (C13).
    HeuristicDamage,
    /// A participant joined with an older incarnation than before, or with the same counter and other bits: its data
    /// directory was copied, or an older copy was put back (section 8).
    IncarnationConflict,
    /// A participant has lost an attempt that it acknowledged: a backup or an older copy was put back (section 8).
    RolledBack,
    /// A participant or the data directory knows a position beyond this log's end (section 5).
    Suspect,
    /// A heuristic was not recorded because of the bound `max_heuristics`.
    TooManyHeuristics,
    /// An attempt under presumed commit has no record, and may not be presumed committed (Q9).
    NotPresumed,
}

impl AlarmCode {
    /// Every code.
    pub const ALL: [Self; 12] = [
        Self::ContraryVote,
        Self::FitsNoRow,
        Self::LostState,
        Self::LineageChanged,
        Self::ForeignLineage,
        Self::NeverMinted,
        Self::HeuristicDamage,
        Self::IncarnationConflict,
        Self::RolledBack,
        Self::Suspect,
        Self::TooManyHeuristics,
        Self::NotPresumed,
    ];

    /// The stable code.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ContraryVote => "CONTRARY_VOTE",
            Self::FitsNoRow => "FITS_NO_ROW",
            Self::LostState => "LOST_STATE",
            Self::LineageChanged => "LINEAGE_CHANGED",
            Self::ForeignLineage => "FOREIGN_LINEAGE",
            Self::NeverMinted => "NEVER_MINTED",
            Self::HeuristicDamage => "HEURISTIC_DAMAGE",
            Self::IncarnationConflict => "INCARNATION_CONFLICT",
            Self::RolledBack => "STATE_ROLLED_BACK",
            Self::Suspect => "SUSPECT",
            Self::TooManyHeuristics => "TOO_MANY_HEURISTICS",
            Self::NotPresumed => "NOT_PRESUMED",
        }
    }
}
