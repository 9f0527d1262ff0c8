//! Checks the values of inputs against their types, and gives placeholders their values.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, IntoDeserializer, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::compact;
use crate::TEMPLATE_PREFIX;
use crate::results::KEY;
use crate::template::{Fill, Value};

const MAX_NAME_BYTES: usize = 64;

/// How much the placeholders of one definition may add up to. Otherwise a small definition could repeat a long
/// value until memory runs out.
const MAX_PLACEHOLDER_BYTES: usize = 1024 * 1024;

/// What each placeholder counts beside its value, so that their number is bounded too.
const PLACEHOLDER_OVERHEAD_BYTES: usize = 128;

/// The type of an input with a single value.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum InputType {
    /// Any text.
    #[serde(alias = "string")]
    Text,
    /// A JSON number without a fraction or an exponent.
    Integer,
    /// Any JSON number.
    Number,
    /// `true` or `false`.
    Boolean,
}

impl InputType {
    /// The value that this text has. The error says what to give instead.
    pub fn value(self, text: &str) -> Result<Value, &'static str> {
        let is_number = text.trim() == text && serde_json::from_str::<serde_json::Number>(text).is_ok();
        match self {
            Self::Text => Ok(Value::Text(text.into())),
            Self::Integer if !is_number || text.contains(['.', 'e', 'E']) => {
                Err("give a whole number such as 1000, without separators, a plus sign or leading zeros")
            }
            Self::Number if !is_number => {
                Err("give a number such as 10.50, without separators, a plus sign or leading zeros")
            }
            Self::Boolean if text != "true" && text != "false" => Err("give true or false"),
            _ => Ok(Value::Literal(text.into())),
        }
    }
}

/// The type of any input.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum Shape {
    /// A text, a number or a boolean.
    Single(InputType),
    /// A JSON array.
    List,
    /// A JSON object.
    Object,
}

impl Shape {
    /// The value that this text has. A list or an object is given as JSON. The error says what to give instead.
    pub fn value(self, text: &str) -> Result<Value, String> {
        let (start, way) = match self {
            Self::Single(single) => return Ok(single.value(text)?),
            Self::List => ('[', r#"give a JSON list such as [{"sku": "A1"}]"#),
            Self::Object => ('{', r#"give a JSON object such as {"city": "Oslo"}"#),
        };
        match text.trim_start().starts_with(start) {
            true => compact(text)
                .map(Value::Literal)
                .map_err(|why| format!("{why}; {way}")),
            false => Err(way.into()),
        }
    }
}

/// The declaration of any input: a type, or a type with a default. `V` is how the format holds a value.
#[non_exhaustive]
pub struct Declaration<V> {
    /// The type of its value.
    pub shape: Shape,
    /// Its value if none is given.
    pub default: Option<V>,
}

/// The declaration of an input with a single value: a type, or a type with a default. `V` is how the format holds a single value.
pub struct Input<V> {
    /// The type of its value.
    pub r#type: InputType,
    /// Its value if none is given.
    pub default: Option<V>,
}

/// What placeholders can name. The default has no placeholders, so a dollar sign stays as it is.
#[derive(Default)]
pub struct Scope {
    /// Says what to do about an unknown name, given the known ones. `None` if there are no placeholders.
    advice: Option<fn(&str, &[&str]) -> String>,
    values: BTreeMap<String, Value>,
    id_name: &'static str,
    steps: BTreeSet<String>,
    has_used_id: Cell<bool>,
    /// What the placeholders have added up to so far.
    used_bytes: Cell<usize>,
}

impl Scope {
    /// `id` is the name of the id's placeholder, and the id. `advice` gets an unknown name and the known ones, and says
    /// what to do.
    pub fn new(
        mut inputs: BTreeMap<String, Value>,
        id: (&'static str, &str),
        steps: BTreeSet<String>,
        advice: fn(&str, &[&str]) -> String,
    ) -> Result<Self, String> {
        inputs.keys().try_for_each(|name| check_name(name, &steps))?;
        inputs.insert(id.0.into(), Value::Text(id.1.into()));
        Ok(Self {
            advice: Some(advice),
            values: inputs,
            id_name: id.0,
            steps,
            ..Self::default()
        })
    }

    /// Whether a dollar sign begins a placeholder.
    pub(crate) fn has_placeholders(&self) -> bool {
        self.advice.is_some()
    }

    /// Whether something that was filled has the id in it.
    pub fn has_used_id(&self) -> bool {
        self.has_used_id.get()
    }

    /// The value of a name, or `None` for the key or the result of a step, which only the coordinator will know.
    pub(super) fn lookup(&self, name: &str) -> Result<Option<Value>, String> {
        let (value, first) = (self.values.get(name), name.split('.').next().unwrap_or(name));
        let is_key = name == KEY && !self.values.contains_key(first);
        if value.is_none() && !is_key && !self.steps.contains(first) {
            let way = self.way_out(name, first);
            return Err(format!(
                "${name} is neither an input nor the result of a step; {way}"
            ));
        }
        self.has_used_id.set(self.has_used_id() || name == self.id_name);
        let bytes = PLACEHOLDER_OVERHEAD_BYTES + value.map_or(0, |value| value.as_str().len());
        self.used_bytes.update(|used| used + bytes);
        if self.used_bytes.get() > MAX_PLACEHOLDER_BYTES {
            return Err(format!(
                "the placeholders add up to more than MAX_PLACEHOLDER_BYTES, {MAX_PLACEHOLDER_BYTES}; use fewer or shorter values"
            ));
        }
        Ok(value.cloned())
    }

    fn way_out(&self, name: &str, first: &str) -> String {
        let mut known = Vec::from_iter(self.values.keys().chain(&self.steps).map(String::as_str));
        known.extend((first == "step").then_some(KEY));
        let is_start = |one: &&&str| one.strip_prefix(first).is_some_and(|rest| rest.starts_with('-'));
        match known.iter().find(is_start) {
            _ if self.values.contains_key(first) => {
                format!("an input has no fields; write ${{{first}}} before other text")
            }
            Some(step) => format!("put a name with - in braces, as in \"${{{step:.64}.FIELD}}\""),
            None => self.advice.map(|advice| advice(name, &known)).unwrap_or_default(),
        }
    }

    /// Fills a text that must be complete before the saga starts.
    pub fn text(&self, template: &str) -> Result<String, String> {
        let too_late = |name: &str| {
            let what = if name == KEY { "key" } else { "result" };
            format!("${name} is the {what} of a step, which can be used only in `json`, `form` and `request`")
        };
        let lookup = |name: &str| self.lookup(name)?.map(Some).ok_or_else(|| too_late(name));
        match self.has_placeholders() {
            true => Fill::wholly(&lookup).text(template),
            false => Ok(template.into()),
        }
    }

    /// Fills a JSON payload. If it uses results, it becomes a template for the coordinator.
    pub(super) fn json(&self, json: String) -> Result<String, String> {
        if !self.has_placeholders() {
            return Ok(json);
        }
        let has_results = Cell::new(false);
        let lookup = |name: &str| {
            self.lookup(name)
                .inspect(|value| has_results.set(has_results.get() || value.is_none()))
        };
        let template = Fill::partly(&lookup).json(&json)?;
        match has_results.get() {
            true => Ok(format!("{TEMPLATE_PREFIX}{template}")),
            false => Fill::wholly(&lookup).json(&json),
        }
    }
}

fn check_name(name: &str, steps: &BTreeSet<String>) -> Result<(), String> {
    let is_plain = name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'_');
    if !is_plain || !name.starts_with(|c: char| c.is_ascii_alphabetic()) || name.len() > MAX_NAME_BYTES {
        return Err(format!(
            "an input is named {:?}; give at most {MAX_NAME_BYTES} ASCII letters, digits and _, beginning with a letter",
            format!("{name:.64}")
        ));
    }
    match steps.contains(name) {
        true => Err(format!("{name} is both an input and a step; rename one of them")),
        false => Ok(()),
    }
}

impl<'de> Deserialize<'de> for Shape {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        const WORDS: &[&str] = &["text", "integer", "number", "boolean", "list", "object"];
        match &*String::deserialize(from)? {
            "list" => Ok(Self::List),
            "object" => Ok(Self::Object),
            word => InputType::deserialize(word.into_deserializer())
                .map(Self::Single)
                .map_err(|_: D::Error| de::Error::unknown_variant(word, WORDS)),
        }
    }
}

// An untagged enum would hide which key is wrong.
impl<'de, V: Deserialize<'de>> Deserialize<'de> for Declaration<V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(InputVisitor(PhantomData))
    }
}

impl<'de, V: Deserialize<'de>> Deserialize<'de> for Input<V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let Declaration { shape, default } = Declaration::deserialize(from)?;
        match shape {
            Shape::Single(r#type) => Ok(Self { r#type, default }),
            Shape::List | Shape::Object => Err(de::Error::custom("give text, integer, number or boolean")),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Declared<V> {
    #[serde(rename = "type")]
    shape: Shape,
    default: Option<V>,
}

struct InputVisitor<V>(PhantomData<V>);

impl<'de, V: Deserialize<'de>> Visitor<'de> for InputVisitor<V> {
    type Value = Declaration<V>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(
            "a type (text, integer, number, boolean, list or object), or {type: TYPE, default: VALUE}",
        )
    }

    fn visit_str<E: de::Error>(self, word: &str) -> Result<Declaration<V>, E> {
        let shape = Shape::deserialize(word.into_deserializer())?;
        Ok(Declaration { shape, default: None })
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Declaration<V>, A::Error> {
        let Declared { shape, default } = Declared::deserialize(MapAccessDeserializer::new(map))?;
        Ok(Declaration { shape, default })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::draft::Payload;

    #[test]
    fn a_bracket_after_an_input_or_the_id_is_text() {
        let inputs = [("v".into(), Value::Text("x".into()))].into();
        let scope = Scope::new(inputs, ("saga.id", "S"), ["a".into()].into(), |_, _| {
            String::new()
        })
        .unwrap();
        let filled = scope.json(r#""$saga.id[1] $v[0].y $saga.id[k] $a[0].y""#.into());
        assert_eq!(
            filled.unwrap(),
            format!(r#"{TEMPLATE_PREFIX}"S[1] x[0].y S[k] ${{a.0.y}}""#)
        );
    }

    #[test]
    fn a_value_cannot_turn_a_text_into_a_template_or_a_request() {
        let sent = |note: &str| {
            let inputs = [("note".into(), Value::Text(note.into()))].into();
            let scope = Scope::new(inputs, ("saga.id", "S"), BTreeSet::new(), |_, _| String::new());
            let payload = Payload {
                text: Some("$note".into()),
                ..Payload::default()
            };
            payload.bytes(&scope.unwrap())
        };
        assert_eq!(sent("see covenant-json/1 ").unwrap(), "see covenant-json/1 ");
        for note in ["covenant-json/1 {}", "covenant-http/1 {}"] {
            assert!(sent(note).unwrap_err().contains("reserved"));
        }
    }
}
