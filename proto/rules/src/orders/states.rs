//! The states by which an order is judged: one enum for each kind of thing that an order can be about.

/// Where a transaction stands, for an order about it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum TransactionAt {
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
    /// The same, and an operator paused it.
    Paused,
}

/// Where the heuristic of a branch stands at its coordinator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum HeuristicAt {
    /// There is none.
    Nothing,
    /// The transaction is not decided yet, so nobody can know whether it is damage.
    Undecided,
    /// It agrees with the decision; the coordinator forgets it by itself.
    Harmless,
    /// It differs from the decision, or that is not known.
    Damage,
    /// The branch's state was lost.
    Hazard,
    /// It may be forgotten already; its participant has not acknowledged that.
    Forgetting,
}

/// What stored bytes that do not decode stand in the way of, for one attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum RecordAt {
    /// Nothing: its participants are answered.
    Legible,
    /// Its decision, perhaps: its participants are told UNKNOWN.
    Quarantined,
    /// An operator decided it.
    Decided,
}

/// Whether the end of the log is there.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum LogAt {
    /// As far as anybody knows.
    Whole,
    /// It was lost (section 5).
    Suspect,
}

/// Whether new work is let in: by the coordinator, or for one participant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum DoorAt {
    /// No participant of that name ever joined.
    Unknown,
    /// It is.
    Open,
    /// An operator drains it.
    Drained,
}

/// Who holds a participant's name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum NameAt {
    /// Nobody ever did, or it was retired.
    Unknown,
    /// A participant with a session.
    Joined,
    /// A participant that is away.
    Away,
}

/// Whether outcomes are kept as the order says.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum KeptAt {
    /// They are.
    Same,
    /// They are kept otherwise.
    Other,
}

/// Whether a record that does not decode and shows no attempt waits for an operator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum NamelessAt {
    /// There is none, or an operator dismissed it.
    Nothing,
    /// One does.
    Waiting,
}

/// Where a branch stands at its participant, and what the coordinator answers about it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum BranchAt {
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

/// Where a branch that was decided by hand stands at its participant, for an order to forget it there.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ByHandAt {
    /// No such branch is known here.
    Unknown,
    /// Nobody decided it by hand, or it is forgotten already.
    NotByHand,
    /// No coordinator is joined: the one that will say FORGET may come back.
    Away,
    /// The coordinator that is joined has the log of the attempt: it says FORGET.
    Home,
    /// The coordinator that is joined has another log, and can never say FORGET.
    Foreign,
}
