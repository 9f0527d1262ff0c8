//! Writes into a new definition that a POST or a PATCH is not repeated unless its step says so (G18).
//!
//! In the log, a request without the key `repeatable` is repeatable. So the coordinator writes the key when it takes a
//! definition, and what it has stored keeps its meaning.

use std::collections::BTreeMap;

use covenant_proto::v1::SagaDefinition;
use serde_json::value::RawValue;

use crate::http::Request;
use crate::results::request;

type Object = BTreeMap<String, Box<RawValue>>;

/// The definition as a new saga gets it.
#[must_use]
pub fn with_safe_repeats(definition: SagaDefinition) -> SagaDefinition {
    with_default(definition, false)
}

/// Whether a start with the definition `asked` repeats that of a saga with the definition `known`.
#[must_use]
pub fn is_repeat(asked: &SagaDefinition, known: &SagaDefinition) -> bool {
    let known = with_default(known.clone(), true);
    [false, true]
        .into_iter()
        .any(|default| with_default(asked.clone(), default) == known)
}

/// The JSON of a valid definition to store, with every `repeatable` that `built`, its saga, would get.
pub fn json_with_safe_repeats(json: &str, built: &SagaDefinition) -> serde_json::Result<String> {
    let raw = |object: &Object| serde_json::value::to_raw_value(object);
    let mut definition: Object = serde_json::from_str(json)?;
    let mut steps: Vec<Object> =
        serde_json::from_str(definition.get("steps").map_or("[]", |steps| steps.get()))?;
    for (step, built) in steps.iter_mut().zip(&built.steps) {
        for (key, work) in [("do", &built.forward), ("undo", &built.undo)] {
            let is_open = work
                .as_ref()
                .and_then(request)
                .is_some_and(|one| says_nothing(&one));
            if let Some(work) = step.get_mut(key).filter(|_| is_open) {
                let mut keys: Object = serde_json::from_str(work.get())?;
                keys.insert("repeatable".into(), RawValue::FALSE.to_owned());
                *work = raw(&keys)?;
            }
        }
    }
    definition.insert("steps".into(), serde_json::value::to_raw_value(&steps)?);
    serde_json::to_string(&definition)
}

/// Whether HTTP gives a repeat of this request no meaning, and neither does its step. `repeat-within` allows repeats.
fn says_nothing(request: &Request) -> bool {
    matches!(&*request.method.to_lowercase(), "post" | "patch")
        && request.repeatable.is_none()
        && request.repeat_within_ms.is_none()
}

fn with_default(mut definition: SagaDefinition, repeatable: bool) -> SagaDefinition {
    let works = definition
        .steps
        .iter_mut()
        .flat_map(|step| step.forward.iter_mut().chain(&mut step.undo));
    for work in works {
        if let (Some(mut request), Some(action)) = (request(work).filter(says_nothing), &mut work.action) {
            request.repeatable = Some(repeatable);
            action.operation = request.to_operation().into();
        }
    }
    definition
}
