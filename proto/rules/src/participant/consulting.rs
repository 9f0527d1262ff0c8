//! Asks the coordinator before an operator may decide a branch by hand (P14); only UNKNOWN or silence allow it.
//!
//! The question is an ordinary inquiry, and an answered decision is carried out as always; the operator is told so.

use alloc::vec::Vec;
use core::ops::Bound;

use super::{Effect, Participant, Refusal};
use crate::orders::{BranchAt, Case, Denial, judge};
use crate::{BranchState, Decision, Millis, Operator, ToCoordinator, TransactionId, Xid};

/// The most branches that operators ask about at the same time.
pub const MAX_QUESTIONS: usize = 256;

/// An operator who waits for the coordinator's answer.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Question {
    request: u64,
    what: Decision,
    /// `None`: the operator only wants to know whether it might be done.
    by: Option<Operator>,
    /// From here on it is silence.
    until: Millis,
}

/// A branch that waits for a decision, or for FORGET, as operators see it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct OpenBranch {
    /// The attempt.
    pub xid: Xid,
    /// The caller's id.
    pub transaction_id: TransactionId,
    /// PREPARED, RESOLVING, or decided by hand and not forgotten.
    pub state: BranchState,
    /// When it became so, on the machine's clock; 0 if it was so at the start.
    pub since: Millis,
    /// How often the coordinator was asked or told in this session; 0 once it has recorded a report, which is repeated seldom.
    pub attempts: u32,
}

impl Participant {
    /// The branches from this attempt on, `None` for those of which nobody needs to know; in the order of their xids.
    pub fn open_branches(&self, from: Option<Xid>) -> impl Iterator<Item = (Xid, Option<OpenBranch>)> {
        let from = from.map_or(Bound::Unbounded, Bound::Included);
        let range = self.branches.range(from);
        range.map(|(xid, entry)| {
            let state = entry.branch_state();
            let is_open = matches!(
                state,
                BranchState::Prepared
                    | BranchState::Resolving
                    | BranchState::HeuristicCommit
                    | BranchState::HeuristicAbort
            );
            let branch = is_open.then(|| OpenBranch {
                xid,
                transaction_id: entry.transaction_id.clone(),
                state,
                since: entry.since,
                attempts: entry.deliveries,
            });
            (xid, branch)
        })
    }

    pub(super) fn consult(
        &mut self,
        now: Millis,
        request: u64,
        xid: Xid,
        what: Decision,
        by: Option<Operator>,
    ) {
        let refusal = match self.refusal(xid, what) {
            None if self.questions.contains_key(&xid) => Some(Refusal::NotPrepared(BranchState::Resolving)),
            None if self.questions.len() >= MAX_QUESTIONS => Some(Refusal::TooManyQuestions),
            other => other,
        };
        if let Some(refusal) = refusal {
            return self.answer(request, Err(refusal));
        }
        let until = now.saturating_add(self.limits.answer_silence_ms);
        let question = Question {
            request,
            what,
            by,
            until,
        };
        self.questions.insert(xid, question);
        self.send(ToCoordinator::Inquire(xid));
    }

    /// The coordinator answered, or was silent for long enough.
    pub(super) fn consulted(&mut self, xid: Xid, at: BranchAt) {
        if self.questions.is_empty() {
            return;
        }
        let Some(question) = self.questions.remove(&xid) else {
            return;
        };
        match (judge(Case::Resolve(at)), question.by) {
            (Err(_), _) => self.answer(question.request, Err(Refusal::Answered(at))),
            (Ok(()), None) => self.answer(question.request, Ok(())),
            // Judged again: another attempt may have been prepared meanwhile.
            (Ok(()), Some(by)) => self.resolve(question.request, xid, question.what, by),
        }
    }

    /// Questions that nobody answered in time.
    pub(super) fn hear_silence(&mut self, now: Millis) {
        let due = self
            .questions
            .iter()
            .filter(|(_, question)| question.until <= now);
        let due: Vec<Xid> = due.map(|(xid, _)| *xid).collect();
        for xid in due {
            self.consulted(xid, BranchAt::Silence);
        }
    }

    /// When the next question becomes silence.
    pub(super) fn next_silence(&self) -> Option<Millis> {
        self.questions.values().map(|question| question.until).min()
    }

    pub(super) fn answer(&mut self, request: u64, result: Result<(), Refusal>) {
        self.effects.push(Effect::Answer { request, result });
    }
}

impl Refusal {
    /// Why the table refuses it; `None` for what is no state of the branch.
    #[must_use]
    pub fn denial(&self) -> Option<Denial> {
        let at = match self {
            Self::NotFound => BranchAt::Unknown,
            Self::NotPrepared(_) => BranchAt::NotPrepared,
            Self::OtherAttempt(_) => BranchAt::OtherAttempt,
            Self::Answered(at) => *at,
            Self::Kept(at) => return judge(Case::ForgetBranch(*at)).err(),
            Self::TooManyQuestions => return None,
        };
        judge(Case::Resolve(at)).err()
    }
}
