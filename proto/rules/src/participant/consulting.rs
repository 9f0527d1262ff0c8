//! Asks the coordinator before an operator may decide a branch by hand (P14); only UNKNOWN or silence allow it.
//!
//! The question is an ordinary inquiry. If the answer is a decision, it is carried out as usual and the operator is
//! told.

use alloc::vec::Vec;
use core::ops::Bound;

use super::{Effect, Participant, Refusal};
use crate::orders::{Case, Denial, ResolveState, judge};
use crate::{BranchState, Decision, Millis, Operator, ToCoordinator, TransactionId, Xid};

/// The most branches that operators ask about at the same time.
pub const MAX_QUESTIONS: usize = 256;

/// An operator's request that waits for the coordinator's answer.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Question {
    request: u64,
    what: Decision,
    /// `None` for a dry run.
    by: Option<Operator>,
    /// From this time on, the coordinator counts as silent.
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
    /// When it became PREPARED, on the machine's clock; 0 if that was before this start.
    pub since: Millis,
    /// How often its vote, inquiry or report was sent in this session; 0 once the coordinator has recorded its report.
    pub attempts: u32,
}

impl Participant {
    /// The branches from `from` on, in xid order. A branch that is not open yields `None`.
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
    pub(super) fn consulted(&mut self, xid: Xid, at: ResolveState) {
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

    /// Treats the questions whose timeout has passed as answered by silence.
    pub(super) fn hear_silence(&mut self, now: Millis) {
        let due = self
            .questions
            .iter()
            .filter(|(_, question)| question.until <= now);
        let due: Vec<Xid> = due.map(|(xid, _)| *xid).collect();
        for xid in due {
            self.consulted(xid, ResolveState::Silence);
        }
    }

    /// When the next question times out.
    pub(super) fn next_silence(&self) -> Option<Millis> {
        self.questions.values().map(|question| question.until).min()
    }

    pub(super) fn answer(&mut self, request: u64, result: Result<(), Refusal>) {
        self.effects.push(Effect::Answer { request, result });
    }
}

impl Refusal {
    /// The matching refusal in the table of section 11; `None` if the branch's state is not the cause.
    #[must_use]
    pub fn denial(&self) -> Option<Denial> {
        let at = match self {
            Self::NotFound => ResolveState::Unknown,
            Self::NotPrepared(_) => ResolveState::NotPrepared,
            Self::OtherAttempt(_) => ResolveState::OtherAttempt,
            Self::Answered(at) => *at,
            Self::Kept(at) => return judge(Case::ForgetBranch(*at)).err(),
            Self::TooManyQuestions => return None,
        };
        judge(Case::Resolve(at)).err()
    }
}
