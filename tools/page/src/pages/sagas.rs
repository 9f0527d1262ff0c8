//! Lists sagas, and shows one with its steps and what each admin command would do.

use std::time::Instant;

use covenant_client::unix_now;
use covenant_client::v1::{ListSagasRequest, Saga, SagaProblem, SagaState, StepState};
use covenant_kit::table::cell;
use covenant_kit::{READ_TIMEOUT, parse};
use covenant_operator::states;
use covenant_operator::view::saga::{self, COLUMNS, HISTORY, OPTIONS, REMEMBERED, STEPS};
use futures_util::future::try_join_all;
use serde_json::json;

use super::{PAGE_SIZE, SEARCH_BUDGET, nothing, search_form, step_input};
use crate::admin::buttons;
use crate::cells::{facts, row, row_with};
use crate::html::{Field, Page, Row, Section};
use crate::visit::Visit;
use crate::{Result, drawing, runbook};

/// The prefix of a page token once all stuck sagas have been listed.
const AFTER_STUCK: &str = "rest ";

const STATES: &[&str] = &[
    "stuck",
    "running",
    "forward-only",
    "compensating",
    "completed",
    "compensated",
];

async fn fits(visit: &Visit, one: &Saga, age_ms: u128) -> Result<bool> {
    let [id, reason, name] = ["q", "reason", "participant"].map(|name| visit.query.get(name).trim());
    let reasons = [one.problem().as_str_name(), &one.detail, &one.turned_back].join(" ");
    let fits = one.saga_id.contains(id)
        && reasons.to_lowercase().contains(&reason.to_lowercase())
        && u128::from(unix_now().saturating_sub(one.started_unix_ms)) >= age_ms;
    if !fits || name.is_empty() {
        return Ok(fits);
    }
    let sagas = visit.session.client.sagas();
    let steps = sagas.get(&one.saga_id, READ_TIMEOUT).await?.1.steps;
    let mut works = steps
        .iter()
        .flat_map(|step| step.forward.iter().chain(&step.undo));
    Ok(works.any(|work| {
        work.branches.iter().any(|branch| branch.participant == name)
            || work.action.iter().any(|action| action.service == name)
    }))
}

/// Scans until a page is full or the time is used. Without a state it lists the stuck sagas, and then the others.
async fn search(visit: &Visit, state: Option<SagaState>) -> Result<(Vec<Saga>, String)> {
    let age = visit.query.parse("age", parse::duration)?.unwrap_or_default();
    let (sagas, began) = (visit.session.client.sagas(), Instant::now());
    let (mut found, mut token) = (Vec::new(), visit.query.get("page").to_owned());
    loop {
        let rest = token.strip_prefix(AFTER_STUCK);
        let request = ListSagasRequest {
            states: Vec::from_iter(rest.is_none().then_some(state.unwrap_or(SagaState::Stuck) as i32)),
            id_prefix: String::new(),
            page_size: PAGE_SIZE - found.len() as u32,
            page_token: rest.unwrap_or(&token).to_owned(),
        };
        let mut page = sagas.list(&request, READ_TIMEOUT).await?;
        page.sagas
            .retain(|one| rest.is_none() || one.state() != SagaState::Stuck);
        let fitting = try_join_all(page.sagas.iter().map(|one| fits(visit, one, age.as_millis()))).await?;
        found.extend(std::iter::zip(page.sagas, fitting).filter_map(|(one, fits)| fits.then_some(one)));
        token = match (rest, page.next_page_token.is_empty()) {
            (None, true) if state.is_none() => AFTER_STUCK.to_owned(),
            (Some(_), false) => format!("{AFTER_STUCK}{}", page.next_page_token),
            _ => page.next_page_token,
        };
        let is_late = began.elapsed() >= SEARCH_BUDGET && token != AFTER_STUCK;
        if token.is_empty() || found.len() >= PAGE_SIZE as usize || is_late {
            return Ok((found, token));
        }
    }
}

pub(super) async fn list(visit: &Visit) -> Result<Page> {
    let state = visit.query.parse("state", |word| {
        SagaState::from_str_name(&format!("SAGA_STATE_{}", word.to_uppercase().replace('-', "_")))
            .ok_or(format!("give one of {}", STATES.join(", ")))
    })?;
    let (sagas, next) = search(visit, state).await?;
    let rows = sagas.iter().map(|one| row("saga", COLUMNS, saga::object(one)));
    let mut found = Section::new("").table(rows, nothing(&next, "No saga matches."));
    if !next.is_empty() && (1..PAGE_SIZE as usize).contains(&sagas.len()) {
        found = found.text("The search stopped here. It continues on the next page.");
    }
    Ok(Page::new("Sagas")
        .with(search_form(
            visit,
            [
                Field::new("q", "Id or part of it"),
                Field::new("participant", "Participant or service"),
                Field::new("age", "Older than (5m, 2h)"),
                Field::new("reason", "Reason"),
                Field::new("state", "State").one_of(STATES),
            ],
        ))
        .with(found.links(visit.paging(&next))))
}

/// A problem of the whole saga stops its open steps too, so they are shown as stuck and not as under way.
fn mark_halted_steps(saga: &mut Saga) {
    use SagaProblem::{DefinitionLost, HistoryLost, LatePivot};
    if !matches!(saga.problem(), HistoryLost | DefinitionLost | LatePivot) {
        return;
    }
    for run in saga
        .steps
        .iter_mut()
        .flat_map(|step| step.forward.iter_mut().chain(&mut step.undo))
    {
        if matches!(
            run.state(),
            StepState::Running | StepState::Waiting | StepState::Accepted
        ) {
            run.set_state(StepState::Stuck);
        }
    }
}

fn remembered(saga: &Saga, rows: Vec<Row>) -> Section {
    if saga.problem() != SagaProblem::HistoryLost {
        return Section::new("");
    }
    let section = Section::new("What its participants remember");
    let unanswered = saga.unanswered.iter();
    unanswered
        .fold(section, |section, who| {
            section.text(&format!("No answer from {who}."))
        })
        .table(rows, "No participant that answered remembers a step.")
}

pub(super) async fn one(visit: &Visit) -> Result<Page> {
    let id = visit.query.get("id");
    let (mut one, definition) = visit.session.client.sagas().get(id, READ_TIMEOUT).await?;
    mark_halted_steps(&mut one);
    let shown = saga::object(&one);
    let word = cell(&json!(shown)["state"]);
    let (tone, meaning) = states::explain("saga", &word);
    let (tone, manual) = match one.by_hand {
        true => (
            if tone == "bad" { tone } else { "hand" },
            " An operator settled part of it manually.",
        ),
        false => (tone, ""),
    };
    let options = shown
        .list("options")
        .iter()
        .zip(&one.options)
        .map(|(shown, option)| {
            let command = format!("saga-{}", cell(&json!(shown)["order"]));
            let command = if option.allowed { &command } else { "" };
            let links = buttons(visit, command, &[("id", id), ("step", &option.step)]);
            row_with("", OPTIONS, shown, links)
        });
    let commands = match one.state() {
        SagaState::Stuck => Section::new("What can be done")
            .text(&one.detail)
            .table(options, "")
            .links(runbook::link("SAGA_STUCK")),
        SagaState::Running => Section::new("").links(buttons(visit, "saga-cancel", &[("id", id)])),
        _ => Section::new(""),
    };
    let waits = match one.state() == SagaState::Stuck || one.detail.is_empty() {
        true => Section::new(""),
        false => Section::new("What it waits for").text(&one.detail),
    };
    let rows = |of, columns, key| shown.list(key).iter().map(move |one| row(of, columns, one));
    Ok(Page::new("Saga")
        .about(id)
        .verdict(tone, format!("{word}: {meaning}{manual}"))
        .with(waits)
        .with(commands)
        .with(remembered(
            &one,
            rows("remembered", REMEMBERED, "remembered").collect(),
        ))
        .with(Section::new("Steps").table(rows("step", STEPS, "steps"), ""))
        .with(Section::new("Input").table(step_input::rows(&definition), ""))
        .with(Section::new("Timeline").with(drawing::saga(&one)))
        .with(Section::new("Details").with(facts("saga", &COLUMNS[1..], &shown)))
        .with(Section::new("History").table(rows("note", HISTORY, "history"), "")))
}
