//! Finds the saga behind a transaction id, and what its definition says that a step does at a ledger.

use covenant_client::v1::{Saga, SagaDefinition, SagaProblem, StepState, StepWork};
use covenant_client::{Client, Error, RefusalKind};
use covenant_kit::READ_TIMEOUT;
use covenant_proto::ledger::v1::Leg;

use crate::legs;

/// The parts of a step's transaction id: `SAGA/STEP/do` or `/undo`, perhaps with `/ATTEMPT` (G1).
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct StepId<'a> {
    pub(crate) saga: &'a str,
    /// From 0.
    pub(crate) index: usize,
    pub(crate) is_undo: bool,
}

impl<'a> StepId<'a> {
    pub(crate) fn of(id: &'a str) -> Option<Self> {
        let attempt = id
            .rsplit_once('/')
            .filter(|(_, last)| last.parse::<u64>().is_ok());
        let (rest, way) = attempt.map_or(id, |(rest, _)| rest).rsplit_once('/')?;
        let (saga, number) = rest.rsplit_once('/')?;
        (!saga.is_empty() && ["do", "undo"].contains(&way)).then_some(Self {
            saga,
            index: number.parse::<usize>().ok()?.checked_sub(1)?,
            is_undo: way == "undo",
        })
    }
}

/// A saga as the coordinator has it.
pub(crate) struct Known {
    pub(crate) saga: Saga,
    definition: SagaDefinition,
}

impl Known {
    /// `None` if the coordinator does not know this saga.
    pub(crate) async fn get(client: &Client, saga_id: &str) -> Result<Option<Self>, Error> {
        match client.sagas().get(saga_id, READ_TIMEOUT).await {
            Ok((saga, definition)) => Ok(Some(Self { saga, definition })),
            // An id that is too long for a saga is refused as invalid.
            Err(Error::Refused(refusal))
                if matches!(refusal.kind, RefusalKind::NotFound | RefusalKind::InvalidArgument) =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn legs(&self, work: Option<&StepWork>, ledger: &str) -> Option<Vec<Leg>> {
        let branch = work?.branches.iter().find(|one| one.participant == ledger)?;
        let mut operation = branch.operation.to_vec();
        if !branch.append_result.is_empty() {
            let steps = &self.saga.steps;
            let action = steps.iter().find(|one| one.name == branch.append_result)?;
            let done = action
                .forward
                .as_ref()
                .filter(|run| run.state() == StepState::Done)?;
            operation.extend_from_slice(&done.result);
        }
        legs::of_operation(&operation)
    }

    /// Whether a step after this one has posted or released the reservation that `reserve` makes at this ledger.
    pub(crate) fn has_ended(&self, step: &StepId<'_>, ledger: &str, reserve: &Leg) -> bool {
        let steps = self.definition.steps.iter().zip(&self.saga.steps);
        let forward = steps.clone().skip(step.index + 1).filter(|_| !step.is_undo);
        let forward = forward.map(|(defined, status)| (&defined.forward, &status.forward));
        // Undos run last first.
        let undos = steps.take(if step.is_undo { step.index } else { usize::MAX });
        let undos = undos.map(|(defined, status)| (&defined.undo, &status.undo));
        forward
            .chain(undos)
            .filter(|(_, run)| run.as_ref().is_some_and(|run| run.state() == StepState::Done))
            .flat_map(|(work, _)| self.legs(work.as_ref(), ledger).unwrap_or_default())
            .any(|leg| {
                legs::ends(&leg)
                    && (&leg.account, &leg.reservation) == (&reserve.account, &reserve.reservation)
            })
    }
}

/// The legs that the step with this transaction id has at a ledger; `None` if it is no step of a known saga. With
/// `is_lost` the saga need not show the step, because the log that did is lost.
pub(crate) async fn defined_legs(
    client: &Client,
    id: &str,
    ledger: &str,
    is_lost: bool,
) -> Result<Option<Vec<Leg>>, Error> {
    let Some(step) = StepId::of(id) else {
        return Ok(None);
    };
    let known = Known::get(client, step.saga).await?;
    Ok(known.and_then(|known| {
        let defined = known.definition.steps.get(step.index)?;
        let status = known.saga.steps.get(step.index)?;
        let (work, run) = if step.is_undo {
            (&defined.undo, &status.undo)
        } else {
            (&defined.forward, &status.forward)
        };
        // Another caller may have used the step's id for other content.
        let is_own = run.as_ref().filter(|run| run.id == id).map_or(is_lost, |run| {
            run.state() != StepState::Failed && run.problem() != SagaProblem::Impossible
        });
        known.legs(work.as_ref(), ledger).filter(|_| is_own)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ids_that_a_saga_makes_are_steps() {
        let step = |saga, index, is_undo| Some(StepId { saga, index, is_undo });
        assert_eq!(StepId::of("o1/1/do"), step("o1", 0, false));
        assert_eq!(StepId::of("a/2/do/12/undo/3"), step("a/2/do", 11, true));
        for other in [
            "T",
            "o1/do",
            "/1/do",
            "o1/0/do",
            "o1/x/do",
            "o1/1/done",
            "o1/1/do/x",
            "o1/1/do/1/2",
        ] {
            assert_eq!(StepId::of(other), None, "{other}");
        }
    }
}
