//! Shows a saga.

use base64::prelude::{BASE64_STANDARD, Engine};
use covenant_client::v1::{
    HistoryRecord, Saga, SagaNote, SagaNoteKind, SagaOrder, SagaProblem, StepKind, StepRun, StepState,
    StepStatus,
};
use covenant_kit::object::Object;
use covenant_kit::table::{Column, cell, column};
use serde_json::Value;

use crate::view::{strip, text};
use covenant_kit::parse::time_text;

/// The columns of [`object`].
pub const COLUMNS: &[Column] = &[
    column("ID", "saga_id"),
    column("NAME", "name").wide(),
    column("STATE", "state"),
    column("BY-HAND", "by_hand"),
    column("WAITS-FOR", "waits_for"),
    column("OWNER", "owners"),
    column("STARTED", "started").wide(),
    column("UPDATED", "updated"),
    column("PROBLEM", "problem").wide(),
    column("ETAG", "etag").wide(),
    column("DETAIL", "detail"),
];

/// The columns of a saga's steps.
pub const STEPS: &[Column] = &[
    column("STEP", "name"),
    column("KIND", "kind"),
    column("OWNER", "owner"),
    column("DO", "do").format(run_text),
    column("UNDO", "undo").format(run_text),
    column("RESULT", "do").format(|run| cell(&run["result"])),
    column("DO-ID", "do").format(|run| cell(&run["id"])).wide(),
    column("UNDO-ID", "undo").format(|run| cell(&run["id"])).wide(),
];

/// The columns of a saga's history.
pub const HISTORY: &[Column] = &[
    column("TIME", "time"),
    column("STEP", "step"),
    column("UNDO", "undo"),
    column("WHAT", "kind"),
    column("TEXT", "text"),
];

/// The columns of the commands that an operator could give a saga.
pub const OPTIONS: &[Column] = &[
    column("ORDER", "order"),
    column("STEP", "step"),
    column("ALLOWED", "allowed"),
    column("CONSEQUENCE", "consequence"),
];

/// The columns of [`remembered`].
pub const REMEMBERED: &[Column] = &[
    column("REMEMBERED-BY", "participant"),
    column("ID", "id"),
    column("STATE", "state"),
    column("TIME", "time"),
    column("RESULT", "result"),
];

/// An id that a participant or service remembers.
pub fn remembered(record: &HistoryRecord) -> Object {
    Object::default()
        .with("participant", &record.participant)
        .with("id", &record.id)
        .with("state", strip(record.state().as_str_name(), "HISTORY_STATE_"))
        .with(
            "time",
            (record.time_unix_ms > 0).then(|| time_text(record.time_unix_ms)),
        )
        .with("result", std::str::from_utf8(&record.result).ok().and_then(text))
        .with("result_base64", text(&BASE64_STANDARD.encode(&record.result)))
}

/// All that is known of a saga.
pub fn object(saga: &Saga) -> Object {
    let is_open = |run: &Option<StepRun>| {
        run.iter().any(|run| {
            !matches!(
                run.state(),
                StepState::Done | StepState::Failed | StepState::Skipped
            )
        })
    };
    let open = saga
        .steps
        .iter()
        .filter(|step| is_open(&step.forward) || is_open(&step.undo));
    let label = |step: &StepStatus| step.name.clone() + if is_open(&step.undo) { "/undo" } else { "" };
    let mut owners: Vec<_> = open.clone().filter_map(|step| text(&step.owner)).collect();
    owners.dedup();
    let options = saga.options.iter().map(|option| {
        Object::default()
            .with("order", order(option.order()))
            .with("step", text(&option.step))
            .with("allowed", option.allowed)
            .with("consequence", &option.consequence)
    });
    Object::default()
        .with("saga_id", &saga.saga_id)
        .with("name", text(&saga.name))
        .with("state", covenant_saga::word(saga.state()))
        .with("by_hand", saga.by_hand)
        .with("waits_for", open.map(label).collect::<Vec<_>>())
        .with("owners", owners)
        .with("problem", problem(saga.problem()))
        .with("detail", detail(saga))
        .with("turned_back", text(&saga.turned_back))
        .with("started", time_text(saga.started_unix_ms))
        .with("updated", time_text(saga.updated_unix_ms))
        .with("etag", &saga.etag)
        .with_list("steps", saga.steps.iter().map(step))
        .with_list("history", saga.history.iter().map(|one| note(saga, one)))
        .with_list("options", options)
        .with_list("remembered", saga.remembered.iter().map(remembered))
        .with("unanswered", &saga.unanswered)
}

/// Why the saga is stuck, why it waits, or why it compensates; or else the last thing that happened.
fn detail(saga: &Saga) -> Option<String> {
    let last = saga.history.last();
    let failure = last.filter(|note| matches!(note.kind(), SagaNoteKind::NotDone | SagaNoteKind::Unknown));
    let [failure, last] = [failure, last].map(|note| text(&note?.text));
    text(&saga.detail)
        .or(failure)
        .or(text(&saga.turned_back))
        .or(last)
}

fn step(step: &StepStatus) -> Object {
    Object::default()
        .with("name", &step.name)
        .with("kind", kind(step.kind()))
        .with("owner", text(&step.owner))
        .with_object("do", step.forward.as_ref().map(run))
        .with_object("undo", step.undo.as_ref().map(run))
}

fn run(run: &StepRun) -> Object {
    Object::default()
        .with("id", &run.id)
        .with("state", strip(run.state().as_str_name(), "STEP_STATE_"))
        .with("service", text(&run.service))
        .with("tries", run.tries)
        .with("outcome_unknown", run.outcome_unknown)
        .with("by_hand", run.by_hand)
        .with("problem", problem(run.problem()))
        .with("result", std::str::from_utf8(&run.result).ok().and_then(text))
        .with("result_base64", text(&BASE64_STANDARD.encode(&run.result)))
        .with(
            "deadline",
            (run.deadline_unix_ms > 0).then(|| time_text(run.deadline_unix_ms)),
        )
}

fn run_text(run: &Value) -> String {
    let mark = |key: &str, words| if run[key] == true { words } else { "" };
    cell(&run["state"]) + mark("by_hand", " manually") + mark("outcome_unknown", ", outcome unknown")
}

fn note(saga: &Saga, note: &SagaNote) -> Object {
    let step = note
        .step
        .checked_sub(1)
        .and_then(|index| saga.steps.get(index as usize));
    Object::default()
        .with("time", time_text(note.time_unix_ms))
        .with("step", step.map(|step| &step.name))
        .with("undo", note.undo)
        .with("kind", strip(note.kind().as_str_name(), "SAGA_NOTE_KIND_"))
        .with("text", text(&note.text))
}

/// The word for the kind of a step.
pub fn kind(kind: StepKind) -> &'static str {
    strip(kind.as_str_name(), "STEP_KIND_")
}

fn problem(problem: SagaProblem) -> Option<&'static str> {
    (problem != SagaProblem::Unspecified).then(|| strip(problem.as_str_name(), "SAGA_PROBLEM_"))
}

/// The command's name on the command line.
fn order(order: SagaOrder) -> String {
    strip(order.as_str_name(), "SAGA_ORDER_")
        .to_lowercase()
        .replace('_', "-")
}
