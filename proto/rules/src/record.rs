//! What the coordinator's log stores (section 2), as plain values.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::{
    AbortReason, Decision, Fingerprint, Floor, Heuristic, Incarnation, Lineage, Name, Noted, RetentionLimits,
    Trace, TransactionId, UnixMillis, Vote, Xid,
};

/// Who decided something by hand, and why.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Operator {
    /// The actor's identity; at most 256 bytes.
    pub who: Arc<str>,
    /// The reason given; at most 1024 bytes.
    pub why: Arc<str>,
}

/// An admin command whose only record is CONTROL.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Control {
    /// Abort an attempt that is PREPARING.
    Abort(Xid),
    /// Send COMMIT of an attempt again now.
    Retry(Xid),
    /// Stop repeating COMMIT of an attempt. Inquiries are still answered.
    Pause(Xid),
    /// Resume repeating COMMIT.
    Resume(Xid),
    /// Refuse new work for this participant, or with `None` for all.
    Drain(Option<Name>),
    /// Accept new work again.
    Undrain(Option<Name>),
    /// Take the name from a participant that is gone for good.
    Retire(Name),
    /// Use these retention limits until the next start reads its configuration.
    Retain(RetentionLimits),
    /// Mark the quarantined records that show no attempt as needing no operator. What they may hide stays UNKNOWN.
    Dismiss,
}

impl Control {
    /// The attempt that it is about.
    #[must_use]
    pub fn xid(&self) -> Option<Xid> {
        match self {
            Self::Abort(xid) | Self::Retry(xid) | Self::Pause(xid) | Self::Resume(xid) => Some(*xid),
            Self::Drain(_) | Self::Undrain(_) | Self::Retire(_) | Self::Retain(_) | Self::Dismiss => None,
        }
    }
}

/// One branch in a decision record.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct BranchRecord {
    /// Whose branch.
    pub participant: Name,
    /// The lineage that was asked, if it was.
    pub lineage: Option<Lineage>,
    /// The counted vote, if there was one.
    pub vote: Option<Vote>,
    /// The branch's heuristic, once it is forgotten; never `Mixed`.
    pub forgotten: Option<Heuristic>,
    /// The operation of a committed branch, if it is short. A participant that was restored from a backup is corrected
    /// from it.
    pub operation: Noted<Option<Arc<[u8]>>>,
}

/// A decided attempt: the content of COMMIT and ABORT records and of retained outcomes.
///
/// It lists all branches, so that the outcome can be shown in full after a restart. Only YES voters are ever sent a
/// COMMIT.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Outcome {
    /// The attempt.
    pub xid: Xid,
    /// The caller's id.
    pub transaction_id: TransactionId,
    /// The fingerprint of the request; `None` for a fence, which matches everything.
    pub fingerprint: Option<Fingerprint>,
    /// When the caller first used the id.
    pub created: UnixMillis,
    /// When the coordinator decided; never runs backwards within a log.
    pub decided: UnixMillis,
    /// `None`: COMMIT. `Some`: ABORT, and why.
    pub aborted: Option<AbortReason>,
    /// All branches, sorted by participant.
    pub branches: Vec<BranchRecord>,
    /// The forgotten heuristics of all branches, merged.
    pub heuristic: Option<Heuristic>,
    /// The caller's trace context. A COMMIT keeps it until END, for the remaining work.
    pub trace: Trace,
}

impl BranchRecord {
    /// Whether YES is the counted vote.
    #[must_use]
    pub(crate) fn voted_yes(&self) -> bool {
        self.vote == Some(Vote::Yes)
    }
}

impl Outcome {
    /// COMMIT or ABORT.
    #[must_use]
    pub fn decision(&self) -> Decision {
        if self.aborted.is_some() {
            Decision::Abort
        } else {
            Decision::Commit
        }
    }

    /// The YES voters with their lineages: the branches that a COMMIT names (Q1).
    pub fn yes_voters(&self) -> impl Iterator<Item = (&Name, Lineage)> {
        self.branches
            .iter()
            .filter_map(|branch| match (&branch.vote, branch.lineage) {
                (Some(Vote::Yes), Some(lineage)) => Some((&branch.participant, lineage)),
                (Some(Vote::Yes | Vote::No(_) | Vote::ReadOnly) | None, _) => None,
            })
    }

    /// Whether it is a COMMIT that names this lineage as YES voter (Q1).
    #[must_use]
    pub fn commits(&self, lineage: Lineage) -> bool {
        self.aborted.is_none() && self.yes_voters().any(|(_, voter)| voter == lineage)
    }

    /// The time from which retention counts: max(created, decided) (section 6).
    #[must_use]
    pub fn retained_by(&self) -> UnixMillis {
        self.created.max(self.decided)
    }
}

/// The participants of an attempt under presumed commit. While the log has this list, the attempt has not committed.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Collecting {
    /// The attempt.
    pub xid: Xid,
    /// The caller's id.
    pub transaction_id: TransactionId,
    /// When the attempt began.
    pub began: UnixMillis,
    /// Each participant with the only lineage that is asked to prepare. Empty in a checkpoint once all have
    /// acknowledged the abort.
    pub branches: Vec<(Name, Lineage)>,
}

/// A stored record that did not decode. It is kept and shown, and what it may concern gets UNKNOWN (Q5, R3).
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Quarantined {
    /// The attempt, if the envelope still shows it.
    pub xid: Option<Xid>,
    /// The caller's id, if the envelope still shows it.
    pub transaction_id: Option<TransactionId>,
    /// The bytes as they were found.
    pub bytes: Arc<[u8]>,
}

/// One record of the coordinator's log (section 2).
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Record {
    /// **Forced.** The log's birth.
    Lineage {
        /// This log.
        lineage: Lineage,
        /// 5 s before the log was created, for clocks that lag.
        birth: UnixMillis,
        /// Lineages whose records this log continues (a restore).
        former: Vec<Lineage>,
    },
    /// **Forced.** One start.
    Incarnation(Incarnation),
    /// Lazy. A name is now held by this lineage.
    Participant {
        /// The name.
        name: Name,
        /// Its lineage from here on.
        lineage: Lineage,
        /// A mark above every attempt whose COMMIT that lineage acknowledged (section 8).
        acknowledged: Floor,
    },
    /// **Forced** before it is announced. The decision COMMIT (C6).
    Commit(Arc<Outcome>),
    /// **Forced** before callers are told. The decision ABORT (C4).
    Abort(Arc<Outcome>),
    /// Lazy. Every YES voter is resolved (C10).
    End(Xid),
    /// **Forced.** A branch was decided by hand, or its state was lost (C12, C13).
    Heuristic {
        /// The attempt.
        xid: Xid,
        /// Whose branch.
        participant: Name,
        /// The reporting lineage.
        lineage: Lineage,
        /// `Commit`, `Abort` or `Hazard`.
        what: Heuristic,
        /// Whether it differs from the decision; `None` until that is durable or can be presumed.
        damage: Option<bool>,
        /// The outcome, if it had been archived before: the transaction is not finished any more.
        outcome: Option<Arc<Outcome>>,
    },
    /// **Forced.** The heuristic of a branch may be forgotten.
    Forget {
        /// The attempt.
        xid: Xid,
        /// Whose branch.
        participant: Name,
        /// The operator who ordered it; `None` for the automatic FORGET of a heuristic without damage.
        by: Option<Operator>,
    },
    /// Lazy. The branch acknowledged FORGET, or a hazard was cleared by a late ACK.
    ForgetDone {
        /// The attempt.
        xid: Xid,
        /// Whose branch.
        participant: Name,
    },
    /// **Forced.** An operator's decision over a quarantined record (Q1, Q3).
    Resolved {
        /// The attempt.
        xid: Xid,
        /// The answer that participants get from now on.
        decision: Decision,
        /// With COMMIT, the only lineages that are answered COMMIT.
        voters: Vec<Lineage>,
        /// Who and why.
        by: Operator,
    },
    /// **Forced** before any outcome older than this time is deleted (section 6).
    Retained(UnixMillis),
    /// **Forced.** A position beyond this log's end is known: its tail was lost (section 5).
    Suspect {
        /// The participant that knew the position; `None` if the data directory did.
        participant: Option<Name>,
        /// The position.
        position: u64,
    },
    /// **Forced.** An operator cleared SUSPECT. What the lost tail may have held stays unknown.
    SuspectCleared {
        /// When the operator cleared it.
        at: UnixMillis,
        /// The incarnation counter at the clearing. Only earlier starts may have lost records.
        start: u64,
        /// Who and why.
        by: Operator,
    },
    /// **Forced** before it has any effect. An admin command.
    Control {
        /// The command.
        what: Control,
        /// Who and why.
        by: Operator,
    },
    /// **Forced** before PREPARE is sent under presumed commit (C16).
    Collecting(Arc<Collecting>),
    /// Lazy. Every participant has acknowledged the abort of an attempt under presumed commit (C20).
    Settled(Xid),
    /// Only in checkpoints: the attempts of one start that may be presumed committed (Q8).
    Presumable {
        /// The `seq` of the first.
        first: u64,
        /// The last.
        last: Xid,
    },
    /// Only in checkpoints: carries forward a record that did not decode.
    Quarantined(Quarantined),
}

impl Record {
    /// The attempt a record is about, for its envelope.
    #[must_use]
    pub fn xid(&self) -> Option<Xid> {
        match self {
            Self::Commit(outcome) | Self::Abort(outcome) => Some(outcome.xid),
            Self::Collecting(collecting) => Some(collecting.xid),
            Self::End(xid)
            | Self::Settled(xid)
            | Self::Heuristic { xid, .. }
            | Self::Forget { xid, .. }
            | Self::ForgetDone { xid, .. }
            | Self::Resolved { xid, .. } => Some(*xid),
            Self::Quarantined(quarantined) => quarantined.xid,
            Self::Control { what, .. } => what.xid(),
            Self::Lineage { .. }
            | Self::Incarnation(_)
            | Self::Participant { .. }
            | Self::Retained(_)
            | Self::Presumable { .. }
            | Self::Suspect { .. }
            | Self::SuspectCleared { .. } => None,
        }
    }

    /// The operator whose command this records, if any.
    #[must_use]
    pub fn by(&self) -> Option<&Operator> {
        match self {
            Self::Resolved { by, .. } | Self::SuspectCleared { by, .. } | Self::Control { by, .. } => {
                Some(by)
            }
            Self::Forget { by, .. } => by.as_ref(),
            Self::Lineage { .. }
            | Self::Incarnation(_)
            | Self::Participant { .. }
            | Self::Commit(_)
            | Self::Abort(_)
            | Self::End(_)
            | Self::Heuristic { .. }
            | Self::ForgetDone { .. }
            | Self::Retained(_)
            | Self::Suspect { .. }
            | Self::Collecting(_)
            | Self::Settled(_)
            | Self::Presumable { .. }
            | Self::Quarantined(_) => None,
        }
    }

    /// The caller's id a record is about, for its envelope.
    #[must_use]
    pub fn transaction_id(&self) -> Option<&TransactionId> {
        match self {
            Self::Commit(outcome) | Self::Abort(outcome) => Some(&outcome.transaction_id),
            Self::Heuristic { outcome, .. } => outcome.as_ref().map(|outcome| &outcome.transaction_id),
            Self::Collecting(collecting) => Some(&collecting.transaction_id),
            Self::Quarantined(quarantined) => quarantined.transaction_id.as_ref(),
            Self::Lineage { .. }
            | Self::Incarnation(_)
            | Self::Participant { .. }
            | Self::End(_)
            | Self::Forget { .. }
            | Self::ForgetDone { .. }
            | Self::Resolved { .. }
            | Self::Retained(_)
            | Self::Suspect { .. }
            | Self::SuspectCleared { .. }
            | Self::Settled(_)
            | Self::Presumable { .. }
            | Self::Control { .. } => None,
        }
    }
}
