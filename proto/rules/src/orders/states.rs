//! The states that decide whether an admin command is allowed: one enum for each kind of subject.

/// Where a transaction stands, for a command about it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum AttemptState {
    /// It is finished, or never ran here.
    NotRunning,
    /// Votes are awaited.
    Preparing,
    /// COMMIT is being forced.
    Deciding,
    /// ABORT is being forced.
    Aborting,
    /// COMMIT is durable and on its way.
    Committing,
    /// COMMIT is durable, and an operator paused its delivery.
    Paused,
}

/// Where the heuristic of a branch stands at its coordinator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum HeuristicState {
    /// The branch has no heuristic.
    Nothing,
    /// The transaction is not decided yet, so nobody can know whether it is a mismatch.
    Undecided,
    /// It agrees with the decision; the coordinator forgets it by itself.
    Harmless,
    /// It differs from the decision, or that is not known.
    Damage,
    /// The branch's state was lost.
    Hazard,
    /// FORGET is durable, and the participant has not acknowledged it.
    Forgetting,
}

/// Whether a quarantined record may hide the decision of an attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum RecordState {
    /// No record hides it: its participants get their answer.
    Legible,
    /// A record may hide it: its participants are told UNKNOWN.
    Quarantined,
    /// An operator decided the attempt.
    Decided,
}

/// Whether the log has lost its tail.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum LogState {
    /// No loss is known, or an operator has cleared it.
    Whole,
    /// The tail was lost (section 5).
    Suspect,
}

/// Whether new work is accepted, by the whole coordinator or for one participant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum DrainState {
    /// No participant holds that name.
    Unknown,
    /// New work is accepted.
    Open,
    /// An operator drained it: new work is refused.
    Drained,
}

/// Who holds a participant's name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum NameState {
    /// Nobody: the name never joined, or was retired.
    Unknown,
    /// A participant with a session.
    Joined,
    /// A participant that is disconnected.
    Away,
}

/// Whether a command's retention limits equal the current ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum RetentionState {
    /// They are equal.
    Same,
    /// They differ.
    Other,
}

/// Whether a record that does not decode and shows no attempt waits for an operator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum QuarantineState {
    /// No such record exists, or an operator dismissed it.
    Nothing,
    /// Such a record waits.
    Waiting,
}

/// Where a branch stands at its participant, and what the coordinator answers about it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ResolveState {
    /// No such branch is known here.
    Unknown,
    /// It is not PREPARED: nothing waits for a decision.
    NotPrepared,
    /// Another attempt of its transaction is prepared or has its effect here; only for COMMIT.
    OtherAttempt,
    /// PREPARED, and the coordinator answers COMMIT.
    ToldCommit,
    /// PREPARED, and the coordinator answers ABORT.
    ToldAbort,
    /// PREPARED, and the coordinator answers PENDING.
    ToldPending,
    /// PREPARED, and the coordinator answers UNKNOWN.
    ToldUnknown,
    /// PREPARED, and the coordinator does not answer.
    Silence,
}

/// The state of a branch at its participant, for a command to forget its heuristic there.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ManualDecisionState {
    /// No such branch is known here.
    Unknown,
    /// It was not decided manually, or is already forgotten.
    NotByHand,
    /// No coordinator is joined. The one that can send FORGET may come back.
    Away,
    /// The joined coordinator has the attempt's log, and will send FORGET.
    Home,
    /// The joined coordinator has another log, and can never send FORGET.
    Foreign,
}
