//! Checks the shape and the bounds of a definition (G2), and groups its steps into stages.

use std::collections::BTreeSet;
use std::ops::Range;

use covenant_proto::v1::{SagaDefinition, SagaStep, StepKind, StepWork};
use covenant_rules::{Limits, Name};
use prost::Message;

use crate::http::{MAX_FIELDS, Request};
use crate::results::{KEY, has_key_placeholder, is_http, is_key, placeholders, request, wanted, works};

/// The maximum number of steps in a saga.
pub const MAX_STEPS: usize = 32;
/// The maximum size of an action's result.
pub const MAX_RESULT_BYTES: usize = 1024;
/// The maximum length of a text in a saga's history.
pub const MAX_TEXT_BYTES: usize = 256;
/// The maximum size of a definition plus its results. With history and progress they fit into one journal record.
const MAX_DEFINITION_BYTES: usize = 32 * 1024;
const MAX_NAME_BYTES: usize = 64;
const YEAR_MS: u64 = 365 * 86_400_000;

/// Checks a definition. The error names the step and says how to fix it.
pub fn check(definition: &SagaDefinition) -> Result<(), String> {
    let steps = &definition.steps;
    text("the name", &definition.name, MAX_NAME_BYTES)?;
    if !(1..=MAX_STEPS).contains(&steps.len()) {
        return Err(format!("there are {} steps; give 1 to {MAX_STEPS}", steps.len()));
    }
    for stage in stages(steps) {
        let earlier = &steps[..stage.start as usize - 1];
        for number in stage {
            let (before, step) = (&steps[..number as usize - 1], &steps[number as usize - 1]);
            let checked = fields(step, before).and_then(|()| shape(step, before));
            let checked = checked.and_then(|()| directions(step, earlier, has_key_placeholder(steps)));
            checked.map_err(|why| {
                format!(
                    "step {number} ({:.64}): {why}",
                    step.name.escape_debug().to_string()
                )
            })?;
        }
    }
    let undos = steps.iter().filter_map(|step| request(step.undo.as_ref()?));
    let results = steps.iter().filter(|step| has_result(step)).count()
        + undos.filter(|undo| undo.poll.is_some()).count();
    let bytes = definition.encoded_len() + MAX_RESULT_BYTES * results;
    if bytes > MAX_DEFINITION_BYTES {
        return Err(format!(
            "it has {bytes} bytes, counting {MAX_RESULT_BYTES} for each action's result; the bound is {MAX_DEFINITION_BYTES}: \
             pass references instead of whole documents"
        ));
    }
    for step in steps.iter().filter(|step| step.forward.iter().any(is_http)) {
        let count = wanted(steps, step).len();
        if count > MAX_FIELDS {
            return Err(format!(
                "{count} fields of the response to {} are used or kept; the bound is {MAX_FIELDS}",
                step.name
            ));
        }
        let mut used = works(steps).flat_map(|work| placeholders(work).unwrap_or_default());
        if count == 0 && used.any(|(name, _)| name == step.name) {
            return Err(format!(
                "${0} names no field of the response to {0}; write a field such as ${0}.id or ${0}.0.id",
                step.name
            ));
        }
    }
    Ok(())
}

/// Groups the step numbers into stages. The steps of one stage run concurrently.
pub(crate) fn stages(steps: &[SagaStep]) -> Vec<Range<u32>> {
    let mut next = 1;
    let numbers = |stage: &[SagaStep]| {
        next += stage.len() as u32;
        next - stage.len() as u32..next
    };
    steps.chunk_by(|_, step| step.together).map(numbers).collect()
}

pub(crate) fn is_before_pivot(step: &SagaStep) -> bool {
    matches!(step.kind(), StepKind::Undoable | StepKind::NoUndo)
}

fn has_result(step: &SagaStep) -> bool {
    step.forward.as_ref().is_some_and(|work| work.action.is_some())
}

fn text(what: &str, text: &str, most: usize) -> Result<(), String> {
    if text.len() > most {
        return Err(format!("{what} has {} bytes; give at most {most}", text.len()));
    }
    if text.contains(char::is_control) {
        return Err(format!("{what} has a control character; give one line of text"));
    }
    Ok(())
}

fn fields(step: &SagaStep, before: &[SagaStep]) -> Result<(), String> {
    let is_plain = |c: u8| c.is_ascii_alphanumeric() || c == b'-' || c == b'_';
    if !(1..=MAX_NAME_BYTES).contains(&step.name.len()) || !step.name.bytes().all(is_plain) {
        return Err(format!(
            "give it a name of 1 to {MAX_NAME_BYTES} ASCII letters, digits, '-' and '_'"
        ));
    }
    if before.iter().any(|other| other.name == step.name) {
        return Err("an earlier step has this name; give each step its own name".into());
    }
    for (what, ms, most) in [
        ("backoff", step.backoff_ms, YEAR_MS),
        ("deadline", step.deadline_ms, YEAR_MS),
        ("timeout", step.timeout_ms, Limits::DEFAULT.max_deadline_ms),
    ] {
        if ms > most {
            return Err(format!("its {what} is {ms} ms; give at most {most} ms"));
        }
    }
    text("its owner", &step.owner, 128)
}

fn shape(step: &SagaStep, before: &[SagaStep]) -> Result<(), String> {
    let kind = step.kind();
    if kind == StepKind::Unspecified {
        return Err("say whether it has an undo, needs none, is the pivot or must succeed".into());
    }
    if let Some(first) = before.iter().find(|other| !is_before_pivot(other))
        && kind != StepKind::MustSucceed
    {
        let first = &first.name;
        return Err(format!(
            "after {first} the saga only goes forward, so this step must succeed: it cannot be a pivot or be compensated; reorder the steps"
        ));
    }
    let same_side = |last: &SagaStep| last.kind() == kind || (is_before_pivot(last) && is_before_pivot(step));
    Err(match (kind == StepKind::Undoable, &step.undo) {
        (true, None) => "it has no undo; give one, or say that it needs none",
        (false, Some(_)) => "it has an undo, which would never run; remove that, or move the step before the pivot",
        _ if step.together && !before.last().is_some_and(same_side) => {
            "it can run together only with a step before it on the same side of the pivot; the pivot runs alone"
        }
        _ => return Ok(()),
    }
    .into())
}

fn directions(step: &SagaStep, earlier: &[SagaStep], has_key: bool) -> Result<(), String> {
    let gives = |step: &SagaStep, name: &str| step.name == name && has_result(step);
    let is_earlier = |name: &str| earlier.iter().any(|step| gives(step, name));
    work(
        step.forward
            .as_ref()
            .ok_or("it does nothing; give it a transaction or an action")?,
        has_key,
        is_earlier,
    )?;
    let undo = step
        .undo
        .as_ref()
        .map(|undo| work(undo, has_key, |name| is_earlier(name) || gives(step, name)));
    undo.unwrap_or(Ok(())).map_err(|why| format!("its undo: {why}"))
}

fn work(work: &StepWork, has_key: bool, has_result: impl Fn(&str) -> bool) -> Result<(), String> {
    if work.action.is_some() != work.branches.is_empty() {
        return Err("give either a transaction or an action".into());
    }
    if work.action.is_some() && !work.events.is_empty() {
        return Err("only a transaction carries events; let the service write them to its outbox".into());
    }
    let (count, most) = (work.branches.len(), Limits::DEFAULT.max_branches);
    if count > most {
        return Err(format!("it has {count} branches; give at most {most}"));
    }
    let (branches, action) = (work.branches.iter(), work.action.iter());
    let mut seen = BTreeSet::new();
    for name in branches
        .clone()
        .map(|one| &one.participant)
        .chain(action.clone().map(|one| &one.service))
    {
        Name::new(name).map_err(|why| format!("the name {:?}: {why}", format!("{name:.128}")))?;
        if !seen.insert(name) {
            return Err(format!("{name} is named twice; give one branch per participant"));
        }
    }
    if let Some(request) = action.clone().find_map(|one| Request::of(&one.operation)) {
        request?.check()?;
        if action.clone().any(|one| !one.uses.is_empty()) {
            return Err("an HTTP step takes no `uses`; write $STEP.FIELD in its path or body".into());
        }
    }
    let mut placeholders = placeholders(work)?;
    if has_key && placeholders.iter().any(is_key) {
        if !is_http(work) {
            return Err(format!(
                "${KEY} can be used only in an HTTP request; other steps get their key anyway"
            ));
        }
        placeholders.retain(|name| !is_key(name));
    }
    let appended = branches
        .map(|one| &one.append_result)
        .filter(|name| !name.is_empty());
    if let Some(name) = appended
        .chain(action.flat_map(|one| &one.uses))
        .chain(placeholders.iter().map(|(step, _)| step))
        .find(|name| !has_result(name))
    {
        let name = format!("{name:.64}");
        return Err(format!(
            "it uses the result of {name:?}; name a step that is an action and ends before this one begins"
        ));
    }
    covenant_proto::events::check(&work.events)?;
    text("its description", &work.description, MAX_TEXT_BYTES)
}
