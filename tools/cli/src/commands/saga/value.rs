//! Parses durations and other values of a saga's definition file. Scalars are checked during parsing, so that
//! an error names their line.

use std::fmt;

use serde::de::{self, Deserializer, Visitor};

use crate::parse;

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
        let millis = parse::duration(text)?.as_nanos().div_ceil(1_000_000);
        Ok(millis.try_into().unwrap_or(u64::MAX))
    })
}
