//! Decides what a saga does next: which steps begin, which are given up, and when it ends (G6 to G8).

use covenant_proto::v1::{SagaNoteKind as Note, SagaProblem, SagaState, StepKind, StepState};
use covenant_rules::{Backoff, Millis, UnixMillis};

use crate::Saga;
use crate::answers::REJOIN_MS;
use crate::definition::stages;
use crate::saga::one_line;

const DEFAULT_ATTEMPTS: u32 = 10;
const DEFAULT_BACKOFF_MS: Millis = 500;
pub(crate) const MAX_DOUBLED_BACKOFF_MS: Millis = 60_000;
const DEFAULT_DEADLINE_MS: Millis = 86_400_000;

fn or_default(given: Millis, default: Millis) -> Millis {
    if given == 0 { default } else { given }
}

impl Saga {
    /// Runs after every change. A run with a call in flight is left alone, because its answer always arrives.
    pub(crate) fn advance(&mut self) {
        if self.is_halted() {
            return self.state = SagaState::Stuck;
        }
        for at in self.runs() {
            self.end_grace_if_due(at);
            self.check_limits(at);
        }
        let (has_ended, end, going) = if self.is_compensating() {
            (self.go_back(), SagaState::Compensated, SagaState::Compensating)
        } else {
            let has_ended = self.go_forward();
            let is_past = self
                .runs()
                .any(|at| self.step(at).kind() == StepKind::MustSucceed);
            let open = if is_past {
                SagaState::ForwardOnly
            } else {
                SagaState::Running
            };
            (has_ended, SagaState::Completed, open)
        };
        let runs = &self.progress.runs;
        let is_stuck = runs.iter().any(|run| run.state() == StepState::Stuck);
        self.state = match (is_stuck, has_ended) {
            (true, _) => SagaState::Stuck,
            (false, true) => end,
            (false, false) => going,
        };
    }

    fn go_forward(&mut self) -> bool {
        let mut stages = stages(self.steps()).into_iter();
        stages.all(|stage| stage.filter(|step| !self.ensure(*step, false)).count() == 0)
    }

    fn go_back(&mut self) -> bool {
        for at in self.runs() {
            let run = self.run(at);
            let is_open = matches!(
                run.state(),
                StepState::Waiting | StepState::Accepted | StepState::Stuck
            );
            if is_open && !run.undo && !run.cancelling && run.problem() != SagaProblem::BarrierLost {
                self.give_up(at, "the saga began to compensate");
            }
        }
        let mut last_first = stages(self.steps()).into_iter().rev();
        let is_undone = last_first.all(|stage| stage.filter(|step| !self.undo(*step)).count() == 0);
        is_undone && !self.progress.runs.iter().any(|run| run.abandoned)
    }

    /// Undoes a step if it is done. Returns whether the steps before it may be undone.
    fn undo(&mut self, step: u32) -> bool {
        let Some(at) = self.find(step, false) else {
            return true;
        };
        match self.run(at).state() {
            StepState::Done => self.step(at).undo.is_none() || self.ensure(step, true),
            StepState::Failed | StepState::Skipped => true,
            _ => self.run(at).abandoned,
        }
    }

    /// Starts the run if it has not started. Returns whether it is done or skipped.
    fn ensure(&mut self, step: u32, undo: bool) -> bool {
        if let Some(at) = self.find(step, undo) {
            return matches!(self.run(at).state(), StepState::Done | StepState::Skipped);
        }
        let at = self.find_or_add(step, undo);
        self.send(at);
        false
    }

    pub(crate) fn send(&mut self, at: usize) {
        if self.hold_back(at) {
            return;
        }
        if let Some(why) = self.missing_result(at) {
            return self.stick(at, SagaProblem::Impossible, &why);
        }
        self.set(at, StepState::Running);
        let (now, is_action) = (self.now, self.action(at).is_some());
        let run = self.edit(at);
        let is_new_id = std::mem::take(&mut run.spent);
        run.attempt += u32::from(is_new_id);
        (run.tries, run.at_unix_ms) = (run.tries.saturating_add(1), now);
        self.change.holds_calls |= is_action || is_new_id;
        self.change.sends.push(at);
    }

    /// Schedules the run's next try. It needs no jitter: the retry budget spreads sagas that failed together.
    pub(crate) fn pause(&mut self, at: usize) {
        self.wait(at, self.backoff(at));
    }

    pub(crate) fn backoff(&self, at: usize) -> Millis {
        let first = or_default(self.step(at).backoff_ms, DEFAULT_BACKOFF_MS);
        let backoff = Backoff {
            base_ms: first,
            cap_ms: first.max(MAX_DOUBLED_BACKOFF_MS),
        };
        backoff.full_pause(self.run(at).tries.saturating_sub(1))
    }

    /// When a waiting run's next try is due. The stored time is too late if the clock has been set back since.
    pub(crate) fn due(&self, at: usize) -> UnixMillis {
        let longest = self.backoff(at).max(REJOIN_MS) + self.longest_wait(at);
        self.run(at).at_unix_ms.min(self.now + longest)
    }

    pub(crate) fn wait(&mut self, at: usize, ms: Millis) {
        self.set(at, StepState::Waiting);
        self.edit(at).at_unix_ms = self.now + ms;
    }

    /// Resets the run's count of tries and restarts its deadline.
    pub(crate) fn renew(&mut self, at: usize) {
        let now = self.now;
        let run = self.edit(at);
        (run.tries, run.since_unix_ms) = (0, now);
    }

    pub(crate) fn deadline(&self, at: usize) -> UnixMillis {
        let limit = or_default(self.step(at).deadline_ms, DEFAULT_DEADLINE_MS);
        self.run(at).since_unix_ms + limit + self.time_to_ask(at)
    }

    fn check_limits(&mut self, at: usize) {
        let run = self.run(at);
        let may_give_up = self.may_fail(at) && !run.cancelling;
        let attempts = match self.step(at).attempts {
            // Asking for an outcome runs nothing, so only the deadline limits it.
            _ if run.cancelling || self.polls(at) => u32::MAX,
            0 if may_give_up => DEFAULT_ATTEMPTS,
            0 => u32::MAX,
            given => given,
        };
        let is_late = self.now >= self.deadline(at);
        let why = match run.state() {
            StepState::Waiting if run.tries >= attempts => format!("try {} was its last", run.tries),
            // Try at least once before getting stuck, so a restart or a long queue alone never needs an operator.
            StepState::Waiting if is_late && (may_give_up || run.tries > 0) => {
                "its deadline passed".to_owned()
            }
            StepState::Accepted if is_late => "no completion came before its deadline".to_owned(),
            _ => return,
        };
        match (may_give_up, run.uncertain) {
            (true, _) => self.give_up(at, &why),
            (false, true) if !is_late && self.action(at).is_some() => self.ask_for_outcome(at, &why),
            (false, true) => self.stick(at, SagaProblem::OutcomeUnknown, &why),
            (false, false) => self.stick(at, SagaProblem::Exhausted, &why),
        }
    }

    /// Stops trying a forward run (G7). If uncertain, an action's service is asked, and a transaction stays stuck.
    fn give_up(&mut self, at: usize, why: &str) {
        if !self.run(at).uncertain {
            self.note(Some(at), Note::GivenUp, why);
            self.fail(at, SagaProblem::Exhausted, why);
        } else if self.action(at).is_some() {
            self.ask_for_outcome(at, why);
        }
    }

    fn ask_for_outcome(&mut self, at: usize, why: &str) {
        if !self.is_repeatable(at) {
            return self.give_up_unrepeatable(at, why);
        }
        // An HTTP service is asked by repeating the request, so a pause that it needs stays.
        let (how, pause_end) = match self.is_http(at) {
            true if self.polls(at) => (
                "the service is polled until its outcome is known",
                self.run(at).at_unix_ms,
            ),
            true => (
                "the request is repeated until its outcome is known",
                self.run(at).at_unix_ms,
            ),
            false => ("the service is asked for its outcome", 0),
        };
        let text = format!("{why}; {how}");
        self.note(Some(at), Note::GivenUp, &text);
        self.edit(at).cancelling = true;
        self.renew(at);
        self.wait(at, pause_end.saturating_sub(self.now));
    }

    /// Ends a forward run that had no effect. `problem` is shown if the saga cannot compensate by itself (G19).
    pub(crate) fn fail(&mut self, at: usize, problem: SagaProblem, why: &str) {
        if let Some(later) = self.unrecorded_behind(at) {
            let why = format!(
                "it failed, but the saga's history was lost, so {later} may have run and would not be undone; \
                 look at the services"
            );
            // It has its outcome, so nobody is asked any more.
            self.edit(at).cancelling = false;
            return self.stick(at, problem, &why);
        }
        self.set(at, StepState::Failed);
        self.compensate(&format!("{} failed: {why}", self.step(at).name));
    }

    pub(crate) fn compensate(&mut self, why: &str) {
        if !self.is_compensating() {
            self.progress.turned_back = one_line(why);
            self.note(None, Note::TurnedBack, why);
            self.change.holds_calls = true;
        }
    }

    pub(crate) fn stick(&mut self, at: usize, problem: SagaProblem, why: &str) {
        self.set(at, StepState::Stuck);
        self.edit(at).set_problem(problem);
        self.note(Some(at), Note::Stuck, why);
        self.change.failed_compensations += u64::from(self.run(at).undo);
    }

    pub(crate) fn halt(&mut self, problem: SagaProblem, why: &str) {
        if self.progress.halted() != problem {
            self.progress.set_halted(problem);
            self.note(None, Note::Stuck, why);
        }
    }

    /// G13: the service's new database would run a repeat again, or report an action that ran as cancelled.
    pub(crate) fn lose_barrier(&mut self, service: &str) {
        for at in self.runs() {
            let is_open = self.run(at).uncertain && !self.run(at).by_hand && !self.is_http(at);
            if is_open && self.action(at).is_some_and(|action| action.service == service) {
                let why = format!(
                    "{service} came back with another database, which cannot say whether this was done"
                );
                self.stick(at, SagaProblem::BarrierLost, &why);
            }
        }
    }

    /// Halts the saga (G11). An earlier halt is kept, or a command to retry would end a late pivot's saga unrepaired.
    pub(crate) fn lose_history(&mut self) {
        if self.has_http() && !self.progress.http_unrecorded {
            (self.progress.http_unrecorded, self.change.needs_record) = (true, true);
        }
        for at in self.runs() {
            // The lost part of the log may have had another try.
            let run = self.run(at);
            let is_open = matches!(run.state(), StepState::Waiting | StepState::Stuck)
                || (run.state() == StepState::Accepted && self.is_http(at));
            let is_new_doubt = !run.uncertain || self.is_http(at);
            if is_open && !run.spent && is_new_doubt && self.action(at).is_some() {
                self.doubt(at);
            }
        }
        if self.steps().is_empty() {
            let why = "the record with its definition is corrupt; finish or compensate it manually";
            self.halt(SagaProblem::DefinitionLost, why);
        } else if !self.is_halted() {
            let why = "the log was restored or is corrupt, so the saga may have continued or compensated; `covenant saga resolve resume` asks its participants";
            self.halt(SagaProblem::HistoryLost, why);
        }
    }
}
