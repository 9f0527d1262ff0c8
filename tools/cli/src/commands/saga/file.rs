//! Reads a saga's definition, or one transaction, from YAML or JSON. docs/guides/sagas.md describes the keys.
//!
//! A file must always give the same bytes, or a repeated start would be refused as another definition.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use covenant_base::text_file;
use covenant_client::v1::{SagaDefinition, SagaStep, StepWork};
use covenant_saga::draft::{Undo, step_kind};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_saphyr::Spanned;

use super::inputs::{Inputs, SetArgs, declared, scope};
use super::payload::{Payloads, as_written};
use super::pitfalls;
use super::value::millis;
use super::work::Work;
use crate::exit::Failure;

const MAX_FILE_BYTES: usize = 1 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    name: String,
    #[serde(default)]
    owner: String,
    #[serde(default, deserialize_with = "declared")]
    inputs: Inputs,
    steps: Vec<Spanned<Step>>,
}

#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct Step {
    name: String,
    #[serde(rename = "do")]
    forward: Option<Work>,
    undo: Option<Undo<Work>>,
    pivot: bool,
    must_succeed: Option<bool>,
    together: bool,
    owner: Option<String>,
    attempts: Option<NonZeroU32>,
    #[serde(deserialize_with = "millis")]
    backoff: u64,
    #[serde(deserialize_with = "millis")]
    deadline: u64,
    #[serde(deserialize_with = "millis")]
    timeout: u64,
}

/// What a file defines.
pub(super) struct Read {
    pub(super) definition: SagaDefinition,
    /// Whether the definition has the saga's id in it.
    pub(super) has_id: bool,
    source: String,
}

impl Read {
    /// The whole file as JSON, with its placeholders still in it.
    pub(super) fn to_json(&self) -> Result<String, String> {
        as_written(&self.source, "", &parse(&self.source, "saga check")?)
    }
}

/// Reads and checks the definition of the saga with this id; `-` is stdin.
pub(super) fn read(path: &str, set: &SetArgs, id: &str) -> Result<Read, Failure> {
    let read = source(path).and_then(|source| {
        let file: File = parse(&source, "saga check").map_err(|why| match kind(&source) {
            Some(Kind::Transaction) => {
                "it has no `steps`, so it is one transaction and not a saga; send it with `covenant tx run`"
                    .into()
            }
            _ => why,
        })?;
        let names = file.steps.iter().map(|step| step.value.name.clone()).collect();
        let has_http = file.steps.iter().any(|step| step.value.has_http());
        let scope = scope(&file.inputs, &source, set, ("saga.id", id), names, has_http)?;
        let definition = build(
            file,
            Payloads {
                source: &source,
                scope: &scope,
            },
        )?;
        Ok(Read {
            definition,
            has_id: scope.has_used_id(),
            source,
        })
    });
    read.map_err(|why| Failure::usage("SAGA_FILE", format!("{path}: {why}")))
}

/// Reads the file of the transaction with this id. It has the keys of a step's `do`, and may have `inputs`.
pub(crate) fn read_transaction(path: &str, set: &SetArgs, id: &str) -> Result<StepWork, Failure> {
    let read = source(path).and_then(|source| {
        let mut work: Work = parse(&source, "tx run").map_err(|why| match kind(&source) {
            Some(Kind::Saga) => "it has `steps`, so it is a saga and not one transaction; start it with `covenant saga start`".into(),
            _ => why,
        })?;
        let scope = scope(&work.inputs.take(), &source, set, ("transaction.id", id), BTreeSet::new(), work.is_http())?;
        let work = work.build(Payloads {
            source: &source,
            scope: &scope,
        })?;
        if work.action.is_some() || work.branches.is_empty() {
            return Err("give `branches`, or a ledger's key such as `transfer`. Only a saga has actions and HTTP steps".into());
        }
        if work.branches.iter().any(|one| !one.append_result.is_empty()) {
            return Err("`append-result` needs an earlier step, so only a saga has it".into());
        }
        Ok(work)
    });
    read.map_err(|why| Failure::usage("TRANSACTION_FILE", format!("{path}: {why}")))
}

enum Kind {
    Saga,
    Transaction,
}

/// What the keys at the top of a file say that it is.
fn kind(source: &str) -> Option<Kind> {
    let keys: BTreeMap<String, IgnoredAny> = parse(source, "").ok()?;
    let of_transaction = ["branches", "transfer", "reserve", "post", "release", "version"];
    match keys.contains_key("steps") {
        true => Some(Kind::Saga),
        false => of_transaction
            .iter()
            .any(|key| keys.contains_key(*key))
            .then_some(Kind::Transaction),
    }
}

fn source(path: &str) -> Result<String, String> {
    let source = text_file::read_or_stdin(path.as_ref(), MAX_FILE_BYTES)?;
    pitfalls::check(&source).map(|()| source)
}

/// `command` is the one whose help has an example.
fn parse<T: DeserializeOwned>(text: &str, command: &str) -> Result<T, String> {
    if text.trim().is_empty() {
        return Err(format!("it is empty; `covenant {command} --help` has an example"));
    }
    let options = serde_saphyr::options! {
        // Otherwise the country `NO` in a payload would become `false`.
        strict_booleans: true,
        // Otherwise the first word of `!urgent order` would be dropped.
        reject_unsupported_tags: true,
        // Many steps may share one anchor. Other limits of the budget bound what aliases expand to.
        budget: serde_saphyr::budget! { enforce_alias_anchor_ratio: false },
        with_snippet: false,
    };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| explain(&error, text))
}

fn build(file: File, payloads: Payloads<'_>) -> Result<SagaDefinition, String> {
    let mut definition = SagaDefinition {
        name: file.name,
        steps: Vec::new(),
    };
    for (number, step) in (1..).zip(file.steps) {
        let (line, name) = (step.referenced.line(), step.value.name.escape_debug().to_string());
        let step = step.value.build(definition.steps.last(), &file.owner, payloads);
        definition
            .steps
            .push(step.map_err(|why| format!("line {line}: step {number} ({name:.64}): {why}"))?);
        // Every prefix of a valid saga is valid, so this finds the line of the first fault.
        covenant_saga::check(&definition).map_err(|why| format!("line {line}: {why}"))?;
    }
    covenant_saga::check(&definition).map(|()| definition)
}

/// Quotes the line with escapes, so that a tab or a no-break space can be seen.
fn explain(error: &serde_saphyr::Error, text: &str) -> String {
    let why = error.render_with_formatter(&serde_saphyr::UserMessageFormatter);
    let index = error.location().and_then(|at| at.line().checked_sub(1));
    let Some(line) = index.and_then(|index| text.lines().nth(index as usize)) else {
        return why;
    };
    let hint = match crate::parse::visible(&line.replace('\t', " ")) {
        Err(invisible) => format!("; {invisible}"),
        Ok(line) if line.contains(" //") || line.contains(" /*") => {
            "; neither JSON nor YAML has // or /* comments".into()
        }
        Ok(line) if line.contains("${") => "; put a value with ${ } in quotation marks".into(),
        Ok(_) => String::new(),
    };
    format!("{why}: {:?}{hint}", format!("{line:.200}"))
}

impl Step {
    fn has_http(&self) -> bool {
        let undo = self.undo.iter().flat_map(|undo| &undo.0);
        self.forward.iter().chain(undo).any(Work::is_http)
    }

    fn build(
        self,
        before: Option<&SagaStep>,
        owner: &str,
        payloads: Payloads<'_>,
    ) -> Result<SagaStep, String> {
        let before = before.map(SagaStep::kind);
        let kind = step_kind(before, self.pivot, self.must_succeed, self.undo.as_ref())?;
        let undo = self.undo.and_then(|undo| undo.0);
        let undo = undo.map(|undo| undo.build(payloads)).transpose();
        Ok(SagaStep {
            name: self.name,
            kind: kind.into(),
            forward: Some(
                self.forward
                    .ok_or("it does nothing; give it a `do`")?
                    .build(payloads)?,
            ),
            undo: undo.map_err(|why| format!("its undo: {why}"))?,
            together: self.together,
            owner: self.owner.unwrap_or_else(|| owner.into()),
            attempts: self.attempts.map_or(0, NonZeroU32::get),
            backoff_ms: self.backoff,
            deadline_ms: self.deadline,
            timeout_ms: self.timeout,
        })
    }
}
