//! Keeps what really happened to a saga, apart from what the machine believes, and checks the promises against that.

use std::collections::BTreeSet;

use covenant_proto::log::v1::SagaProgress;
use covenant_proto::v1::{SagaProblem, SagaStep, StepAction, StepKind, StepState};
use covenant_saga::{Saga, SagaRecord, SagaState};
use prost::Message;

/// The error says which promise is broken.
pub(crate) type Checked<T = ()> = Result<T, &'static str>;

pub(crate) fn require(holds: bool, otherwise: &'static str) -> Checked {
    holds.then_some(()).ok_or(otherwise)
}

pub(crate) fn progress(record: &SagaRecord) -> SagaProgress {
    SagaProgress::decode(&*record.progress).expect("the machine wrote it")
}

fn action(steps: &[SagaStep], step: u32) -> Option<&StepAction> {
    steps[step as usize - 1].forward.as_ref()?.action.as_ref()
}

fn only_reads(steps: &[SagaStep], step: u32) -> bool {
    action(steps, step).is_some_and(|action| action.service == "g")
}

#[derive(Clone, Default, Hash)]
pub(crate) struct Books {
    /// The steps and directions that took effect; `true` is the undo.
    pub(crate) effects: BTreeSet<(u32, bool)>,
    pub(crate) skipped: BTreeSet<(u32, bool)>,
    /// Steps that were skipped or stayed accepted when cancelled: only these may take effect out of order (G8, G9).
    pub(crate) late: BTreeSet<u32>,
    pub(crate) by_hand: bool,
    /// An operator has retried a refused HTTP step. G19 assumes that the log does not lose this.
    pub(crate) has_new_http_key: bool,
    pub(crate) pivot_repaired: bool,
    pub(crate) cancelled: bool,
}

impl Books {
    pub(crate) fn has(&self, step: u32, undo: bool) -> bool {
        self.effects.contains(&(step, undo))
    }

    fn is_settled(&self, step: u32, undo: bool) -> bool {
        self.has(step, undo) || self.skipped.contains(&(step, undo))
    }

    pub(crate) fn owed_undos(&self, steps: &[SagaStep]) -> impl Iterator<Item = u32> {
        let is_owed = |n: &u32| self.has(*n, false) && !self.is_settled(*n, true);
        let undoable = (1..).zip(steps).filter(|(_, step)| step.undo.is_some());
        undoable.map(|(n, _)| n).filter(is_owed)
    }

    /// The first step that took effect and allows no way back.
    fn pivot(&self, steps: &[SagaStep]) -> Option<u32> {
        let is_final = |n: u32| {
            matches!(
                steps[n as usize - 1].kind(),
                StepKind::Pivot | StepKind::MustSucceed
            )
        };
        let mut done = self.effects.iter().map(|(n, _)| *n);
        done.find(|n| is_final(*n) && !only_reads(steps, *n))
    }

    pub(crate) fn enter(&mut self, steps: &[SagaStep], step: u32, undo: bool) -> Checked {
        require(self.effects.insert((step, undo)), "an effect happened twice")?;
        let stage = |n: u32| steps[..n as usize].iter().filter(|one| !one.together).count();
        if undo {
            require(self.has(step, false), "a step that never ran was undone")?;
            let may_undo = self
                .pivot(steps)
                .is_none_or(|n| self.skipped.contains(&(n, false)) || self.pivot_repaired);
            require(may_undo, "a step was undone after the pivot")?;
            let may_wait = |n| stage(n) <= stage(step) || self.late.contains(&n);
            return require(
                self.owed_undos(steps).all(may_wait),
                "undos ran in the wrong order",
            );
        }
        let stands = |n| self.is_settled(n, false) && (!self.has(n, true) || self.late.contains(&step));
        let mut earlier = (1..step).filter(|n| stage(*n) < stage(step));
        require(earlier.all(stands), "a step ran without the steps before it")
    }

    /// Checks the last record, when nothing more happens by itself.
    pub(crate) fn close(&self, steps: &[SagaStep], record: &SagaRecord) -> Checked {
        let shown = progress(record);
        let mut unexplained = self.effects.clone();
        unexplained.retain(|(n, _)| !only_reads(steps, *n));
        for run in shown.runs.iter().filter(|run| !only_reads(steps, run.step)) {
            let has_effect = unexplained.remove(&(run.step, run.undo));
            let is_done = run.state() == StepState::Done;
            let is_unknown = run.uncertain && !is_done && record.state() == SagaState::Stuck;
            require(
                is_unknown || has_effect == is_done,
                "the saga differs from the books",
            )?;
        }
        // After a lost history, a saga learns of an action's effect only when it reaches that step (G19).
        if shown.http_unrecorded && record.state() == SagaState::Stuck {
            unexplained.retain(|(n, undo)| *undo || action(steps, *n).is_none());
        }
        require(unexplained.is_empty(), "the saga does not know of an effect")?;
        require(shown.by_hand || !self.by_hand, "work by hand is not shown")?;
        match record.state() {
            SagaState::Completed => {
                let stands =
                    (1..=steps.len() as u32).all(|n| self.is_settled(n, false) && !self.has(n, true));
                require(stands && !self.cancelled, "completed, but cancelled or not done")
            }
            SagaState::Compensated => {
                require(self.owed_undos(steps).count() == 0, "compensated, but not undone")?;
                let is_clear = self.pivot(steps).is_none() || self.pivot_repaired;
                require(is_clear, "compensated, but the pivot stands")
            }
            SagaState::Stuck => {
                let (problem, why) = Saga::of(record).problem();
                let has_reason = problem != SagaProblem::Unspecified && !why.is_empty();
                require(has_reason, "stuck without a reason")
            }
            _ => Err("a saga is open and waits for nothing"),
        }
    }
}
