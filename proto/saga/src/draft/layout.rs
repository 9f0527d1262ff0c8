//! Gives JSON its one layout: compact, with sorted keys, and with the digits of each number as they were written.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserializer;
use serde::de::{self, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

/// How deeply a `json` payload may nest. Each level reads its content again.
const MAX_JSON_DEPTH: usize = 32;

/// The most items of one JSON value. No payload has room for more, and each takes memory while it is read.
const MAX_JSON_ITEMS: usize = 65_536;

/// The levels of a definition above its deepest payload: itself, `steps`, a step, `do`, `branches` and a branch.
const DEFINITION_DEPTH: usize = 6;

/// A payload or an input in its one layout. The error says what is wrong with it.
pub fn compact(json: &str) -> Result<String, String> {
    compact_within(json, MAX_JSON_DEPTH)
}

/// A whole definition in the same layout.
pub fn compact_definition(json: &str) -> Result<String, String> {
    compact_within(json, DEFINITION_DEPTH + MAX_JSON_DEPTH)
}

fn compact_within(json: &str, most_levels: usize) -> Result<String, String> {
    if json.matches(',').count() > MAX_JSON_ITEMS {
        return Err(format!(
            "it has more items than MAX_JSON_ITEMS, {MAX_JSON_ITEMS}; send less"
        ));
    }
    if is_deeper(json, most_levels) {
        return Err(format!(
            "it is nested more deeply than MAX_JSON_DEPTH, {MAX_JSON_DEPTH}; send it as `text`"
        ));
    }
    let compact = serde_json::from_str::<&RawValue>(json).and_then(canonical);
    compact.map_err(|why| why.to_string())
}

/// Counts the brackets outside texts, in one pass.
fn is_deeper(json: &str, most_levels: usize) -> bool {
    let (mut bytes, mut levels, mut is_text) = (json.bytes(), 0_usize, false);
    while let Some(byte) = bytes.next().filter(|_| levels <= most_levels) {
        match (byte, is_text) {
            (b'"', _) => is_text = !is_text,
            (b'\\', true) => drop(bytes.next()),
            (b'[' | b'{', false) => levels += 1,
            (b']' | b'}', false) => levels = levels.saturating_sub(1),
            _ => {}
        }
    }
    levels > most_levels
}

fn canonical(json: &RawValue) -> serde_json::Result<String> {
    let text = json.get();
    let joined = |parts: serde_json::Result<Vec<String>>| parts.map(|parts| parts.join(","));
    Ok(match text.as_bytes().first() {
        Some(b'"') => serde_json::from_str::<Value>(text)?.to_string(),
        Some(b'[') => {
            let items = serde_json::from_str::<Vec<&RawValue>>(text)?.into_iter();
            format!("[{}]", joined(items.map(canonical).collect())?)
        }
        Some(b'{') => {
            let fields = serde_json::Deserializer::from_str(text).deserialize_map(Fields)?;
            let field = |(key, value)| Ok(format!("{}:{}", Value::String(key), canonical(value)?));
            format!("{{{}}}", joined(fields.into_iter().map(field).collect())?)
        }
        _ => text.to_owned(),
    })
}

/// Reads an object's fields. A plain map would silently keep the last of two equal keys.
struct Fields;

impl<'de> Visitor<'de> for Fields {
    type Value = BTreeMap<String, &'de RawValue>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = BTreeMap::new();
        while let Some(key) = map.next_key::<String>()? {
            if fields.contains_key(&key) {
                return Err(de::Error::custom(format!("duplicate key `{key:.64}`")));
            }
            fields.insert(key, map.next_value()?);
        }
        Ok(fields)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_33rd_level_is_refused_and_brackets_in_a_text_are_no_levels() {
        let nested = |levels, inner: &str| format!("{}{inner}{}", "[".repeat(levels), "]".repeat(levels));
        let text = format!(r#""\"{}\\""#, "[{".repeat(40));
        for inner in ["", "1", &text] {
            assert_eq!(compact(&nested(32, inner)), Ok(nested(32, inner)));
            assert!(
                compact(&nested(33, inner))
                    .unwrap_err()
                    .contains("MAX_JSON_DEPTH")
            );
        }
        // The depth is refused before anything is parsed.
        assert!(compact(&"[".repeat(33)).unwrap_err().contains("MAX_JSON_DEPTH"));
    }
}
