//! Converts a saga to the form that the API shows to callers and operators.

use covenant_proto::v1::{self, SagaNote, SagaNoteKind as Note, SagaProblem, SagaState, StepState};

use crate::{Memory, Saga};

/// A state as people read it, such as `STUCK`.
#[must_use]
pub fn word(state: SagaState) -> &'static str {
    state.as_str_name().trim_start_matches("SAGA_STATE_")
}

impl Saga {
    /// The saga as the API shows it.
    #[must_use]
    pub fn view(&self) -> v1::Saga {
        self.view_with(None)
    }

    /// The saga together with what its participants remember, which decides the commands that it allows.
    #[must_use]
    pub fn view_with(&self, memory: Option<&Memory>) -> v1::Saga {
        let step = |(number, step): (u32, &v1::SagaStep)| v1::StepStatus {
            name: step.name.clone(),
            kind: step.kind,
            owner: step.owner.clone(),
            forward: self.find(number, false).map(|at| self.run_view(at)),
            undo: self.find(number, true).map(|at| self.run_view(at)),
        };
        let (problem, detail) = self.problem();
        v1::Saga {
            saga_id: self.id.to_string(),
            name: self
                .start
                .definition
                .as_ref()
                .map(|one| one.name.clone())
                .unwrap_or_default(),
            state: self.state.into(),
            by_hand: self.progress.by_hand,
            turned_back: self.progress.turned_back.clone(),
            problem: problem.into(),
            detail: if self.state == SagaState::Stuck {
                detail
            } else {
                self.waits()
            },
            steps: (1..).zip(self.steps()).map(step).collect(),
            history: self
                .progress
                .history
                .iter()
                .map(|note| self.described(note))
                .collect(),
            options: if self.state == SagaState::Stuck {
                self.options(memory)
            } else {
                Vec::new()
            },
            started_unix_ms: self.start.started_unix_ms,
            updated_unix_ms: self.progress.updated_unix_ms,
            etag: self.etag(),
            remembered: memory.map(|one| one.records.clone()).unwrap_or_default(),
            unanswered: memory.map(|one| one.unanswered.clone()).unwrap_or_default(),
        }
    }

    /// A tag that changes with every record. It includes the time, because a restored log reuses version numbers.
    #[must_use]
    pub fn etag(&self) -> String {
        format!("{:x}-{}", self.progress.updated_unix_ms, self.progress.version)
    }

    /// Why the saga is stuck, and a sentence with the step, its last error and who must act.
    #[must_use]
    pub fn problem(&self) -> (SagaProblem, String) {
        let notes = |step, undo| {
            let notes = self.progress.history.iter().rev();
            notes.filter(move |note| (note.step, note.undo) == (step, undo))
        };
        if self.is_halted() {
            let last = notes(0, false).find(|note| note.kind() == Note::Stuck);
            return (
                self.progress.halted(),
                last.map(|note| note.text.clone()).unwrap_or_default(),
            );
        }
        let Some(at) = self.stuck().next() else {
            return Default::default();
        };
        let (run, owner) = (self.run(at), &self.step(at).owner);
        let mut notes = notes(run.step, run.undo);
        let last = notes.next().map_or("", |note| &note.text);
        let mut text = format!("{}: {last}", self.label(at));
        if let Some(error) = notes
            .next()
            .filter(|note| matches!(note.kind(), Note::NotDone | Note::Unknown))
        {
            text += &format!(" (last error: {})", error.text);
        }
        if !owner.is_empty() {
            text += &format!("; {owner} must act");
        }
        (run.problem(), text)
    }

    pub(crate) fn label(&self, at: usize) -> String {
        let undo = if self.run(at).undo { "the undo of " } else { "" };
        format!("{undo}{}", self.step(at).name)
    }

    fn described(&self, note: &SagaNote) -> SagaNote {
        let mut note = note.clone();
        if let (Note::Done, "", Some(at)) = (note.kind(), &*note.text, self.find(note.step, note.undo)) {
            note.text.clone_from(&self.work(at).description);
        }
        note
    }

    fn run_view(&self, at: usize) -> v1::StepRun {
        let run = self.run(at);
        let is_open = matches!(
            run.state(),
            StepState::Running | StepState::Waiting | StepState::Accepted
        );
        v1::StepRun {
            id: self.key(at).to_string(),
            state: run.state,
            service: self
                .action(at)
                .map(|action| action.service.clone())
                .unwrap_or_default(),
            tries: run.tries,
            outcome_unknown: run.uncertain || run.state() == StepState::Running,
            by_hand: run.by_hand,
            problem: run.problem,
            result: run.result.clone().into(),
            deadline_unix_ms: if is_open { self.deadline(at) } else { 0 },
        }
    }
}
