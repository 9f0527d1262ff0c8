//! Finds fields in JSON text without decoding it, so that a number such as `10.50` or a long id keeps its digits.

use serde::de::{DeserializeOwned, IgnoredAny};

/// Splits off the first value: the value, how it is written, and the text after it.
pub(crate) fn first<T: DeserializeOwned>(text: &str) -> Option<(T, &str, &str)> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter();
    let value = values.next()?.ok()?;
    let (written, after) = text.split_at(values.byte_offset());
    Some((value, written.trim_start(), after))
}

/// The member of an object, or the item of a list if the name is a number.
fn member<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    let is_object = json.starts_with('{');
    let mut rest = json.strip_prefix(['{', '['])?;
    for index in 0_usize.. {
        let mut key = index.to_string();
        if is_object {
            (key, _, rest) = first(rest)?;
            rest = rest.trim_start().strip_prefix(':')?;
        }
        let (IgnoredAny, value, after) = first(rest)?;
        if key == name {
            // If the text ends here, it was cut, and a number may lack digits.
            return (!after.is_empty()).then_some(value);
        }
        rest = after.trim_start().strip_prefix(',')?;
    }
    None
}

/// The field at a path such as `items.0.id`. The stored result of an HTTP step has whole paths as its keys.
pub(crate) fn field<'a>(document: &'a [u8], path: &str) -> Option<&'a str> {
    let json = str::from_utf8(document).ok()?;
    let json = json.trim_start_matches('\u{feff}').trim_start();
    member(json, path).or_else(|| path.split('.').try_fold(json, member))
}

/// Whether the path names the first item of a list that is empty.
pub(crate) fn is_in_empty_list(document: &[u8], path: &str) -> bool {
    let list = match path {
        "0" => str::from_utf8(document).ok(),
        _ => path.strip_suffix(".0").and_then(|path| field(document, path)),
    };
    list.is_some_and(|list| serde_json::from_str::<[(); 0]>(list.trim_start_matches('\u{feff}')).is_ok())
}

/// A value without the white space between its parts, which many services add and which would use up a result's room.
fn tight(json: &str) -> String {
    let (mut rest, mut written) = (json, String::new());
    loop {
        let (outside, after) = rest.split_at(rest.find('"').unwrap_or(rest.len()));
        written.extend(outside.split_ascii_whitespace());
        let Some((IgnoredAny, string, after)) = first(after) else {
            return written + after;
        };
        written += string;
        rest = after;
    }
}

/// An object with those of the fields that exist and fit into `most_bytes`. It is empty if there are none.
pub(crate) fn keep<T: AsRef<str>>(
    field: impl Fn(&str) -> Option<T>,
    paths: &[String],
    most_bytes: usize,
) -> Vec<u8> {
    let mut kept = String::new();
    for path in paths {
        let Some(value) = field(path) else {
            continue;
        };
        let value = tight(value.as_ref());
        let entry = format!("{}\"{path}\":{value}", if kept.is_empty() { '{' } else { ',' });
        if kept.len() + entry.len() < most_bytes {
            kept += &entry;
        }
    }
    kept.extend((!kept.is_empty()).then_some('}'));
    kept.into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_prefix_of_a_document_gives_a_field_another_value() {
        let document = br#"{"items": [{"id": 12345}], "total": -10.50e2}"#;
        for (path, value) in [("items.0.id", "12345"), ("total", "-10.50e2")] {
            assert_eq!(field(document, path), Some(value));
            for length in 0..document.len() {
                let found = field(&document[..length], path);
                assert!(found.is_none_or(|found| found == value), "{path}: {found:?}");
            }
        }
    }
}
