//! Reads a saga's definition from YAML or JSON. coordinator/SAGAS.md describes the keys.
//!
//! A file must always give the same bytes, or a repeated start would be refused as another definition.

use std::collections::BTreeMap;
use std::io::Read;
use std::num::NonZeroU32;
use std::{fmt, fs, io};

use covenant_client::v1::{self, SagaDefinition, SagaStep, StepAction, StepBranch, StepKind, StepWork};
use covenant_proto::ledger::v1::Direction;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_saphyr::Spanned;

use super::ledger;
use super::value::{millis, payload};
use crate::exit::Failure;

const MAX_FILE_BYTES: usize = 1 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    name: String,
    #[serde(default)]
    owner: String,
    steps: Vec<Spanned<Step>>,
}

#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct Step {
    name: String,
    #[serde(rename = "do")]
    forward: Option<Work>,
    undo: Option<Undo>,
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

/// Work, or the word `none`.
struct Undo(Option<Work>);

// The three payload keys are repeated, because serde's `flatten` loses line numbers and the check for unknown keys.
#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
struct Work {
    action: Option<String>,
    text: Option<String>,
    json: Option<Value>,
    base64: Option<String>,
    uses: Vec<String>,
    branches: Vec<Branch>,
    transfer: Option<ledger::Transfer>,
    reserve: Option<ledger::Reserve>,
    post: Option<ledger::Transfer>,
    release: Option<ledger::Release>,
    version: Option<ledger::Version>,
    events: Vec<Event>,
    description: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Branch {
    participant: String,
    text: Option<String>,
    json: Option<Value>,
    base64: Option<String>,
    #[serde(default)]
    append_result: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Event {
    r#type: String,
    subject: String,
    text: Option<String>,
    json: Option<Value>,
    base64: Option<String>,
    content_type: Option<String>,
    #[serde(default)]
    attributes: BTreeMap<String, String>,
}

/// Reads and checks a definition; `-` is stdin.
pub(super) fn read(path: &str) -> Result<SagaDefinition, Failure> {
    let definition = bytes(path)
        .map_err(|why| format!("it cannot be read: {why}"))
        .and_then(|bytes| parse(&bytes));
    definition.map_err(|why| Failure::usage("SAGA_FILE", format!("{path}: {why}")))
}

fn bytes(path: &str) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> = match path {
        "-" => Box::new(io::stdin()),
        _ => Box::new(fs::File::open(path)?),
    };
    let mut bytes = Vec::new();
    source.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn parse(bytes: &[u8]) -> Result<SagaDefinition, String> {
    if bytes.len() > MAX_FILE_BYTES {
        return Err(format!(
            "it has more than {MAX_FILE_BYTES} bytes; pass references in place of documents"
        ));
    }
    // A byte order mark overrides the encoding.
    let (text, _, is_damaged) = encoding_rs::UTF_8.decode(bytes);
    if is_damaged || text.contains('\0') {
        return Err("it is neither UTF-8 nor UTF-16 with a byte order mark; save it as UTF-8".into());
    }
    if text.trim().is_empty() {
        return Err("it is empty; `covenant saga check --help` has an example".into());
    }
    // Otherwise the country `NO` in a payload would become `false`.
    let options = serde_saphyr::options! { strict_booleans: true, with_snippet: false };
    let file: File =
        serde_saphyr::from_str_with_options(&text, options).map_err(|error| explain(&error, &text))?;
    let mut definition = SagaDefinition {
        name: file.name,
        steps: Vec::new(),
    };
    for (number, step) in (1..).zip(file.steps) {
        let (line, name) = (step.referenced.line(), step.value.name.escape_debug().to_string());
        let step = step.value.build(definition.steps.last(), &file.owner);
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
    match index.and_then(|index| text.lines().nth(index as usize)) {
        Some(line) => format!("{why}: {:?}", format!("{line:.200}")),
        None => why,
    }
}

impl Step {
    fn build(self, before: Option<&SagaStep>, owner: &str) -> Result<SagaStep, String> {
        let is_past_pivot =
            before.is_some_and(|step| matches!(step.kind(), StepKind::Pivot | StepKind::MustSucceed));
        let kind = match (self.pivot, self.must_succeed, &self.undo) {
            (true, Some(true), _) => {
                return Err("a pivot may fail; give either `pivot` or `must-succeed`".into());
            }
            (true, ..) => StepKind::Pivot,
            (_, said, _) if said.unwrap_or(is_past_pivot) => StepKind::MustSucceed,
            (.., Some(Undo(Some(_)))) => StepKind::Undoable,
            (.., Some(Undo(None))) => StepKind::NoUndo,
            (.., None) => {
                return Err("give it an `undo`, `undo: none`, `pivot: true` or `must-succeed: true`".into());
            }
        };
        let undo = self.undo.and_then(|undo| undo.0).map(Work::build).transpose();
        Ok(SagaStep {
            name: self.name,
            kind: kind.into(),
            forward: Some(self.forward.ok_or("it does nothing; give it a `do`")?.build()?),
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

impl Work {
    fn build(self) -> Result<StepWork, String> {
        let (operation, uses) = (payload(self.text, self.json, self.base64)?, self.uses);
        if self.action.is_none() && !(operation.is_empty() && uses.is_empty()) {
            return Err(
                "`text`, `json`, `base64` and `uses` need `action: SERVICE`; a branch has its own payload"
                    .into(),
            );
        }
        let mut ledgers = ledger::Operations::default();
        self.transfer
            .map_or(Ok(()), |one| ledgers.transfer(one, Direction::Debit))?;
        self.post
            .map_or(Ok(()), |one| ledgers.transfer(one, Direction::Post))?;
        self.reserve.map_or(Ok(()), |one| ledgers.reserve(one))?;
        self.release.map_or(Ok(()), |one| ledgers.release(one))?;
        self.version.map_or(Ok(()), |one| ledgers.version(one))?;
        let mut branches = ledgers.into_branches();
        for branch in self.branches {
            branches.push(StepBranch {
                participant: branch.participant,
                operation: payload(branch.text, branch.json, branch.base64)?.into(),
                append_result: branch.append_result,
            });
        }
        Ok(StepWork {
            branches,
            events: self
                .events
                .into_iter()
                .map(Event::build)
                .collect::<Result<_, _>>()?,
            action: self.action.map(|service| StepAction {
                service,
                operation: operation.into(),
                uses,
            }),
            description: self.description.trim_end().into(),
        })
    }
}

impl Event {
    fn build(self) -> Result<v1::Event, String> {
        let implied = match (&self.json, &self.text) {
            (Some(_), _) => "application/json",
            (_, Some(_)) => "text/plain",
            _ => "",
        };
        Ok(v1::Event {
            r#type: self.r#type,
            subject: self.subject,
            content_type: self.content_type.unwrap_or_else(|| implied.into()),
            data: payload(self.text, self.json, self.base64)?.into(),
            attributes: self.attributes,
        })
    }
}

// An untagged enum would hide which key of the work is wrong.
impl<'de> Deserialize<'de> for Undo {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Self(None))
    }
}

impl<'de> Visitor<'de> for Undo {
    type Value = Self;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("`none`, or the same keys as in `do`")
    }

    fn visit_str<E: de::Error>(self, word: &str) -> Result<Self, E> {
        match word {
            "none" | "None" => Ok(self),
            _ => Err(E::invalid_value(Unexpected::Str(word), &self)),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self, A::Error> {
        Work::deserialize(MapAccessDeserializer::new(map)).map(|work| Self(Some(work)))
    }
}
