//! One saga: its state, its history, and its record.

use bytes::Bytes;
use covenant_proto::log::v1::{SagaProgress, SagaRecord, SagaRun, SagaStart};
use covenant_proto::v1::{
    SagaNote, SagaNoteKind as Note, SagaProblem, SagaState, SagaStep, StepAction, StepKind, StepState,
    StepWork,
};
use covenant_rules::UnixMillis;
use prost::Message;

use crate::{Key, MAX_TEXT_BYTES, SagaId};

const MAX_HISTORY_BYTES: usize = 8 * 1024;
/// How many failed tries of one run the history keeps.
const MAX_FAILURES: usize = 3;

/// Whether a saga in this state belongs in the archive.
#[must_use]
pub fn has_ended(state: SagaState) -> bool {
    matches!(state, SagaState::Completed | SagaState::Compensated)
}

/// A decoded saga. A *run* is one direction of a step, named here by its index in the progress.
#[derive(Clone, Debug)]
pub struct Saga {
    pub(crate) id: SagaId,
    pub(crate) start: SagaStart,
    pub(crate) progress: SagaProgress,
    pub(crate) state: SagaState,
    pub(crate) now: UnixMillis,
    /// What the current change requires of the machine, which takes it at the end of the change.
    pub(crate) change: Change,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Change {
    pub(crate) needs_record: bool,
    /// Nothing is sent before the record is durable (G3).
    pub(crate) holds_calls: bool,
    /// The runs to try.
    pub(crate) sends: Vec<usize>,
    pub(crate) failed_compensations: u64,
}

impl Saga {
    /// Decodes a complete record. If decoding fails, the saga has no steps, and recovery halts it (G11).
    #[must_use]
    pub fn of(record: &SagaRecord) -> Self {
        let progress = SagaProgress::decode(&*record.progress).ok();
        let start = progress
            .as_ref()
            .and_then(|_| SagaStart::decode(record.start.clone()).ok());
        let mut saga = Self::new(record.saga_id.as_str().into(), start.unwrap_or_default());
        saga.progress = progress.unwrap_or_default();
        (saga.state, saga.now) = (record.state(), saga.progress.updated_unix_ms);
        if saga.steps().is_empty() {
            saga.progress.runs.clear();
            saga.start.started_unix_ms = record.time_unix_ms;
        }
        saga
    }

    pub(crate) fn new(id: SagaId, start: SagaStart) -> Self {
        Self {
            id,
            start,
            progress: SagaProgress::default(),
            state: SagaState::Unspecified,
            now: 0,
            change: Change::default(),
        }
    }

    /// The part of the saga that never changes, including its definition.
    #[must_use]
    pub fn start(&self) -> &SagaStart {
        &self.start
    }

    /// The next version of its record, without the start.
    pub(crate) fn record(&mut self) -> SagaRecord {
        self.progress.version += 1;
        self.progress.updated_unix_ms = self.now;
        let ended = has_ended(self.state).then(|| self.now.max(self.start.created_unix_ms));
        SagaRecord {
            saga_id: self.id.to_string(),
            start: Bytes::new(),
            progress: self.progress.encode_to_vec().into(),
            state: self.state.into(),
            time_unix_ms: ended.unwrap_or(self.start.started_unix_ms),
            retained_since_unix_ms: 0,
        }
    }

    pub(crate) fn steps(&self) -> &[SagaStep] {
        self.start
            .definition
            .as_ref()
            .map_or(&[], |definition| &definition.steps)
    }

    pub(crate) fn runs(&self) -> std::ops::Range<usize> {
        0..self.progress.runs.len()
    }

    pub(crate) fn run(&self, at: usize) -> &SagaRun {
        &self.progress.runs[at]
    }

    pub(crate) fn edit(&mut self, at: usize) -> &mut SagaRun {
        self.change.needs_record = true;
        &mut self.progress.runs[at]
    }

    pub(crate) fn set(&mut self, at: usize, state: StepState) {
        let run = self.edit(at);
        run.set_state(state);
        run.set_problem(SagaProblem::Unspecified);
        run.at_unix_ms = 0;
    }

    pub(crate) fn find(&self, step: u32, undo: bool) -> Option<usize> {
        self.progress
            .runs
            .iter()
            .position(|run| (run.step, run.undo) == (step, undo))
    }

    /// The run of this step and direction. A new one has no state yet.
    pub(crate) fn find_or_add(&mut self, step: u32, undo: bool) -> usize {
        self.find(step, undo).unwrap_or_else(|| {
            self.progress.runs.push(SagaRun {
                step,
                undo,
                since_unix_ms: self.now,
                ..SagaRun::default()
            });
            let at = self.progress.runs.len() - 1;
            // An action behind an HTTP step may be on its way too, because nobody knows how far the saga had come.
            if self.progress.http_unrecorded && (self.is_http(at) || (!undo && self.action(at).is_some())) {
                self.doubt(at);
            }
            at
        })
    }

    pub(crate) fn step(&self, at: usize) -> &SagaStep {
        &self.steps()[self.run(at).step as usize - 1]
    }

    pub(crate) fn work(&self, at: usize) -> &StepWork {
        let step = self.step(at);
        let work = if self.run(at).undo {
            &step.undo
        } else {
            &step.forward
        };
        work.as_ref().expect("a run begins only for work that is defined")
    }

    pub(crate) fn action(&self, at: usize) -> Option<&StepAction> {
        self.work(at).action.as_ref()
    }

    pub(crate) fn key(&self, at: usize) -> Key {
        let &SagaRun {
            step, undo, attempt, ..
        } = self.run(at);
        Key {
            saga: self.id.clone(),
            step,
            undo,
            attempt,
        }
    }

    /// Whether a failure of this run turns the saga back. If not, a failure makes the saga stuck.
    pub(crate) fn may_fail(&self, at: usize) -> bool {
        // A step can be open behind the point of no return only after a lost history (G14).
        let is_final = |other: usize| match self.step(other).kind() {
            StepKind::Pivot => self.run(other).state() == StepState::Done,
            kind => kind == StepKind::MustSucceed,
        };
        let is_overtaken = || {
            let mut later = self
                .runs()
                .filter(|other| self.run(*other).step > self.run(at).step);
            self.progress.by_hand && later.any(is_final)
        };
        let must_succeed = || self.step(at).kind() == StepKind::MustSucceed || is_overtaken();
        !self.run(at).undo && (self.is_compensating() || !must_succeed())
    }

    /// Whether this run's step allows no way back once it is done.
    pub(crate) fn is_final(&self, at: usize) -> bool {
        matches!(self.step(at).kind(), StepKind::Pivot | StepKind::MustSucceed)
    }

    /// Whether the saga has begun to compensate. This stays true once it is COMPENSATED.
    pub(crate) fn is_compensating(&self) -> bool {
        !self.progress.turned_back.is_empty()
    }

    pub(crate) fn is_halted(&self) -> bool {
        self.progress.halted() != SagaProblem::Unspecified
    }

    /// Adds a line to the history, about a run or the whole saga.
    pub(crate) fn note(&mut self, at: Option<usize>, kind: Note, text: &str) {
        let (step, undo) = at.map_or((0, false), |at| (self.run(at).step, self.run(at).undo));
        self.change.needs_record = true;
        let history = &mut self.progress.history;
        history.push(SagaNote {
            time_unix_ms: self.now,
            step,
            undo,
            kind: kind.into(),
            text: one_line(text),
        });
        let is_failure = |note: &SagaNote| matches!(note.kind(), Note::NotDone | Note::Unknown);
        let own =
            |at: &usize| is_failure(&history[*at]) && (history[*at].step, history[*at].undo) == (step, undo);
        if let Some(oldest) = (0..history.len()).rev().filter(own).nth(MAX_FAILURES) {
            history.remove(oldest);
        }
        while prost::encoding::message::encoded_len_repeated(1, history) > MAX_HISTORY_BYTES {
            let oldest = history[..history.len() - 1].iter().position(is_failure);
            history.remove(oldest.unwrap_or(0));
        }
    }
}

/// Shortens a service's text and replaces its control characters, because it ends up in terminals and logs.
pub(crate) fn one_line(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].replace(char::is_control, " ")
}
