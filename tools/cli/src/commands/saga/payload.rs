//! Reads the payloads of a saga's definition file.
//!
//! Every value of a `json` payload is sent as it is written. Only the layout changes: it is made compact and its keys
//! are sorted, so that a repeated start gives the same bytes however the file was generated.

use std::collections::BTreeMap;
use std::fmt;

use covenant_saga::draft::{Payload, Scope, compact};
use serde::de::{self, Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_saphyr::Spanned;

/// A JSON value with its place in the file, which has the digits of a number as they were written.
pub(super) type Json = Spanned<Node>;

pub(super) enum Node {
    Scalar(Value),
    List(Vec<Json>),
    Object(BTreeMap<String, Json>),
}

/// Encodes the payloads of one file.
#[derive(Clone, Copy)]
pub(super) struct Payloads<'a> {
    pub(super) source: &'a str,
    pub(super) scope: &'a Scope,
}

impl Payloads<'_> {
    /// The three keys of a payload, with `json` in its one layout.
    pub(super) fn draft(
        self,
        text: Option<String>,
        json: Option<Json>,
        base64: Option<String>,
    ) -> Result<Payload, String> {
        let within_limits = |text: String| compact(&text).map_err(|why| format!("`json`: {why}"));
        let json = json
            .map(|json| self.json("json", &json).and_then(within_limits))
            .transpose()?;
        Ok(Payload { text, json, base64 })
    }

    /// The value of a form's field as text.
    pub(super) fn single(self, key: &str, json: &Json) -> Result<String, String> {
        match &json.value {
            Node::Scalar(Value::String(text)) => Ok(text.clone()),
            Node::Scalar(Value::Number(_) | Value::Bool(_)) => self.json(key, json),
            _ => Err(format!(
                "`{key:.64}` of the form must be one text, number or boolean"
            )),
        }
    }

    /// The JSON text, with its placeholders still in it. `key` is the nearest key above the value.
    fn json(self, key: &str, json: &Json) -> Result<String, String> {
        let joined = |parts: Result<Vec<String>, String>| parts.map(|parts| parts.join(","));
        Ok(match &json.value {
            Node::Scalar(Value::Number(_)) => self.number(key, json)?,
            Node::Scalar(other) => other.to_string(),
            Node::List(items) => format!(
                "[{}]",
                joined(items.iter().map(|item| self.json(key, item)).collect())?
            ),
            Node::Object(fields) => {
                let field = |(key, value): (&String, &Json)| {
                    Ok(format!("{}:{}", Value::from(&**key), self.json(key, value)?))
                };
                format!("{{{}}}", joined(fields.iter().map(field).collect())?)
            }
        })
    }

    fn number(self, key: &str, json: &Json) -> Result<String, String> {
        let written = in_source(self.source, json);
        // YAML also reads 007, +6681, 0x1F and 1_000 as numbers, which would change an id or a telephone number.
        if written.starts_with('"') || serde_json::from_str::<IgnoredAny>(written).is_err() {
            return Err(format!(
                "`{key:.64}` in line {} is {written:.64}, which is not a number in JSON. For a text, put it in quotation \
                 marks; for a number, write plain digits without a plus sign, separators or leading zeros",
                json.defined.line()
            ));
        }
        Ok(written.to_owned())
    }
}

fn in_source<'a>(source: &'a str, json: &Json) -> &'a str {
    let span = json.defined.span();
    let place = span.byte_offset().zip(span.byte_len());
    let written = place.and_then(|(at, length)| source.get(at as usize..(at + length) as usize));
    written.unwrap_or_default()
}

/// A single value as its text, and a list or an object as JSON.
pub(super) fn as_written(source: &str, key: &str, json: &Json) -> Result<String, String> {
    let payloads = Payloads {
        source,
        scope: &Scope::default(),
    };
    match &json.value {
        Node::Scalar(Value::String(text)) => Ok(text.clone()),
        Node::Scalar(_) => Ok(in_source(source, json).into()),
        Node::List(_) | Node::Object(_) => payloads.json(key, json),
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Scalar(Value::Null))
    }

    fn visit_none<E>(self) -> Result<Node, E> {
        Ok(Node::Scalar(Value::Null))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Node, E> {
        Ok(Node::Scalar(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Node, E> {
        Ok(Node::Scalar(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Node, E> {
        Ok(Node::Scalar(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Node, E> {
        Ok(Node::Scalar(value.into()))
    }

    fn visit_str<E>(self, value: &str) -> Result<Node, E> {
        Ok(Node::Scalar(value.into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Node, A::Error> {
        let items = std::iter::from_fn(|| list.next_element().transpose());
        items.collect::<Result<_, _>>().map(Node::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Node, A::Error> {
        let mut fields = BTreeMap::new();
        while let Some(key) = map.next_key::<String>()? {
            // For YAML, 1 and "1" are two keys.
            if fields.contains_key(&key) {
                return Err(de::Error::custom(format!("duplicate key `{key:.64}`")));
            }
            fields.insert(key, map.next_value()?);
        }
        Ok(Node::Object(fields))
    }
}
