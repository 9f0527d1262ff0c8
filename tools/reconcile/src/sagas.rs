//! Reports sagas that are stuck, that lack an undo, or whose steps disagree with their transactions' outcomes.
//!
//! A saga is read before its transactions, and DONE and FAILED are final for a transaction's id, so load causes no differences.

use covenant_client::v1::{
    ListSagasRequest, Outcome, Saga, SagaState, StepKind, StepRun, StepState, StepStatus,
};
use covenant_client::{Client, Error, View, from_timestamp};
use covenant_kit::READ_TIMEOUT;
use covenant_kit::parse::quoted;
use covenant_kit::progress::Progress;

use crate::Advice;
use crate::difference::Difference;
use crate::scan::{MAX_DIFFERENCES, Report, known};

/// Adds all retained sagas to the report. `endpoint` is the `--endpoint` option for the commands that it proposes.
/// A coordinator that has no sagas leaves the report as it is.
pub async fn reconcile_sagas(client: &Client, endpoint: &str, report: &mut Report) -> Result<(), Error> {
    let (mut request, progress) = (ListSagasRequest::default(), Progress::default());
    while !report.is_cut {
        let page = client.sagas().list(&request, READ_TIMEOUT).await?;
        let ids = page.sagas.iter().flat_map(transactions).map(|run| run.id.clone());
        let mut outcomes = known(&client.operators(), ids).await?.into_iter();
        for saga in &page.sagas {
            let counts = report.sagas.get_or_insert_default();
            counts.sagas += 1;
            counts.by_hand += u64::from(saga.by_hand);
            progress.show(&format!("{} sagas compared", counts.sagas));
            let mut found = unfinished(saga);
            for (run, known) in transactions(saga).zip(&mut outcomes) {
                if is_comparable(saga, &known) {
                    counts.steps += 1;
                    found.extend(compare(run, &known));
                } else {
                    counts.not_comparable += 1;
                }
            }
            for mut one in found {
                // A saga that ends meanwhile is listed twice.
                let is_same =
                    |old: &Difference| (old.kind, &old.transaction_id) == (one.kind, &one.transaction_id);
                if !report.differences.iter().any(is_same) {
                    let dashes = if saga.saga_id.starts_with('-') { " --" } else { "" };
                    one.next = vec![Advice::Other(format!(
                        "covenant saga get{endpoint}{dashes} {}",
                        quoted(&saga.saga_id)
                    ))];
                    report.differences.push(one);
                }
            }
        }
        report.is_cut = report.differences.len() > MAX_DIFFERENCES;
        report.differences.truncate(MAX_DIFFERENCES);
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    Ok(())
}

/// The transactions whose outcome the saga claims to know.
fn transactions(saga: &Saga) -> impl Iterator<Item = &StepRun> {
    let runs = saga
        .steps
        .iter()
        .flat_map(|step| step.forward.iter().chain(&step.undo));
    runs.filter(|run| run.service.is_empty() && !run.by_hand)
        .filter(|run| matches!(run.state(), StepState::Done | StepState::Failed))
}

/// A saga can outlive the outcomes of its steps, so NOT_FOUND counts only if the whole saga is within their retention.
fn is_comparable(saga: &Saga, known: &View) -> bool {
    let retained_since = known.retained_since.as_ref().and_then(from_timestamp);
    match known.outcome() {
        Outcome::Committed | Outcome::Aborted => true,
        // A saga that went on with a lost history has steps that only its participants remember.
        Outcome::NotFound => !saga.by_hand && retained_since.unwrap_or(0) < saga.started_unix_ms,
        _ => false,
    }
}

fn compare(run: &StepRun, known: &View) -> Option<Difference> {
    let detail = match (run.state(), known.outcome() == Outcome::Committed) {
        (StepState::Done, false) => "the saga shows this step as done, but its transaction is not committed",
        (StepState::Failed, true) => {
            "this transaction is committed, but the saga shows its step as failed and will not compensate it"
        }
        _ => return None,
    };
    Some(Difference::new(
        "SAGA_STEP_DIFFERS",
        None,
        &run.id,
        known.xid,
        detail.into(),
    ))
}

/// The differences of a saga that is stuck, or that is compensated with a step not undone.
fn unfinished(saga: &Saga) -> Vec<Difference> {
    let not_undone = |step: &StepStatus| {
        let done = step
            .forward
            .as_ref()
            .filter(|run| run.state() == StepState::Done)?;
        let is_settled = step
            .undo
            .iter()
            .any(|undo| matches!(undo.state(), StepState::Done | StepState::Skipped));
        (step.kind() == StepKind::Undoable && !is_settled).then(|| {
            let detail = format!(
                "the saga is COMPENSATED, but its step {} was not compensated",
                step.name
            );
            Difference::new("SAGA_UNDO_MISSING", None, &done.id, None, detail)
        })
    };
    match saga.state() {
        SagaState::Stuck => vec![Difference::new(
            "SAGA_STUCK",
            None,
            &saga.saga_id,
            None,
            saga.detail.clone(),
        )],
        SagaState::Compensated => saga.steps.iter().filter_map(not_undone).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No working coordinator produces these cases, so no end-to-end test can.
    #[test]
    fn a_done_step_needs_its_commit_while_retained_and_its_undo_once_compensated() {
        let done = StepRun {
            state: StepState::Done.into(),
            ..StepRun::default()
        };
        let mut saga = Saga {
            state: SagaState::Compensated.into(),
            started_unix_ms: 50,
            ..Saga::default()
        };
        for (outcome, since, differs) in [
            (Outcome::Committed, 0, false),
            (Outcome::Aborted, 99, true),
            (Outcome::NotFound, 1, true),
            (Outcome::NotFound, 99, false),
        ] {
            let known = View {
                outcome: outcome.into(),
                retained_since: Some(covenant_client::to_timestamp(since)),
                ..View::default()
            };
            assert_eq!(
                is_comparable(&saga, &known) && compare(&done, &known).is_some(),
                differs
            );
        }
        saga.steps.push(StepStatus {
            kind: StepKind::Undoable.into(),
            forward: Some(done.clone()),
            ..StepStatus::default()
        });
        assert_eq!(unfinished(&saga)[0].kind, "SAGA_UNDO_MISSING");
        saga.steps[0].undo = Some(done);
        assert!(unfinished(&saga).is_empty());
    }
}
