//! Parses durations, payloads and other values of a saga's definition file. Scalars are checked during parsing, so that
//! an error names their line.

use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::de::{self, Deserializer, Visitor};
use serde_json::Value;

use crate::parse;

const DAY_MS: u64 = 86_400_000;

/// Reads a scalar with a parser such as those of the command line.
pub(super) fn parsed<'de, D: Deserializer<'de>, T>(
    from: D,
    parse: fn(&str) -> Result<T, String>,
) -> Result<T, D::Error> {
    struct Scalar<T>(fn(&str) -> Result<T, String>);
    impl<T> Visitor<'_> for Scalar<T> {
        type Value = T;

        fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
            out.write_str("a single value")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
            self.0(text).map_err(|why| E::custom(format!("'{text:.64}': {why}")))
        }
    }
    from.deserialize_string(Scalar(parse))
}

/// A duration in milliseconds. It is rounded up, since 0 would ask for the default.
pub(super) fn millis<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    parsed(from, |text| {
        let days = ["d", "day", "days"]
            .iter()
            .find_map(|unit| text.strip_suffix(unit)?.trim().parse().ok());
        Ok(match days {
            Some(days @ 1..) => DAY_MS.saturating_mul(days),
            _ => parse::duration(text)?
                .as_nanos()
                .div_ceil(1_000_000)
                .try_into()
                .unwrap_or(u64::MAX),
        })
    })
}

/// The payload from whichever key is given. JSON is made compact and sorted, so that its layout does not change the
/// bytes.
pub(super) fn payload(
    text: Option<String>,
    json: Option<Value>,
    base64: Option<String>,
) -> Result<Vec<u8>, String> {
    match (text, json, base64) {
        (text, None, None) => Ok(text.unwrap_or_default().into_bytes()),
        (None, Some(mut json), None) => {
            exact(&json)?;
            json.sort_all_objects();
            Ok(json.to_string().into_bytes())
        }
        (None, None, Some(base64)) => BASE64_STANDARD
            .decode(base64.replace(char::is_whitespace, ""))
            .map_err(|why| format!("`base64` is not standard, padded base64: {why}")),
        _ => Err("give only one of `text`, `json` and `base64`".into()),
    }
}

/// The parser reads `007`, `12E3` and very long integers as floating-point numbers, which would change an id silently.
fn exact(json: &Value) -> Result<(), String> {
    match json {
        Value::Array(items) => items.iter().try_for_each(exact),
        Value::Object(fields) => fields.values().try_for_each(exact),
        _ if json.is_f64() && json.as_f64().is_some_and(|number| number.fract() == 0.0) => Err(format!(
            "a value was read as the number {json} and may lose digits; write a plain integer, quote it, or use `text`"
        )),
        _ => Ok(()),
    }
}
