//! Sorts the answers of transactions and actions into classes (G5), and applies them and completions (G9) to a saga.

use covenant_proto::v1::{
    ActionAnswer, ActionOutcome, SagaNoteKind as Note, SagaProblem, StepKind, StepState,
};
use covenant_rules::coordinator::View;
use covenant_rules::{AbortReason, Millis, Name, NoReason, OutcomeKind};

use crate::{Answer, Key, MAX_RESULT_BYTES, Refusal, Saga};

/// After a start, participants and services get this long to join before an interrupted step is tried again.
pub(crate) const REJOIN_MS: Millis = 1_000;

impl From<&View> for Answer {
    fn from(view: &View) -> Self {
        let unknown = |why: &str| Self::Unknown(format!("{}: {why}", view.transaction_id));
        let mut branches = view.branches.iter();
        if branches.any(|branch| branch.heuristic.is_some() && branch.damage != Some(false)) {
            return unknown("a branch was lost, or decided manually against the outcome");
        }
        match (view.outcome, &view.aborted) {
            (OutcomeKind::Committed, _) => Self::Done(Vec::new()),
            (OutcomeKind::Aborted, Some(AbortReason::VoteNo(name, no))) => {
                let why = format!("{name}: {}: {}", no.code, no.detail);
                match &*no.code {
                    "RESOURCE_EXHAUSTED" | "CONFLICT" | NoReason::BELOW_FLOOR => {
                        Self::Aborted(why, Some(name.clone()))
                    }
                    _ => Self::Refused(why),
                }
            }
            (OutcomeKind::Aborted, Some(reason)) => match view.missing_votes.first() {
                Some(name) => Self::Aborted(format!("{name} did not vote in time"), Some(name.clone())),
                None => Self::Aborted(reason.code().to_owned(), None),
            },
            (_, Some(reason)) if reason.is_duplicate() => {
                unknown("an earlier run of this id took effect at a participant")
            }
            _ => unknown("the coordinator's log does not show its outcome; ask its participants"),
        }
    }
}

impl From<ActionAnswer> for Answer {
    fn from(answer: ActionAnswer) -> Self {
        match (answer.outcome(), answer.result.len()) {
            (ActionOutcome::Done, ..=MAX_RESULT_BYTES) => Self::Done(answer.result.to_vec()),
            (ActionOutcome::Done, bytes) => Self::Unknown(format!(
                "it is reported done, but its result has {bytes} bytes; the bound is {MAX_RESULT_BYTES}"
            )),
            (ActionOutcome::Accepted, _) => Self::Accepted,
            (ActionOutcome::Refused, _) => Self::Refused(answer.reason),
            (ActionOutcome::Cancelled, _) => Self::Cancelled,
            (ActionOutcome::NotDone, _) => Self::NotDone(answer.reason, None),
            (ActionOutcome::Impossible, _) => Self::Impossible(answer.reason),
            (ActionOutcome::Unknown, _) => Self::Unknown(answer.reason),
            (ActionOutcome::Unspecified, _) => Self::Unknown("the service's answer has no outcome".into()),
        }
    }
}

impl Saga {
    /// The run that waits for this call's answer. `None` if a completion arrived first.
    pub(crate) fn awaiting(&self, key: &Key) -> Option<usize> {
        let at = self.find(key.step, key.undo)?;
        (self.run(at).state() == StepState::Running && self.run(at).attempt == key.attempt).then_some(at)
    }

    pub(crate) fn answer(&mut self, at: usize, answer: Answer) {
        let is_action = self.action(at).is_some();
        // A run that may not fail was only asked for its outcome, and is not given up (G7).
        let is_outcome = matches!(answer, Answer::Accepted | Answer::Refused(_) | Answer::Cancelled);
        let was_asked = is_outcome && !self.may_fail(at) && std::mem::take(&mut self.edit(at).cancelling);
        match answer {
            Answer::Cancelled if was_asked => {
                let why = "its last try had no effect, as the service says";
                self.refused(at, SagaProblem::Exhausted, why);
            }
            Answer::Done(result) => {
                let result = if self.polls(at) {
                    self.polled_result(at, &result)
                } else {
                    result
                };
                let why = if self.is_compensating() && !self.run(at).undo {
                    "after the saga had begun to compensate"
                } else {
                    ""
                };
                self.note(Some(at), Note::Done, why);
                self.edit(at).uncertain = false;
                self.done(at, result);
            }
            Answer::Accepted => self.accepted(at),
            Answer::Refused(why) if !is_action && !self.may_fail(at) && self.deserves_another_try(at) => {
                self.edit(at).spent = true;
                self.note(Some(at), Note::Refused, &why);
                self.pause(at);
            }
            Answer::Refused(why) => self.refused(at, SagaProblem::Refused, &why),
            Answer::Cancelled if self.run(at).undo => {
                let why = "the service does not know the step as done, and undid nothing; was its database replaced?";
                self.refused(at, SagaProblem::BarrierLost, why);
            }
            Answer::Cancelled => self.refused(at, SagaProblem::Refused, "it is cancelled at the service"),
            Answer::Aborted(why, blamed) => {
                self.edit(at).spent = true;
                self.not_done(at, &why, blamed);
            }
            Answer::NotDone(why, blamed) => self.not_done(at, &why, blamed),
            Answer::Deferred(why) => {
                self.note(Some(at), Note::NotDone, &why);
                self.answer(at, Answer::Interrupted);
            }
            Answer::Interrupted => {
                // A try that began after the deadline counts, or the saga could never get stuck during a drain.
                let is_free = self.run(at).at_unix_ms < self.deadline(at);
                let run = self.edit(at);
                (run.tries, run.uncertain) = (run.tries.saturating_sub(is_free.into()), is_action);
                self.wait(at, REJOIN_MS);
            }
            Answer::Unknown(why) => {
                self.edit(at).uncertain = true;
                if is_action {
                    self.note(Some(at), Note::Unknown, &why);
                    self.pause(at);
                } else {
                    // A retry is useless: the coordinator would give the same answer.
                    self.stick(at, SagaProblem::OutcomeUnknown, &why);
                }
            }
            Answer::Impossible(why) => self.stick(at, SagaProblem::Impossible, &why),
            Answer::RetryAfter(_, answer) => self.answer(at, *answer),
        }
    }

    /// A participant that has just come back may still hold what the aborted try reserved, and refuse for that (G5).
    fn deserves_another_try(&self, at: usize) -> bool {
        let (last, attempts) = (self.notes(at).next_back(), self.step(at).attempts);
        let has_room = (attempts == 0 || self.run(at).tries < attempts)
            && self.now + self.backoff(at) < self.deadline(at);
        has_room && last.is_some_and(|note| note.kind() == Note::NotDone)
    }

    pub(crate) fn done(&mut self, at: usize, result: Vec<u8>) {
        self.set(at, StepState::Done);
        self.edit(at).abandoned = false;
        if self.action(at).is_some() {
            self.edit(at).result = if self.run(at).undo { Vec::new() } else { result };
        }
        if self.is_compensating() && self.is_final(at) {
            let step = self.step(at);
            let kind = if step.kind() == StepKind::Pivot {
                "pivot"
            } else {
                "step"
            };
            let why = format!(
                "the {kind} {} took effect after the saga had begun to compensate, and has no undo",
                step.name
            );
            self.halt(SagaProblem::LatePivot, &why);
        }
    }

    fn accepted(&mut self, at: usize) {
        self.set(at, StepState::Accepted);
        self.edit(at).uncertain = true;
        if !self.run(at).cancelling {
            self.note(Some(at), Note::Accepted, "");
        } else if self.is_final(at) || self.unrecorded_behind(at).is_some() {
            let why = "the service has neither completed nor withdrawn it";
            self.stick(at, SagaProblem::OutcomeUnknown, why);
        } else {
            let why = "the service cannot withdraw it, so the saga waits for its completion";
            self.note(Some(at), Note::Accepted, why);
            self.edit(at).abandoned = true;
            self.compensate(&format!("{} did not complete in time", self.step(at).name));
        }
    }

    fn refused(&mut self, at: usize, problem: SagaProblem, why: &str) {
        let run = self.edit(at);
        (run.spent, run.uncertain, run.abandoned) = (true, false, false);
        run.result.clear();
        if self.may_fail(at) {
            self.note(Some(at), Note::Refused, why);
            self.fail(at, problem, why);
        } else {
            self.stick(at, problem, why);
        }
    }

    fn not_done(&mut self, at: usize, why: &str, blamed: Option<Name>) {
        let mut branches = self.work(at).branches.iter();
        let blamed = blamed.and_then(|name| branches.position(|branch| branch.participant == name.as_str()));
        self.edit(at).blamed = blamed.unwrap_or(0) as u32;
        self.note(Some(at), Note::NotDone, why);
        self.pause(at);
    }

    /// Applies a service's completion of an action, whenever it arrives (G9).
    pub(crate) fn complete(&mut self, key: &Key, answer: Answer) -> Result<(), Refusal> {
        let other = |why: &str| Err(Refusal::OtherState(format!("{key} {why}")));
        let was_sent = |at: &usize| self.action(*at).is_some() && key.attempt <= self.run(*at).attempt;
        let Some(at) = self.find(key.step, key.undo).filter(was_sent) else {
            return other("is not an action that this saga has sent");
        };
        let is_done = match answer {
            Answer::Done(_) => true,
            Answer::Refused(_) => false,
            _ => return other("can only be completed as DONE or REFUSED"),
        };
        let run = self.run(at);
        if key.attempt < run.attempt {
            return if is_done {
                other("was already refused")
            } else {
                Ok(())
            };
        }
        match (run.state(), is_done) {
            (StepState::Done, _) | (StepState::Skipped, false) if run.uncertain => {
                self.edit(at).uncertain = false;
                if let Answer::Done(result) = answer
                    && !key.undo
                    && self.run(at).result.is_empty()
                {
                    self.edit(at).result = result;
                }
                let kind = if is_done { Note::Done } else { Note::Refused };
                self.note(
                    Some(at),
                    kind,
                    "the service reported this after an operator settled the step; the operator's decision stands",
                );
            }
            (StepState::Done, false) if !run.by_hand => return other("was already reported as done"),
            (StepState::Done, _) | (StepState::Failed | StepState::Skipped, false) => {}
            (_, false) if run.spent => {}
            _ => self.answer_completion(at, answer),
        }
        Ok(())
    }
}
