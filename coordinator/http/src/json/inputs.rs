//! Takes the values of a saga's inputs from `set`, as `covenant saga start --set` does.

use std::collections::{BTreeMap, BTreeSet};

use covenant_saga::draft::{Declaration, Scope, Shape, compact};
use covenant_saga::template::Value;

use super::payload::Json;

/// Values by name, as they were written.
pub(crate) type Values = BTreeMap<String, Json>;

/// The declarations of inputs by name.
pub(super) type Inputs = BTreeMap<String, Declaration<Json>>;

/// What the placeholders of this saga can name. Without `inputs`, each value of `set` has its JSON type.
pub(super) fn scope(
    saga_id: &str,
    steps: BTreeSet<String>,
    inputs: Option<Inputs>,
    mut set: Values,
) -> Result<Scope, String> {
    let (is_declared, mut values) = (inputs.is_some(), BTreeMap::new());
    for (name, declared) in inputs.into_iter().flatten() {
        let value = typed(declared, set.remove(&name));
        let value = value.map_err(|why| format!("inputs.{name:.64}: {why}"))?;
        values.insert(name, value);
    }
    for (name, given) in set {
        if is_declared {
            return Err(format!(
                "set.{name:.64}: there is no such input; declare it in `inputs`"
            ));
        }
        let value = match given.get() {
            json if json.starts_with(['[', '{']) => compact(json).map(Value::Literal),
            _ => single(&given),
        };
        let value = value.map_err(|why| format!("set.{name:.64}: {why}"))?;
        values.insert(name, value);
    }
    let advice = |_: &str, _: &[&str]| "give it in `set`, or write $$ for a dollar sign".to_owned();
    Scope::new(values, ("saga.id", saga_id), steps, advice)
}

/// One text, number or boolean.
pub(super) fn single(json: &Json) -> Result<Value, String> {
    match json.get() {
        written if written.starts_with(['{', '[', 'n']) => Err("give one text, number or boolean".into()),
        written if written.starts_with('"') => serde_json::from_str(written)
            .map(Value::Text)
            .map_err(|why| why.to_string()),
        written => Ok(Value::Literal(written.to_owned())),
    }
}

fn typed(declared: Declaration<Json>, given: Option<Json>) -> Result<Value, String> {
    let json = given
        .or(declared.default)
        .ok_or("it has no value; give one in `set`")?;
    let value = match (declared.shape, single(&json)) {
        (Shape::Single(_), value) => value?,
        (_, value) => value.unwrap_or_else(|_| Value::Literal(json.get().into())),
    };
    let text = value.as_str();
    declared
        .shape
        .value(text)
        .map_err(|way| format!("its value is '{text:.64}'; {way}"))
}
