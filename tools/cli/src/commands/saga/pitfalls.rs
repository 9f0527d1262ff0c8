//! Refuses text in a definition file that is valid YAML, but almost surely does not mean what its author meant.
//!
//! JSON is read as YAML too, and YAML accepts nearly anything without quotation marks as a text.

use serde::de::IgnoredAny;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, StructureStyle};

/// A map or list that has begun and not ended.
#[derive(Default)]
struct Level {
    is_map: bool,
    /// Whether it is written in brackets.
    is_flow: bool,
    /// Whether it is in a payload.
    is_payload: bool,
    /// In a map: the key whose value comes next, and the offset of its end.
    key: Option<(String, usize)>,
}

impl Level {
    fn is_at_payload(&self) -> bool {
        self.is_payload
            || self
                .key
                .as_ref()
                .is_some_and(|(key, _)| matches!(&**key, "json" | "text" | "form"))
    }
}

/// Finds the first pitfall. Errors of syntax are left to the reader that runs next.
pub(super) fn check(source: &str) -> Result<(), String> {
    let inside = source.trim_start().strip_prefix('{');
    let is_json = inside.is_some_and(|inside| inside.trim_start().starts_with('"'));
    let (mut level, mut outer) = (Level::default(), Vec::new());
    for (event, span) in Parser::new_from_str(source).map_while(Result::ok) {
        match &event {
            Event::MappingStart(style, ..) | Event::SequenceStart(style, ..) => {
                let inner = Level {
                    is_map: matches!(event, Event::MappingStart(..)),
                    is_flow: matches!(style, StructureStyle::Flow),
                    is_payload: level.is_at_payload(),
                    key: None,
                };
                outer.push(std::mem::replace(&mut level, inner));
            }
            Event::MappingEnd | Event::SequenceEnd => {
                level = outer.pop().unwrap_or_default();
                level.key = None;
            }
            Event::Alias(_) if level.is_map && level.key.is_none() => level.key = Some(Default::default()),
            Event::Alias(_) => level.key = None,
            Event::Scalar(text, style, ..) => {
                let is_key = level.is_map && level.key.is_none();
                let end = span.end.byte_offset().unwrap_or(0);
                let is_plain = *style == ScalarStyle::Plain;
                let rest = source.get(end..).unwrap_or_default();
                let why = if is_plain && has_comment(text, level.is_flow) {
                    Some(COMMENT)
                } else if is_plain && level.is_flow && text.ends_with('$') && rest.starts_with('{') {
                    Some(BRACES)
                } else if is_key && level.is_flow && !rest.trim_start().starts_with(':') {
                    Some(NO_VALUE)
                } else if is_plain && !is_key && level.is_at_payload() {
                    in_payload(text, rest, &level, source, is_json)
                } else {
                    None
                };
                if let Some(why) = why {
                    let line = span.start.line();
                    return Err(format!("line {line}: {:?} {why}", format!("{text:.64}")));
                }
                level.key = is_key.then(|| (text.to_string(), end));
            }
            _ => {}
        }
    }
    Ok(())
}

const COMMENT: &str = "seems to hold a comment, but neither JSON nor YAML has // or /* comments. Remove it, or put the text in \
                       quotation marks";

const NO_VALUE: &str = "is read as a key without a value. Inside { } a comma ends a value: write 1000 instead of 1,000, put a \
                        text that has a comma in quotation marks, and put a space after each colon";

const BRACES: &str = "is cut off, because inside { } a brace ends a value. Write $name without braces, or put the value in \
                      quotation marks";

const CUT: &str =
    "is cut off, because # begins a comment. Put the value in quotation marks, or put a space after the #";

const NOT_JSON: &str = "is not JSON. Put a text in quotation marks, and a comma between two values";

/// Checks a value without quotation marks. `rest` is the source after it.
fn in_payload(text: &str, rest: &str, level: &Level, source: &str, is_json: bool) -> Option<&'static str> {
    let is_empty = text.is_empty() || text == "~";
    let rest = match &level.key {
        Some((_, end)) if is_empty => source.get(*end..)?.strip_prefix(':')?,
        _ => rest,
    };
    let comment = rest.trim_start_matches([' ', '\t']).strip_prefix('#');
    if is_literal(text) {
        None
    } else if comment.is_some_and(|comment| comment.starts_with(char::is_alphanumeric)) {
        Some(CUT)
    } else {
        is_json.then_some(NOT_JSON)
    }
}

/// A URL, a path or base64 may have the same characters as a comment, but no spaces.
fn has_comment(text: &str, is_flow: bool) -> bool {
    let mut marks = text.match_indices("//").chain(text.match_indices("/*"));
    text.contains([' ', '"'])
        && marks.any(|(at, _)| {
            let before = &text[..at];
            before.is_empty() || is_literal(before) || (is_flow && before.ends_with(' '))
        })
}

fn is_literal(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}
