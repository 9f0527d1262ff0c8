//! Keeps a saga safe with HTTP services, which have no barrier (G17 to G19).
//!
//! Such a service cannot bar a late request. The saga learns an outcome by repeating the
//! request or by the step's own questions, and it waits out a *grace period* after each request that had no answer.

use covenant_proto::v1::{SagaNoteKind as Note, SagaOrder, SagaProblem, StepState};
use covenant_rules::{Millis, UnixMillis};

use crate::definition::stages;
use crate::http::{DEFAULT_TIMEOUT_MS, MAX_RETRY_AFTER_MS, Request};
use crate::results::{is_http, request, works};
use crate::{Answer, Refusal, Saga};

impl Saga {
    pub(crate) fn request(&self, at: usize) -> Option<Request> {
        request(self.work(at))
    }

    pub(crate) fn is_http(&self, at: usize) -> bool {
        is_http(self.work(at))
    }

    pub(crate) fn has_http(&self) -> bool {
        works(self.steps()).any(is_http)
    }

    /// Whether the forward work of the step with this number is an HTTP request.
    pub(crate) fn is_http_step(&self, step: u32) -> bool {
        self.steps()[step as usize - 1].forward.iter().any(is_http)
    }

    /// How much longer than its backoff a run may have to wait, for a `Retry-After` or a grace period.
    pub(crate) fn longest_wait(&self, at: usize) -> Millis {
        match self.is_http(at) || self.is_http_step(self.run(at).step) {
            true => MAX_RETRY_AFTER_MS + self.longest_try(at),
            false => 0,
        }
    }

    /// A try waits for a free connection, and then for the response.
    fn longest_try(&self, at: usize) -> Millis {
        2 * match self.step(at).timeout_ms {
            0 => DEFAULT_TIMEOUT_MS,
            given => given,
        }
    }

    /// The extra time that asking for an outcome gets, because a refusal counts only after the grace period.
    pub(crate) fn time_to_ask(&self, at: usize) -> Millis {
        let asked = self.run(at).cancelling.then(|| self.request(at)).flatten();
        asked.map_or(0, |request| request.grace() + self.longest_try(at))
    }

    /// Notes that a request of this run may still take effect. It may be under way for `running_ms` more.
    fn begin_grace(&mut self, at: usize, running_ms: Millis) {
        if let Some(request) = self.request(at) {
            let until = self.now + running_ms + request.grace();
            let run = self.edit(at);
            run.grace_until_unix_ms = run.grace_until_unix_ms.max(until);
        }
    }

    /// Notes that the run may have been sent, and may still take effect.
    pub(crate) fn doubt(&mut self, at: usize) {
        self.edit(at).uncertain = true;
        self.begin_grace(at, 0);
    }

    /// Takes a completion, as opposed to the answer to a try.
    pub(crate) fn answer_completion(&mut self, at: usize, answer: Answer) {
        // Nobody will look at the answer to a request that is still under way.
        if self.run(at).state() == StepState::Running {
            self.begin_grace(at, self.longest_try(at));
        }
        // If the service can have got only one request, the completion is about that one, and no other can follow.
        let may_be_repeated = self.request(at).is_some_and(|request| request.is_repeatable());
        match may_be_repeated && self.run(at).uncertain && self.run(at).grace_until_unix_ms > 0 {
            true => self.answer_try(at, answer),
            false => self.answer(at, answer),
        }
    }

    /// Begins the open grace periods again after a start, because this machine's clock may be ahead of the last one's.
    pub(crate) fn restart_graces(&mut self) {
        for at in self.runs() {
            if self.run(at).grace_until_unix_ms > 0 {
                self.begin_grace(at, 0);
            }
        }
    }

    /// When the run's grace period must be ended. A try that was sent within the period keeps it until its answer.
    pub(crate) fn grace_end(&self, at: usize) -> Option<UnixMillis> {
        let run = self.run(at);
        Some(run.grace_until_unix_ms).filter(|until| *until > 0 && run.state() != StepState::Running)
    }

    pub(crate) fn end_grace_if_due(&mut self, at: usize) {
        if self.grace_end(at).is_some_and(|until| until <= self.now) {
            self.edit(at).grace_until_unix_ms = 0;
        }
    }

    /// Stops a try that must not be sent now (G17, G18). Returns whether it did. Every try passes through here.
    pub(crate) fn hold_back(&mut self, at: usize) -> bool {
        self.end_grace_if_due(at);
        if self.run(at).uncertain && !self.is_repeatable(at) {
            self.stick_unrepeated(at);
            return true;
        }
        if !self.run(at).uncertain && self.is_http(at) {
            self.edit(at).first_sent_unix_ms = self.now;
            self.edit(at).result.clear();
        }
        let forward = self.find(self.run(at).step, false).filter(|_| self.run(at).undo);
        let until = forward.map_or(0, |forward| self.run(forward).grace_until_unix_ms);
        if until > self.now {
            let seconds = (until - self.now).div_ceil(1_000);
            let why =
                format!("it waits {seconds} s, because an unanswered request of the step may still arrive");
            self.note(Some(at), Note::NotDone, &why);
            self.wait(at, until - self.now);
            self.edit(at).since_unix_ms = until;
        }
        until > self.now
    }

    /// Whether an uncertain run may have another try now, which is a repeat or a question.
    pub(crate) fn is_repeatable(&self, at: usize) -> bool {
        self.is_repeatable_at(at, self.now)
    }

    /// The same for the state that an operator has read, so that a command does what its dry run said.
    pub(crate) fn was_repeatable(&self, at: usize) -> bool {
        self.is_repeatable_at(at, self.progress.updated_unix_ms)
    }

    fn is_repeatable_at(&self, at: usize, time: UnixMillis) -> bool {
        self.request(at).is_none_or(|request| {
            let can_ask = self.polls(at) || request.lookup.is_some();
            (can_ask || self.is_key_stored(at, time)) && !self.is_behind_undo(at)
        })
    }

    /// Whether the service surely has the run's key. One that has forgotten it would carry the request out again.
    pub(crate) fn is_key_stored(&self, at: usize, time: UnixMillis) -> bool {
        let first_sent = self.run(at).first_sent_unix_ms.max(self.start.started_unix_ms);
        self.request(at)
            .is_some_and(|request| time.saturating_sub(first_sent) < request.repeat_within())
    }

    /// Whether an earlier stage was already being undone in the lost history (G19). Then this request had its outcome,
    /// and if that was a refusal, a repeat could succeed without the steps before it.
    fn is_behind_undo(&self, at: usize) -> bool {
        let run = self.run(at);
        let is_earlier = |step| {
            stages(self.steps())
                .iter()
                .any(|stage| stage.contains(&step) && stage.end <= run.step)
        };
        let mut undos = self.progress.runs.iter().filter(|other| other.undo);
        self.progress.http_unrecorded
            && !run.undo
            && !run.abandoned
            && undos.any(|undo| is_earlier(undo.step))
    }

    fn stick_unrepeated(&mut self, at: usize) {
        let why = match self.request(at).is_some_and(|request| request.is_repeatable()) {
            true if self.is_behind_undo(at) => "a repeat could run after the compensation of an earlier step",
            true => "the service may have forgotten its key (repeat-within)",
            false => "it is not repeatable",
        };
        let why = format!("it may have taken effect, and {why}; look for it at the service");
        self.stick(at, SagaProblem::OutcomeUnknown, &why);
    }

    /// Takes the answer to a try.
    pub(crate) fn answer_try(&mut self, at: usize, answer: Answer) {
        if !self.is_http(at) {
            return self.answer(at, answer);
        }
        let until = self.run(at).grace_until_unix_ms;
        match answer {
            Answer::RetryAfter(ms, answer) => {
                match *answer {
                    Answer::Done(fields) => self.pend(at, fields),
                    answer => self.answer_try(at, answer),
                }
                self.wait_until(at, self.now + ms.min(MAX_RETRY_AFTER_MS));
            }
            // Many services do not store a refusal, so the earlier request could still succeed.
            Answer::Refused(why) if until > 0 => {
                let why =
                    format!("refused, but an earlier request may still arrive, so it is asked again: {why}");
                self.answer(at, Answer::Unknown(why));
                self.wait_until(at, until);
            }
            Answer::Refused(why) if self.may_hide_a_success(at) => {
                let why = format!(
                    "a repeat was refused, but an earlier request may have taken effect; look for it at the service: {why}"
                );
                self.stick(at, SagaProblem::OutcomeUnknown, &why);
            }
            // The service's search may not show an accepted request at once.
            Answer::Accepted if self.request(at).is_some_and(|request| request.lookup.is_some()) => {
                self.answer(at, answer);
                self.begin_grace(at, 0);
            }
            // A poll has no effect, so it needs no grace period.
            Answer::Unknown(_) | Answer::Interrupted if self.polls(at) => self.answer(at, answer),
            // The request did not leave, so the try is given back and adds no doubt.
            Answer::Deferred(_) => {
                let was_uncertain = self.run(at).uncertain;
                self.answer(at, answer);
                self.edit(at).uncertain = was_uncertain;
            }
            Answer::Unknown(_) | Answer::Interrupted => {
                self.answer(at, answer.clone());
                self.doubt(at);
                if !self.is_repeatable(at) {
                    if answer == Answer::Interrupted {
                        let why = "the coordinator stopped before the response came";
                        self.note(Some(at), Note::Unknown, why);
                    }
                    self.stick_unrepeated(at);
                }
            }
            answer => self.answer(at, answer),
        }
    }

    /// Whether a refusal may be about this repeat alone (G17). A service may check a request before it looks at the key, and
    /// then refuse a charge because the first one has used up the card's token.
    fn may_hide_a_success(&self, at: usize) -> bool {
        let is_believed = |request: Request| {
            request.refusal_is_stored == Some(true) || request.lookup.is_some() || request.method == "GET"
        };
        if self.polls(at) {
            let is_stored = |request: Request| request.refusal_is_stored == Some(true);
            return self.polls_for_a_repeat(at) && !self.request(at).is_some_and(is_stored);
        }
        self.run(at).uncertain && !self.request(at).is_some_and(is_believed)
    }

    /// Makes the pause of a waiting run last at least until this time.
    pub(crate) fn wait_until(&mut self, at: usize, until: UnixMillis) {
        if self.run(at).state() == StepState::Waiting && self.run(at).at_unix_ms < until {
            self.edit(at).at_unix_ms = until;
        }
    }

    /// Gives up an uncertain run that cannot be repeated, so that nobody can be asked for its outcome.
    pub(crate) fn give_up_unrepeatable(&mut self, at: usize, why: &str) {
        match self.run(at).state() {
            StepState::Stuck => {}
            StepState::Accepted => {
                self.note(Some(at), Note::GivenUp, why);
                self.edit(at).cancelling = true;
                self.renew(at);
                self.answer(at, Answer::Accepted);
            }
            _ => self.stick_unrepeated(at),
        }
    }

    /// Whether this is an HTTP step that was sent, and may be done although the log does not show it.
    pub(crate) fn may_be_done_unseen(&self, step: u32) -> bool {
        let run = self.find(step, false).filter(|at| self.is_http(*at));
        run.is_some_and(|at| self.run(at).uncertain)
    }

    /// Refuses a command that would send a request behind an undo, or that denies the effect of one that may still arrive.
    pub(crate) fn check_request(&self, at: usize, what: SagaOrder) -> Result<(), Refusal> {
        if what == SagaOrder::Retry && self.is_http(at) && self.is_behind_undo(at) {
            return Err(Refusal::OtherState(format!(
                "{} must not be sent again, because an earlier step is already compensated; look at the service, and use \
                 `done` if it took effect or `skip` if it did not",
                self.label(at)
            )));
        }
        let denies_effect = what == SagaOrder::Skip || (what == SagaOrder::Retry && !self.was_repeatable(at));
        if denies_effect && self.run(at).grace_until_unix_ms > 0 {
            let seconds = self
                .request(at)
                .map_or(0, |request| request.grace().div_ceil(1_000));
            return Err(Refusal::OtherState(format!(
                "a request of {} may still arrive; wait for the step's grace of {seconds} s, and then look at the service",
                self.label(at)
            )));
        }
        Ok(())
    }

    /// The steps that the saga has not reached, but that may have been sent in its lost history (G19).
    pub(crate) fn unrecorded(&self) -> impl Iterator<Item = u32> {
        (1..=self.steps().len() as u32).filter(|step| {
            let mut work = self.steps()[*step as usize - 1].forward.iter();
            self.progress.http_unrecorded
                && work.any(|work| work.action.is_some())
                && self.find(*step, false).is_none()
        })
    }

    fn first_unrecorded(&self) -> Option<&str> {
        Some(&self.steps()[self.unrecorded().next()? as usize - 1].name)
    }

    /// The name of a step that would stay in effect if this run's failure made the saga compensate.
    ///
    /// A step that leaves no record may have succeeded in the lost history, and fail now. Only a barrier's answer proves
    /// that the saga never got past its step.
    pub(crate) fn unrecorded_behind(&self, at: usize) -> Option<&str> {
        let has_barrier = self.action(at).is_some() && !self.is_http(at);
        self.first_unrecorded()
            .filter(|_| !has_barrier && !self.is_compensating())
    }

    /// Refuses to compensate while a step is [unrecorded](Self::unrecorded).
    pub(crate) fn check_unrecorded(&self) -> Result<(), Refusal> {
        match self.first_unrecorded() {
            Some(name) => Err(Refusal::OtherState(format!(
                "its history was lost, so {name} may have run and would not be undone; let the saga continue. If it is \
                 STUCK and its services got no request beyond those that it shows, use `turn-back` with --evidence"
            ))),
            None => Ok(()),
        }
    }
}
