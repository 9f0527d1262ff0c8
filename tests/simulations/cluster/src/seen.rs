//! The observations that checkers get: what each node wrote, lost, sent and received, and what callers were told.

use covenant_ledger::simulated::{Shown, SimulatedLedger};
use covenant_rules::coordinator::{Refusal, View};
use covenant_rules::{
    Floor, Incarnation, Lineage, Outcome, Record, ToCoordinator, ToParticipant, TransactionId, UnixMillis,
    Xid,
};

use crate::node::{Micros, Node};

/// A participant's number.
type Who = usize;

/// One observation. A participant is named by its number, by the lineage of its log, or by both.
pub(crate) enum Seen<'a> {
    CoordinatorStarted(Lineage, Incarnation),
    /// The coordinator's new start is durable.
    Serving,
    /// The coordinator appended a record; it became durable; a crash took it.
    Appended(&'a Record),
    Forced(&'a Record),
    Lost(&'a Record),
    /// The coordinator sent a message; sent a low-water mark; received a message.
    Sent(Who, Lineage, &'a ToParticipant),
    FloorSent(Who, Lineage, Floor),
    Heard(Who, &'a ToCoordinator),
    /// A message of a replaced session reached the coordinator and had this many effects.
    HeardReplaced(usize),
    /// A caller asked to run an id, with this deadline; asked to abort it; was answered; was refused.
    Asked(&'a TransactionId, Micros),
    AbortAsked(&'a TransactionId),
    Told(&'a View),
    Refused(&'a Refusal),
    Archived(&'a Outcome),
    /// Outcomes older than this were removed.
    Expired(UnixMillis),
    /// A participant replayed its disk; nothing of this start is appended yet.
    Replayed(Who, &'a SimulatedLedger),
    /// A participant's new start is durable.
    Joined(Who, Lineage),
    /// A participant appended a record; it became durable; a crash took it.
    Wrote(Who, Lineage, Shown<'a>),
    WroteDurably(Lineage, Shown<'a>),
    Unwrote(Lineage, Shown<'a>),
    /// A participant finished a step that called its resource.
    Stepped(Lineage, &'a SimulatedLedger),
    /// A participant sent a message; received one.
    Said(Who, Lineage, &'a ToCoordinator),
    Received(Lineage, &'a ToParticipant),
    /// A participant received a low-water mark of the coordinator log with the second lineage.
    FloorHeard(Lineage, Lineage, Floor),
    /// An operator decided a branch.
    ByHand(Lineage, Xid),
    Died(Node),
    /// The coordinator lives on, but nothing that it appends from now on will be durable.
    Deposed,
    ForceFailed(Node),
    /// The node's disk is gone for good, and it will have another lineage.
    DiskLost(Node),
    /// A decision record no longer decodes; its envelope may still show the attempt.
    Damaged {
        xid: Xid,
        shows: bool,
    },
    /// The coordinator's log lost forced records; `noted` if its data directory knows.
    TailLost {
        noted: bool,
    },
    /// Any other fault.
    Fault,
}
