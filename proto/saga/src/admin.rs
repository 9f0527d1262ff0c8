//! Applies a caller's cancellation and admin commands to a saga, and says what each command would do (G10).

use covenant_proto::v1::{
    SagaNoteKind as Note, SagaOption, SagaOrder, SagaProblem, SagaState, StepKind, StepState,
};

use crate::view::word;
use crate::{Memory, Order, Refusal, Saga};

fn other<T>(why: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal::OtherState(why.into()))
}

impl Saga {
    pub(crate) fn cancel(&mut self, reason: &str) -> Result<(), Refusal> {
        if self.is_compensating() {
            return Ok(());
        }
        if self.is_halted() {
            return other(
                "a part of its history is lost, so only an operator can make it compensate, with `covenant saga resolve`",
            );
        }
        self.may_compensate()?;
        self.check_unrecorded()?;
        self.compensate(format!("cancelled: {reason}").trim_end_matches([':', ' ']));
        Ok(())
    }

    pub(crate) fn may_compensate(&self) -> Result<(), Refusal> {
        if self.state == SagaState::Completed {
            return Err(Refusal::PastPivot(
                "it is COMPLETED; start another saga to reverse it".into(),
            ));
        }
        for at in self.runs() {
            let (step, run) = (self.step(at), self.run(at));
            let why = match (step.kind(), run.state()) {
                (StepKind::MustSucceed, _) => "has begun and must succeed, so the saga only goes forward",
                (StepKind::Pivot, StepState::Done) => {
                    "is the pivot and is done, so the saga only goes forward"
                }
                (StepKind::Pivot, state) if run.uncertain || state == StepState::Running => {
                    "is the pivot and may be done, so the saga waits for its outcome"
                }
                _ => continue,
            };
            return Err(Refusal::PastPivot(format!("{} {why}", step.name)));
        }
        Ok(())
    }

    pub(crate) fn stuck(&self) -> impl Iterator<Item = usize> {
        self.runs().filter(|at| self.run(*at).state() == StepState::Stuck)
    }

    /// Carries out a command and describes what it did. On an error, nothing has changed.
    pub(crate) fn run_command(&mut self, order: &Order) -> Result<String, Refusal> {
        if self.state != SagaState::Stuck {
            return other(format!(
                "it is {}; only a STUCK saga accepts admin commands",
                word(self.state)
            ));
        }
        if let (Some(memory), SagaOrder::Retry | SagaOrder::TurnBack) = (&order.memory, order.what)
            && self.has_lost_history()
        {
            return self.catch_up(order, memory);
        }
        if order.what == SagaOrder::TurnBack {
            if !self.is_compensating() {
                self.may_compensate()?;
                if !order.has_evidence {
                    self.check_unrecorded()?;
                }
            } else if !self.steps().is_empty() {
                return other("it has already begun to compensate");
            }
            self.note(None, Note::Order, &format!("compensate: {}", order.note));
            self.resume();
            self.turn_back("by an operator's command");
            return Ok("the steps that it shows as done are undone, last first".into());
        }
        if self.is_halted() {
            return self.run_command_on_halted(order);
        }
        let named = |at: &usize| order.step.is_empty() || self.step(*at).name == order.step;
        let [at] = self.stuck().filter(named).collect::<Vec<_>>()[..] else {
            let names: Vec<&str> = self.stuck().map(|at| &*self.step(at).name).collect();
            return other(format!("name one of its stuck steps: {}", names.join(", ")));
        };
        self.check_request(at, order.what)?;
        // To skip an uncertain pivot is to say that it never succeeded. One that failed may have succeeded before the loss.
        let has_failed = self.step(at).kind() == StepKind::Pivot && !self.run(at).uncertain;
        if order.what == SagaOrder::Skip && has_failed && !order.has_evidence {
            self.check_unrecorded()?;
        }
        let verb = order.what.as_str_name().replace("SAGA_ORDER_", "").to_lowercase();
        self.note(Some(at), Note::Order, &format!("{verb}: {}", order.note));
        let did = if order.what == SagaOrder::Retry {
            self.retry(at)
        } else {
            self.settle(at, order)
        };
        Ok(format!("{} {did}", self.label(at)))
    }

    /// Compensates on an operator's word. No evidence can rule out an action of a lost history that is still on its way.
    fn turn_back(&mut self, why: &str) {
        self.compensate(why);
        for step in Vec::from_iter(self.unrecorded()) {
            if !self.is_http_step(step) {
                self.fence(step);
            }
        }
    }

    fn retry(&mut self, at: usize) -> &'static str {
        let run = self.run(at);
        let is_lost = run.problem() == SagaProblem::BarrierLost;
        let did = if is_lost && run.uncertain {
            "is sent to the database that is joined now: unless that is the former one, first make sure that it was not done"
        } else if is_lost {
            self.find(run.step, false)
                .into_iter()
                .for_each(|done| self.mark_as_manual(done));
            "is run although the service has no record of the step"
        } else if run.uncertain && self.action(at).is_none() {
            self.edit(at).uncertain = false;
            self.progress.by_hand = true;
            "is asked for again, and run if the log has no outcome: first make sure that no participant has its effect"
        } else if run.uncertain && !self.was_repeatable(at) {
            let run = self.edit(at);
            (run.uncertain, run.cancelling, run.abandoned) = (false, false, false);
            self.progress.by_hand = true;
            "is sent again, although a repeat is not safe: first make sure that the service has not carried it out"
        } else if run.cancelling {
            "is asked for its outcome again"
        } else {
            "is tried again"
        };
        self.renew(at);
        self.send(at);
        did
    }

    fn mark_as_manual(&mut self, at: usize) {
        self.edit(at).by_hand = true;
        self.progress.by_hand = true;
    }

    fn settle(&mut self, at: usize, order: &Order) -> &'static str {
        self.mark_as_manual(at);
        if order.what == SagaOrder::Done {
            self.done(at, order.result.clone());
            return "is marked as done manually";
        }
        self.set(at, StepState::Skipped);
        self.edit(at).abandoned = false;
        if self.step(at).kind() == StepKind::Pivot {
            self.turn_back("an operator skipped the pivot");
        }
        match (self.run(at).undo, self.run(at).uncertain) {
            (true, _) => "is skipped manually: the step's effect may stay",
            (false, true) => "is marked as not done manually, although it may be done",
            (false, false) => "is skipped manually",
        }
    }

    fn run_command_on_halted(&mut self, order: &Order) -> Result<String, Refusal> {
        let did = match (self.progress.halted(), order.what) {
            (SagaProblem::HistoryLost, SagaOrder::Retry) => {
                "it goes on, unless its participants remember that it was being compensated"
            }
            (SagaProblem::HistoryLost, what) => self.close(what == SagaOrder::Skip)?,
            (_, SagaOrder::Done) => "it counts as fixed manually",
            _ => return other("no step can be sent to fix this; fix it manually, then mark it as done"),
        };
        self.note(None, Note::Order, &format!("{did}: {}", order.note));
        self.resume();
        Ok(did.into())
    }

    /// Ends a saga that an operator has finished or undone. Sending anything could repeat what the lost records did.
    fn close(&mut self, is_undone: bool) -> Result<&'static str, Refusal> {
        if self.runs().any(|at| self.run(at).state() == StepState::Running) {
            return other("a step is still running; wait for its answer");
        }
        if is_undone && !self.is_compensating() {
            let is_past = |at| {
                !self.may_fail(at)
                    || (self.step(at).kind() == StepKind::Pivot && self.run(at).state() == StepState::Done)
            };
            if self.runs().any(is_past) {
                self.may_compensate()?;
            }
            self.compensate("an operator compensated it manually");
        }
        let is_undone = self.is_compensating();
        for step in 1..=self.steps().len() as u32 {
            let state = if is_undone {
                StepState::Skipped
            } else {
                StepState::Done
            };
            let at = self.close_run(step, false, state);
            if is_undone && self.run(at).state() == StepState::Done && self.step(at).undo.is_some() {
                self.close_run(step, true, StepState::Done);
            }
        }
        Ok(if is_undone {
            "nothing is sent: all its steps count as compensated manually"
        } else {
            "nothing is sent: all its steps count as done manually"
        })
    }

    fn close_run(&mut self, step: u32, undo: bool, state: StepState) -> usize {
        let at = self.find_or_add(step, undo);
        if !matches!(
            self.run(at).state(),
            StepState::Done | StepState::Failed | StepState::Skipped
        ) {
            self.set(at, state);
            self.edit(at).abandoned = false;
            self.mark_as_manual(at);
        }
        at
    }

    pub(crate) fn resume(&mut self) {
        if !self.is_halted() {
            return;
        }
        self.progress.set_halted(SagaProblem::Unspecified);
        self.progress.by_hand = true;
        for at in self.runs() {
            // The lost part of the log may have had a completion.
            if matches!(self.run(at).state(), StepState::Waiting | StepState::Accepted) {
                self.renew(at);
                self.wait(at, 0);
            }
        }
    }

    /// Describes what a command would do, by applying it to a copy of the saga.
    pub fn consequence(&self, order: &Order) -> Result<String, Refusal> {
        let mut copy = self.clone();
        let mut text = copy.run_command(order)?;
        copy.advance();
        for at in &copy.change.sends {
            text += &format!("; {} is sent as {}", copy.label(*at), copy.key(*at));
        }
        Ok(format!("{text}; the saga is then {}", word(copy.state)))
    }

    pub(crate) fn options(&self, memory: Option<&Memory>) -> Vec<SagaOption> {
        let steps: Vec<&str> = if self.is_halted() {
            vec![""]
        } else {
            self.stuck().map(|at| &*self.step(at).name).collect()
        };
        let of_step = |step| [SagaOrder::Retry, SagaOrder::Done, SagaOrder::Skip].map(|what| (what, step));
        let orders = steps
            .into_iter()
            .flat_map(of_step)
            .chain([(SagaOrder::TurnBack, "")]);
        let option = |(what, step): (SagaOrder, &str)| {
            let said = self.consequence(&Order {
                what,
                step: step.into(),
                memory: memory.cloned(),
                ..Order::default()
            });
            SagaOption {
                order: what.into(),
                step: step.into(),
                allowed: said.is_ok(),
                consequence: said.unwrap_or_else(|why| why.to_string()),
            }
        };
        orders.map(option).collect()
    }
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::NotFound => "it never started here, or is no longer retained; see `covenant saga list`",
            Self::OtherDefinition => {
                "this id was already used with another definition; use a new id for a new saga"
            }
            Self::Full(..) => "too many sagas are open",
            Self::PastPivot(why) | Self::OtherState(why) => why,
        })
    }
}
