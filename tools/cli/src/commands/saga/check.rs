//! `covenant saga check`: validates a definition file, draws it, and shows its payloads.

use base64::prelude::{BASE64_STANDARD, Engine};
use covenant_client::v1::{SagaStep, StepKind, StepWork};
use covenant_kit::object::Object;
use covenant_kit::table::{Column, column};
use covenant_proto::ledger::v1::{Direction, Leg, Operation};
use covenant_saga::http::Request;
use covenant_saga::{TEMPLATE_PREFIX, request};
use prost::Message;

use super::{SetArgs, file, saga_id, view};
use crate::exit::{Exit, Failure};
use crate::output::{Output, Table};
use crate::parse::duration_text;
use crate::view::text;

const PAYLOADS: &[Column] = &[
    column("STEP", "step"),
    column("PART", "part"),
    column("TO", "to"),
    column("PAYLOAD", "shown"),
];

#[derive(clap::Args)]
#[command(after_help = "\
Exit codes:
  0   valid. With -o json, `definition_base64` is the SagaDefinition for StartSaga
  2   not valid, or an input has no value

An example; docs/guides/sagas.md lists all keys:
  steps:
    - name: pay
      do:   {transfer: {from: bank/alice, to: bank/shop, amount: 500}}
      undo: {transfer: {from: bank/shop, to: bank/alice, amount: 500}}
    - name: book
      pivot: true
      do: {action: seats, json: {seat: 12A}}")]
pub(crate) struct Args {
    /// The definition, in YAML or JSON; - reads stdin.
    file: String,
    #[command(flatten)]
    set: SetArgs,
    /// The value of $saga.id. Without it, a file that uses the id is shown with an example, and has no `definition_base64`.
    #[arg(long, value_parser = saga_id)]
    id: Option<String>,
    #[command(flatten)]
    output: Output,
}

pub(super) fn run(args: Args) -> Result<Exit, Failure> {
    let id = args.id.as_deref().unwrap_or("saga-1");
    let file::Read {
        definition, has_id, ..
    } = file::read(&args.file, &args.set, id)?;
    let encoded = BASE64_STANDARD.encode(definition.encode_to_vec());
    let definition = covenant_saga::with_safe_repeats(definition);
    let steps = definition.steps.iter().map(|step| {
        Object::default()
            .with("name", &step.name)
            .with("kind", view::kind(step.kind()))
            .with("together", step.together)
            .with("owner", text(&step.owner))
            .with("do", step.forward.as_ref().map(work))
            .with("undo", step.undo.as_ref().map(work))
    });
    let shown = Object::default()
        .with("name", text(&definition.name))
        .with_list("steps", steps)
        .with(
            "definition_base64",
            (args.id.is_some() || !has_id).then_some(encoded),
        )
        .with_list("payloads", definition.steps.iter().flat_map(payloads));
    args.output.one(&shown, |wide| {
        vec![
            drawing(&definition.steps),
            Table::of(PAYLOADS, shown.list("payloads"), wide),
        ]
    })?;
    Ok(Exit::Done)
}

/// Everything that a step sends, in both directions.
fn payloads(step: &SagaStep) -> Vec<Object> {
    let mut rows = Vec::new();
    for (part, work) in [("do", &step.forward), ("undo", &step.undo)] {
        let Some(work) = work else { continue };
        let action = work
            .action
            .iter()
            .map(|one| (one.service.clone(), &one.operation));
        let branches = work
            .branches
            .iter()
            .map(|one| (one.participant.clone(), &one.operation));
        let events = work
            .events
            .iter()
            .map(|one| (format!("event {}", one.r#type), &one.data));
        rows.extend(action.chain(branches).chain(events).map(|(to, bytes)| {
            Object::default()
                .with("step", &step.name)
                .with("part", part)
                .with("to", to)
                .with("shown", readable(bytes))
                .with("base64", BASE64_STANDARD.encode(bytes))
        }));
    }
    rows
}

/// A payload on one line: a ledger's operation in words, a text, or base64.
fn readable(bytes: &[u8]) -> String {
    if let Some(Ok(request)) = Request::of(bytes) {
        return readable(covenant_operator::view::work::request_line(&request).as_bytes());
    }
    let bytes = bytes.strip_prefix(TEMPLATE_PREFIX.as_bytes()).unwrap_or(bytes);
    let operation = Operation::decode(bytes).unwrap_or_default();
    if !operation.legs.is_empty() && operation.assertions.is_empty() && operation.encode_to_vec() == bytes {
        return Vec::from_iter(operation.legs.iter().map(leg)).join(", ");
    }
    match str::from_utf8(bytes) {
        Ok(text) if crate::parse::visible(text).is_ok() && text.trim() == text => text.to_owned(),
        Ok(text) => format!("{text:?}"),
        Err(_) => format!("base64 {}", BASE64_STANDARD.encode(bytes)),
    }
}

fn leg(leg: &Leg) -> String {
    let Leg {
        account,
        amount,
        currency,
        reservation,
        ..
    } = leg;
    let lasts = leg
        .expires_after
        .and_then(|lasts| lasts.try_into().ok())
        .unwrap_or_default();
    match leg.direction() {
        Direction::Debit => format!("debit {account} {amount} {currency}"),
        Direction::Credit => format!("credit {account} {amount} {currency}"),
        Direction::Reserve => format!(
            "reserve {account} {amount} {currency} as {reservation} for {}",
            duration_text(lasts)
        ),
        Direction::Post => format!("post {account} {amount} {currency} from {reservation}"),
        Direction::Release => format!("release {reservation} of {account}"),
        Direction::AssertVersion => format!("{account} has version {}", leg.version),
        Direction::Unspecified => format!("{leg:?}"),
    }
}

fn drawing(steps: &[SagaStep]) -> Table {
    let mut table = Table::new(&["FLOW", "DO", "UNDO", "IF-IT-FAILS"]);
    let line = |text: &str| [text, " ", " ", " "].map(String::from).to_vec();
    for (index, step) in steps.iter().enumerate() {
        let next = steps.get(index + 1);
        let is_stage_end = !next.is_some_and(|next| next.together);
        let node = if step.together || !is_stage_end {
            "+-o"
        } else {
            "o"
        };
        let fails = match (step.kind(), &*step.owner) {
            (StepKind::MustSucceed, "") => "STUCK: an operator must act".into(),
            (StepKind::MustSucceed, owner) => format!("STUCK: {owner} must act"),
            _ => "compensate".into(),
        };
        let [forward, undo] =
            [&step.forward, &step.undo].map(|one| one.as_ref().map(work).unwrap_or_default());
        let pivot = if step.kind() == StepKind::Pivot {
            " (pivot)"
        } else {
            ""
        };
        let name = format!("{node} {} {}{pivot}", index + 1, step.name);
        table.row(vec![name, forward, undo, fails]);
        if next.is_some_and(|next| next.kind() == StepKind::MustSucceed && next.kind != step.kind) {
            table.row(line("|== no way back =="));
        } else if is_stage_end {
            table.row(line("|"));
        }
    }
    table.row(line("* completed"));
    table
}

fn work(work: &StepWork) -> String {
    match &work.action {
        Some(action) if let Some(request) = request(work) => {
            let once = if request.is_repeatable() {
                ""
            } else {
                ", not repeatable"
            };
            format!("HTTP request to {}{once}", action.service)
        }
        Some(action) if action.uses.is_empty() => format!("action at {}", action.service),
        Some(action) => format!("action at {}, uses {}", action.service, action.uses.join(", ")),
        None => {
            let names: Vec<&str> = work.branches.iter().map(|one| &*one.participant).collect();
            format!("transaction at {}", names.join(", "))
        }
    }
}
