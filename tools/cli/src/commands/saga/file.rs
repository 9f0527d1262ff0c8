//! Reads a saga's definition from YAML or JSON. docs/guides/sagas.md describes the keys.
//!
//! A file must always give the same bytes, or a repeated start would be refused as another definition.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;

use covenant_client::v1::{self, SagaDefinition, SagaStep, StepAction, StepBranch, StepKind, StepWork};
use covenant_kit::text_file;
use covenant_proto::ledger::v1::Direction;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};
use serde_saphyr::Spanned;

use super::payload::{Json, Payloads};
use super::value::millis;
use super::{ledger, pitfalls};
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
    json: Option<Json>,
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
    json: Option<Json>,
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
    json: Option<Json>,
    base64: Option<String>,
    content_type: Option<String>,
    #[serde(default)]
    attributes: BTreeMap<String, String>,
}

/// What a file defines.
pub(super) struct Read {
    pub(super) definition: SagaDefinition,
    /// What earlier versions made of the same file, if that differs. They shortened numbers such as `10.50`.
    pub(super) earlier: Option<SagaDefinition>,
}

/// Reads and checks a definition; `-` is stdin.
pub(super) fn read(path: &str) -> Result<Read, Failure> {
    let read = text_file::read_or_stdin(path.as_ref(), MAX_FILE_BYTES).and_then(|source| {
        pitfalls::check(&source)?;
        let with = |shortens_numbers| {
            parse(Payloads {
                source: &source,
                shortens_numbers,
            })
        };
        let definition = with(false)?;
        let earlier = with(true).ok().filter(|earlier| *earlier != definition);
        Ok(Read { definition, earlier })
    });
    read.map_err(|why| Failure::usage("SAGA_FILE", format!("{path}: {why}")))
}

fn parse(payloads: Payloads<'_>) -> Result<SagaDefinition, String> {
    let text = payloads.source;
    if text.trim().is_empty() {
        return Err("it is empty; `covenant saga check --help` has an example".into());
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
    let file: File =
        serde_saphyr::from_str_with_options(text, options).map_err(|error| explain(&error, text))?;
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
        Ok(_) => String::new(),
    };
    format!("{why}: {:?}{hint}", format!("{line:.200}"))
}

impl Step {
    fn build(
        self,
        before: Option<&SagaStep>,
        owner: &str,
        payloads: Payloads<'_>,
    ) -> Result<SagaStep, String> {
        let is_past_pivot =
            before.is_some_and(|step| matches!(step.kind(), StepKind::Pivot | StepKind::MustSucceed));
        let kind = match (self.pivot, self.must_succeed, &self.undo) {
            (true, Some(true), _) => {
                return Err(
                    "a pivot is allowed to fail, so it cannot be `must-succeed`; give either `pivot` or \
                    `must-succeed`"
                        .into(),
                );
            }
            (true, ..) => StepKind::Pivot,
            (_, said, _) if said.unwrap_or(is_past_pivot) => StepKind::MustSucceed,
            (.., Some(Undo(Some(_)))) => StepKind::Undoable,
            (.., Some(Undo(None))) => StepKind::NoUndo,
            (.., None) => {
                return Err("give it an `undo`, `undo: none`, `pivot: true` or `must-succeed: true`".into());
            }
        };
        let undo = self
            .undo
            .and_then(|undo| undo.0)
            .map(|undo| undo.build(payloads))
            .transpose();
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

impl Work {
    fn build(self, payloads: Payloads<'_>) -> Result<StepWork, String> {
        let (operation, uses) = (payloads.bytes(self.text, self.json, self.base64)?, self.uses);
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
                operation: payloads.bytes(branch.text, branch.json, branch.base64)?.into(),
                append_result: branch.append_result,
            });
        }
        Ok(StepWork {
            branches,
            events: self
                .events
                .into_iter()
                .map(|event| event.build(payloads))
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
    fn build(self, payloads: Payloads<'_>) -> Result<v1::Event, String> {
        let implied = match (&self.json, &self.text) {
            (Some(_), _) => "application/json",
            (_, Some(_)) => "text/plain",
            _ => "",
        };
        Ok(v1::Event {
            r#type: self.r#type,
            subject: self.subject,
            content_type: self.content_type.unwrap_or_else(|| implied.into()),
            data: payloads.bytes(self.text, self.json, self.base64)?.into(),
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
