//! Decides whether an admin command is allowed in the present state.
//!
//! [`judge`] is the whole table (protocol.md, section 11). Each refusal gives the reason and what to do instead. No command
//! commits an undecided transaction or aborts a committed one.

mod states;

use alloc::format;
use alloc::string::String;
use core::fmt;

pub use states::*;

/// A command and the state of its subject: one cell of the table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Case {
    /// Abort an undecided transaction.
    Abort(AttemptState),
    /// Send COMMIT again now.
    Retry(AttemptState),
    /// Stop repeating COMMIT.
    Pause(AttemptState),
    /// Resume repeating COMMIT.
    Resume(AttemptState),
    /// Let a heuristic be forgotten.
    Forget(HeuristicState),
    /// Decide an attempt whose record does not decode.
    Decide(RecordState),
    /// Take new work again, although the end of the log was lost.
    ClearSuspect(LogState),
    /// Refuse new work.
    Drain(DrainState),
    /// Accept new work again.
    Undrain(DrainState),
    /// Take the name from a participant that will not come back.
    Retire(NameState),
    /// Change the retention limits.
    Retain(RetentionState),
    /// Mark the quarantined records that show no attempt as needing no operator.
    Dismiss(QuarantineState),
    /// Commit or abort a prepared branch manually, at its participant (P14).
    Resolve(ResolveState),
    /// Forget a heuristic at its participant, because no coordinator can send FORGET (P19).
    ForgetBranch(ManualDecisionState),
}

impl Case {
    /// The names of the command and the state, as in the table of section 11.
    #[must_use]
    pub fn words(self) -> (String, String) {
        let text = format!("{self:?}");
        let words = text.trim_end_matches(')').split_once('(');
        words.map_or_else(Default::default, |(command, state)| {
            (command.into(), state.into())
        })
    }

    /// The same command, with the state that results from carrying it out.
    #[must_use]
    pub const fn after(self) -> Self {
        match self {
            Self::Abort(_) => Self::Abort(AttemptState::Aborting),
            Self::Retry(_) => Self::Retry(AttemptState::Committing),
            Self::Pause(_) => Self::Pause(AttemptState::Paused),
            Self::Resume(_) => Self::Resume(AttemptState::Committing),
            Self::Forget(_) => Self::Forget(HeuristicState::Forgetting),
            Self::Decide(_) => Self::Decide(RecordState::Decided),
            Self::ClearSuspect(_) => Self::ClearSuspect(LogState::Whole),
            Self::Drain(_) => Self::Drain(DrainState::Drained),
            Self::Undrain(_) => Self::Undrain(DrainState::Open),
            Self::Retire(_) => Self::Retire(NameState::Unknown),
            Self::Retain(_) => Self::Retain(RetentionState::Same),
            Self::Dismiss(_) => Self::Dismiss(QuarantineState::Nothing),
            Self::Resolve(_) => Self::Resolve(ResolveState::NotPrepared),
            Self::ForgetBranch(_) => Self::ForgetBranch(ManualDecisionState::NotByHand),
        }
    }
}

/// Why a command is refused, and what to do instead.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Denial {
    /// A stable code in upper snake case.
    pub code: &'static str,
    /// The reason, as a clause.
    pub why: &'static str,
    /// What to do instead, as a clause.
    pub instead: &'static str,
}

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.why, self.instead)
    }
}

impl fmt::Debug for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code)
    }
}

const fn deny(code: &'static str, why: &'static str, instead: &'static str) -> Result<(), Denial> {
    Err(Denial { code, why, instead })
}

/// The table: whether a command may be carried out in this state.
///
/// # Errors
/// The [`Denial`]; nothing changes then.
pub const fn judge(case: Case) -> Result<(), Denial> {
    match case {
        Case::Abort(at) => abort(at),
        Case::Retry(AttemptState::Paused) => deny(
            "PAUSED",
            "an operator paused the retries of its COMMIT",
            "resume it, which sends COMMIT at once",
        ),
        Case::Pause(AttemptState::Paused) => deny(
            "PAUSED",
            "it is already paused",
            "resume it when the participant is ready",
        ),
        Case::Resume(AttemptState::Committing) => {
            deny("NOT_PAUSED", "it is not paused", "to send COMMIT now, retry it")
        }
        Case::Retry(at) | Case::Pause(at) | Case::Resume(at) => delivery(at),
        Case::Forget(at) => forget(at),
        Case::Decide(RecordState::Quarantined) | Case::ClearSuspect(LogState::Suspect) => Ok(()),
        Case::Decide(RecordState::Legible) => deny(
            "NOT_QUARANTINED",
            "no quarantined record can belong to this attempt",
            "no command is needed, because its participants get the decision when they ask",
        ),
        Case::Decide(RecordState::Decided) => deny(
            "ALREADY_RESOLVED",
            "an operator has already decided this attempt",
            "there is nothing left to do; its participants get the decision when they ask",
        ),
        Case::ClearSuspect(LogState::Whole) => deny(
            "NOT_SUSPECT",
            "the log is not SUSPECT",
            "there is nothing to clear",
        ),
        Case::Drain(DrainState::Open) | Case::Undrain(DrainState::Drained) => Ok(()),
        Case::Drain(DrainState::Unknown)
        | Case::Undrain(DrainState::Unknown)
        | Case::Retire(NameState::Unknown) => NO_PARTICIPANT,
        Case::Drain(DrainState::Drained) => deny(
            "ALREADY_DRAINED",
            "it is already drained",
            "wait until nothing is in progress, or undrain it",
        ),
        Case::Undrain(DrainState::Open) => {
            deny("NOT_DRAINED", "it is not drained", "there is nothing to undo")
        }
        Case::Retire(NameState::Away) | Case::Dismiss(QuarantineState::Waiting) => Ok(()),
        Case::Retain(RetentionState::Other) => Ok(()),
        Case::Retain(RetentionState::Same) => deny(
            "SAME_RETENTION",
            "these retention settings are already in use",
            "change the configuration first",
        ),
        Case::Dismiss(QuarantineState::Nothing) => deny(
            "NOTHING_TO_DISMISS",
            "only a corrupt record that names no attempt can be dismissed, and there is none",
            "decide each record that names an attempt",
        ),
        Case::Retire(NameState::Joined) => deny(
            "PARTICIPANT_JOINED",
            "the participant is connected",
            "drain it, wait until it has nothing in progress, and stop it first",
        ),
        Case::Resolve(at) => resolve(at),
        Case::ForgetBranch(at) => forget_branch(at),
    }
}

const NO_PARTICIPANT: Result<(), Denial> = deny(
    "PARTICIPANT_UNKNOWN",
    "no participant has this name",
    "list the participants to find the right name",
);

const fn abort(at: AttemptState) -> Result<(), Denial> {
    match at {
        AttemptState::Preparing => Ok(()),
        AttemptState::NotRunning => NOT_RUNNING,
        AttemptState::Deciding | AttemptState::Committing | AttemptState::Paused => deny(
            "DECIDED_COMMIT",
            "all votes are in, and the decision is COMMIT",
            "let it finish, then reverse it with another transaction",
        ),
        AttemptState::Aborting => deny(
            "ALREADY_ABORTING",
            "it is being aborted",
            "there is nothing left to do",
        ),
    }
}

const NOT_RUNNING: Result<(), Denial> = deny(
    "NOT_RUNNING",
    "it has finished, or never ran on this coordinator",
    "look up its outcome",
);

/// Only a COMMIT that is being delivered can be repeated or held back.
const fn delivery(at: AttemptState) -> Result<(), Denial> {
    match at {
        AttemptState::NotRunning => NOT_RUNNING,
        AttemptState::Preparing => deny(
            "NOT_DECIDED",
            "it is not decided yet, and a disconnected participant gets PREPARE when it reconnects",
            "wait for the deadline, or abort it",
        ),
        AttemptState::Deciding | AttemptState::Aborting => deny(
            "BEING_DECIDED",
            "its decision is being written to disk",
            "check its state again in a moment",
        ),
        AttemptState::Committing | AttemptState::Paused => Ok(()),
    }
}

const fn forget(at: HeuristicState) -> Result<(), Denial> {
    match at {
        HeuristicState::Harmless
        | HeuristicState::Damage
        | HeuristicState::Hazard
        | HeuristicState::Forgetting => Ok(()),
        HeuristicState::Nothing => deny(
            "NO_HEURISTIC",
            "this branch has no known heuristic",
            "list the heuristics to find the right branch",
        ),
        HeuristicState::Undecided => deny(
            "NOT_DECIDED",
            "its transaction is not decided yet, so it is not known whether this is a heuristic mismatch",
            "check again after the decision",
        ),
    }
}

const NO_BRANCH: Result<(), Denial> = deny(
    "BRANCH_UNKNOWN",
    "this participant does not know the branch",
    "list its branches to find the right one",
);

const fn forget_branch(at: ManualDecisionState) -> Result<(), Denial> {
    match at {
        ManualDecisionState::Foreign => Ok(()),
        ManualDecisionState::Unknown => NO_BRANCH,
        ManualDecisionState::NotByHand => deny(
            "NOT_BY_HAND",
            "this branch was not decided manually, or is already forgotten",
            "there is nothing to forget",
        ),
        ManualDecisionState::Away => deny(
            "COORDINATOR_AWAY",
            "no coordinator is connected, and the branch's coordinator must learn of the manual decision if it comes back",
            "start that coordinator or, if its log is lost, its replacement",
        ),
        ManualDecisionState::Home => deny(
            "COORDINATOR_KNOWS",
            "the connected coordinator knows this branch",
            "forget it there with `covenant heuristic forget`",
        ),
    }
}

const fn resolve(at: ResolveState) -> Result<(), Denial> {
    match at {
        ResolveState::ToldUnknown | ResolveState::Silence => Ok(()),
        ResolveState::Unknown => NO_BRANCH,
        ResolveState::NotPrepared => deny(
            "NOT_PREPARED",
            "the branch is not waiting for a decision",
            "there is nothing to resolve",
        ),
        ResolveState::OtherAttempt => deny(
            "OTHER_ATTEMPT",
            "another attempt of its transaction is prepared or has taken effect at this participant",
            "abort this attempt",
        ),
        ResolveState::ToldCommit => deny(
            "COORDINATOR_SAYS_COMMIT",
            "the coordinator answers COMMIT",
            "that answer has just committed the branch, so nothing is left to do",
        ),
        ResolveState::ToldAbort => deny(
            "COORDINATOR_SAYS_ABORT",
            "the coordinator answers ABORT",
            "that answer has just aborted the branch, so nothing is left to do",
        ),
        ResolveState::ToldPending => deny(
            "COORDINATOR_SAYS_PENDING",
            "the coordinator answers that it has not decided",
            "wait for the deadline, or abort the transaction at the coordinator",
        ),
    }
}

#[cfg(test)]
mod tests;
