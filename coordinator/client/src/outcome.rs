//! Defines the outcome of a transaction. UNKNOWN is a value of its own, so that it cannot be mistaken for a failure.

use std::fmt;

use covenant_proto::v1;
use tonic::Status;

use crate::error::{describe, is_wrong_server};
use crate::{Refusal, View};

/// What a caller is told (section 1, "outcome"). COMMITTED and ABORTED are final.
#[derive(Debug)]
pub enum Outcome {
    /// Final: COMMIT is durable.
    Committed(Box<View>),
    /// Final: ABORT is durable; the view has the reason.
    Aborted(Box<View>),
    /// Not decided, or the decision is not durable yet.
    InProgress(Box<View>),
    /// The outcome is not known. This is neither success nor failure.
    Unknown(Box<Unknown>),
    /// Not committed at this coordinator as of now. The view's `retained_since` says how far back its records go.
    NotFound(Box<View>),
    /// Older than the coordinator's retention: it may have committed or aborted.
    Expired(Box<View>),
}

impl Outcome {
    /// The outcome's name from section 1, in upper case.
    #[must_use]
    pub fn word(&self) -> &'static str {
        match self {
            Self::Committed(_) => "COMMITTED",
            Self::Aborted(_) => "ABORTED",
            Self::InProgress(_) => "IN_PROGRESS",
            Self::Unknown(_) => "UNKNOWN",
            Self::NotFound(_) => "NOT_FOUND",
            Self::Expired(_) => "EXPIRED",
        }
    }

    /// Whether no later answer for this id can differ, until it is EXPIRED.
    #[must_use]
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Committed(_) | Self::Aborted(_))
    }

    /// The coordinator's view of the transaction, if it answered.
    #[must_use]
    pub fn view(&self) -> Option<&View> {
        match self {
            Self::Committed(view)
            | Self::Aborted(view)
            | Self::InProgress(view)
            | Self::NotFound(view)
            | Self::Expired(view) => Some(view),
            Self::Unknown(unknown) => unknown.known.as_ref(),
        }
    }

    /// The participants that have not confirmed the abort. The abort is final, but they may still hold what their
    /// branch reserved.
    #[must_use]
    pub fn unconfirmed_aborts(&self) -> Vec<&str> {
        let branches = self.view().into_iter().flat_map(|view| &view.branches);
        let unconfirmed = branches.filter(|branch| branch.abort_unconfirmed);
        unconfirmed.map(|branch| branch.participant.as_str()).collect()
    }

    /// Converts an answer. A missing or unrecognised outcome becomes UNKNOWN.
    pub(crate) fn from_answer(view: Option<View>) -> Self {
        let Some(view) = view else {
            return Self::unknown(Why::NotUnderstood, None);
        };
        match v1::Outcome::try_from(view.outcome) {
            Ok(v1::Outcome::Committed) => Self::Committed(view.into()),
            Ok(v1::Outcome::Aborted) => Self::Aborted(view.into()),
            Ok(v1::Outcome::InProgress) => Self::InProgress(view.into()),
            Ok(v1::Outcome::NotFound) => Self::NotFound(view.into()),
            Ok(v1::Outcome::Expired) => Self::Expired(view.into()),
            Ok(v1::Outcome::Unknown) => Self::unknown(Why::Said, Some(view)),
            Ok(v1::Outcome::Unspecified) | Err(_) => Self::unknown(Why::NotUnderstood, Some(view)),
        }
    }

    pub(crate) fn unknown(why: Why, known: Option<View>) -> Self {
        Self::Unknown(Box::new(Unknown { why, known }))
    }
}

/// The details of an UNKNOWN outcome.
#[derive(Debug)]
pub struct Unknown {
    /// Why the outcome is unknown.
    pub why: Why,
    /// What the coordinator said, if it answered.
    pub known: Option<View>,
}

/// Why an outcome is UNKNOWN.
#[derive(Debug)]
pub enum Why {
    /// The coordinator answered UNKNOWN: its log is corrupt or younger than the id (R3, R4), or another attempt of the
    /// id took effect at a participant (C8).
    Said,
    /// A send may have arrived and got no answer.
    Unanswered {
        /// The number of tries, including those that did not reach the coordinator.
        sends: u32,
        /// The error of the last try.
        last: Box<Status>,
    },
    /// A send may have arrived and got no answer; a later one was refused. That says nothing of the earlier one.
    RefusedLater(Refusal),
    /// The answer has no outcome, or one that this client does not know.
    NotUnderstood,
}

impl Unknown {
    /// Whether the last send reached a server that does not implement the call, which suggests a wrong address. The
    /// outcome is still UNKNOWN, because only Covenant's own refusal proves that nothing ran (section 7).
    #[must_use]
    pub fn is_wrong_server(&self) -> bool {
        matches!(&self.why, Why::Unanswered { last, .. } if is_wrong_server(last))
    }

    /// What the caller can do without any risk of running the transaction twice.
    #[must_use]
    pub fn safe_next_step(&self) -> &'static str {
        match self.why {
            Why::Said => {
                "ask again for the outcome of the same id; if it stays UNKNOWN, ask the coordinator's operator and look \
                 for the id in the participants' entries. Do not use a new id for the same operation"
            }
            Why::Unanswered { .. } | Why::RefusedLater(_) | Why::NotUnderstood => {
                "ask for the outcome of the same id, or send the same id again with the same created time and the same \
                 branches. Do not use a new id for the same operation"
            }
        }
    }
}

impl fmt::Display for Unknown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.why {
            Why::Said => {
                write!(f, "the coordinator says UNKNOWN")?;
                match self.known.as_ref().map(|view| (&view.reason, &*view.detail)) {
                    Some((Some(reason), _)) => write!(f, " ({}: {})", reason.code, reason.detail),
                    Some((None, "")) | None => Ok(()),
                    Some((None, detail)) => write!(f, ": {detail}"),
                }
            }
            Why::Unanswered { sends, last } => {
                write!(
                    f,
                    "no answer to {sends} send(s); the last one failed with {}",
                    describe(last)
                )
            }
            Why::RefusedLater(refusal) => {
                write!(
                    f,
                    "an earlier send got no answer, and a later one was refused ({refusal})"
                )
            }
            Why::NotUnderstood => write!(f, "the answer has an outcome that this client does not know"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_says_why_the_coordinator_cannot_know() {
        let view = View {
            outcome: v1::Outcome::Unknown.into(),
            detail: "a record is damaged".to_owned(),
            ..View::default()
        };
        let Outcome::Unknown(unknown) = Outcome::from_answer(Some(view)) else {
            panic!("UNKNOWN is UNKNOWN");
        };
        assert!(
            unknown.to_string().ends_with(": a record is damaged"),
            "{unknown}"
        );
    }

    #[test]
    fn an_answer_without_a_known_outcome_is_unknown() {
        let view = |outcome| View {
            outcome,
            ..View::default()
        };
        for answer in [None, Some(view(0)), Some(view(77))] {
            assert_eq!(Outcome::from_answer(answer).word(), "UNKNOWN");
        }
    }
}
