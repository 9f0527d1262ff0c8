//! Puts the results of earlier steps into the placeholders of a step's work, and finds which results it uses (G20).

use std::cell::RefCell;

use bytes::Bytes;
use covenant_proto::v1::{SagaDefinition, SagaStep, StepWork};

use crate::http::{self, RESPONSE, Request};
use crate::json;
use crate::template::{Fill, Value};

/// How a payload begins whose JSON has placeholders for results. The recipient gets only the filled JSON.
pub const TEMPLATE_PREFIX: &str = "covenant-json/1 ";
/// The placeholder for the key of an HTTP step.
pub(crate) const KEY: &str = "step.key";
/// The maximum size of a payload or a body once it is filled.
const MAX_FILLED_BYTES: usize = 32 * 1024;

/// Refuses a `text` payload in which an input would become part of a template or a request (G20).
pub(crate) fn check_filled_text(written: &str, filled: &str) -> Result<(), String> {
    let is_new = |prefix: &&str| filled.starts_with(prefix) && filled != written;
    match [TEMPLATE_PREFIX, http::PREFIX].into_iter().find(is_new) {
        Some(prefix) => Err(format!(
            "once filled, `text` begins with `{prefix}`, which is reserved; give another value, or use `json` or `http`"
        )),
        None => Ok(()),
    }
}

/// The request of an HTTP step; `None` for other work.
#[must_use]
pub fn request(work: &StepWork) -> Option<Request> {
    Request::of(&work.action.as_ref()?.operation)?.ok()
}

pub(crate) fn is_http(work: &StepWork) -> bool {
    let mut action = work.action.iter();
    action.any(|action| action.operation.starts_with(http::PREFIX.as_bytes()))
}

pub(crate) fn works(steps: &[SagaStep]) -> impl Iterator<Item = &StepWork> {
    steps
        .iter()
        .flat_map(|step| step.forward.iter().chain(&step.undo))
}

/// The services that a definition's HTTP steps call. A name may come several times.
pub fn http_services(definition: &SagaDefinition) -> impl Iterator<Item = &str> {
    let requests = works(&definition.steps).filter(|work| is_http(work));
    requests.filter_map(|work| Some(&*work.action.as_ref()?.service))
}

pub(crate) fn has_templates(work: &StepWork) -> bool {
    let action = work.action.iter().map(|action| &action.operation);
    let branches = work.branches.iter().map(|branch| &branch.operation);
    let mut payloads = action
        .chain(branches)
        .chain(work.events.iter().map(|event| &event.data));
    is_http(work) || payloads.any(|payload| payload.starts_with(TEMPLATE_PREFIX.as_bytes()))
}

/// Work with its placeholders filled.
pub(crate) enum Filled {
    Http(Box<Request>),
    Other(StepWork),
}

pub(crate) fn fill(work: &StepWork, fill: Fill<'_>) -> Result<Filled, String> {
    let fits = |text: &str| match text.len() {
        ..=MAX_FILLED_BYTES => Ok(()),
        bytes => Err(format!(
            "it has {bytes} bytes once filled; the bound is {MAX_FILLED_BYTES}"
        )),
    };
    if let Some(request) = work.action.as_ref().and_then(|one| Request::of(&one.operation)) {
        let request = request?.filled(fill)?;
        return fits(&request.body).map(|()| Filled::Http(request.into()));
    }
    let mut work = work.clone();
    let action = work.action.iter_mut().map(|action| &mut action.operation);
    let branches = work.branches.iter_mut().map(|branch| &mut branch.operation);
    let events = work.events.iter_mut().map(|event| &mut event.data);
    for payload in action.chain(branches).chain(events) {
        if let Some(template) = payload.strip_prefix(TEMPLATE_PREFIX.as_bytes()) {
            let filled = fill.json(str::from_utf8(template).map_err(|_| "a template is not UTF-8")?)?;
            fits(&filled)?;
            *payload = Bytes::from(filled);
        }
    }
    covenant_proto::events::check(&work.events)?;
    Ok(Filled::Other(work))
}

/// Checks the work's templates, and returns the step and the field of each placeholder. The field may be empty.
pub(crate) fn placeholders(work: &StepWork) -> Result<Vec<(String, String)>, String> {
    let names = RefCell::new(Vec::new());
    let note = |name: &str| {
        let (step, field) = name.split_once('.').unwrap_or((name, ""));
        names.borrow_mut().push((step.to_owned(), field.to_owned()));
        Ok(Some(Value::Text("x".into())))
    };
    if has_templates(work) {
        fill(work, Fill::collecting(&note))?;
    }
    if let Some(poll) = request(work).and_then(|request| request.poll) {
        let of_steps = |name: &str| match name.starts_with(RESPONSE) {
            true => Ok(Some(Value::Text("x".into()))),
            false => note(name),
        };
        poll.filled(Fill::collecting(&of_steps))
            .map_err(|why| format!("poll: {why}"))?;
    }
    Ok(names.into_inner())
}

/// Whether `$step.key` is the key. If a step is named `step`, it is a field of that step's result.
pub(crate) fn has_key_placeholder(steps: &[SagaStep]) -> bool {
    steps.iter().all(|step| step.name != "step")
}

/// Whether the step and the field that [`placeholders`] has found spell `$step.key`.
pub(crate) fn is_key((step, field): &(String, String)) -> bool {
    KEY.split_once('.') == Some((step, field))
}

/// The fields of a request's own response that its poll uses.
pub(crate) fn polled_fields(request: &Request) -> Vec<String> {
    let fields = RefCell::new(Vec::new());
    let note = |name: &str| {
        fields
            .borrow_mut()
            .extend(name.strip_prefix(RESPONSE).map(str::to_owned));
        Ok(Some(Value::Text("x".into())))
    };
    // The definition is checked, so this cannot fail.
    let _ = request
        .poll
        .as_ref()
        .map(|poll| Fill::collecting(&note).path(&poll.path));
    fields.into_inner()
}

/// The fields of a step's response that the saga uses, and then those that the step asks to keep.
pub(crate) fn wanted(steps: &[SagaStep], step: &SagaStep) -> Vec<String> {
    let used = works(steps).flat_map(|work| placeholders(work).unwrap_or_default());
    let used = used.filter(|(name, field)| *name == step.name && !field.is_empty());
    let kept = step.forward.iter().filter_map(request).flat_map(|one| one.keep);
    let mut fields = Vec::new();
    for field in used.map(|(_, field)| field).chain(kept) {
        if !fields.contains(&field) {
            fields.push(field);
        }
    }
    fields
}

/// The text, number or boolean that is written so.
pub(crate) fn single(written: &str) -> Option<Value> {
    match written.as_bytes()[0] {
        b'"' => serde_json::from_str(written).ok().map(Value::Text),
        b'{' | b'[' | b'n' => None,
        _ => Some(Value::Literal(written.into())),
    }
}

/// The field as the value of a placeholder. `None` if it is missing or null.
pub(crate) fn value(document: &[u8], path: &str) -> Option<Value> {
    let written = json::field(document, path)?;
    match written.starts_with(['{', '[']) {
        true => Some(Value::Literal(written.into())),
        false => single(written),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_fields_keep_their_digits_and_lose_their_white_space() {
        let long = "x".repeat(1_024);
        let body = format!(
            r#" {{"a" : [1, {{"id": 123456789012345678901}}, "\" "], "long": "{long}", "p": 10.50, "s": "\"", "z": null}}"#
        );
        let paths = ["a.1.id", "long", "p", "s", "z", "a", "no", "a.3"].map(String::from);
        let kept = json::keep(|path| json::field(body.as_bytes(), path), &paths, 1_024);
        let literal = |text: &str| Some(Value::Literal(text.into()));
        let text = Some(Value::Text("\"".into()));
        assert_eq!(
            paths.each_ref().map(|path| value(&kept, path)),
            [
                literal("123456789012345678901"),
                None,
                literal("10.50"),
                text,
                None,
                literal(r#"[1,{"id":123456789012345678901},"\" "]"#),
                None,
                None
            ]
        );
        assert_eq!(
            json::keep(|path| json::field(b"<html>", path), &paths, 1_024),
            b""
        );
    }
}
