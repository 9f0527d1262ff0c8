//! Finds the placeholders of a template, and checks their names (G20).

const MAX_NAME_BYTES: usize = 128;

pub(crate) enum Part<'a> {
    Text(&'a str),
    Name(String),
}

/// `is_single` says whether a name has no fields and no items.
pub(crate) fn parts(template: &str, is_single: impl Fn(&str) -> bool) -> Result<Vec<Part<'_>>, String> {
    let (mut rest, mut parts) = (template, Vec::new());
    while let Some((before, after)) = rest.split_once('$') {
        parts.extend((!before.is_empty()).then_some(Part::Text(before)));
        let (part, length) = if let Some(inside) = after.strip_prefix('{') {
            match inside.split_once('}') {
                Some(("", _)) => (Part::Text(""), 2),
                Some((name, _)) if is_name(&dotted(name)) => (Part::Name(dotted(name)), name.len() + 2),
                _ => {
                    return Err(format!(
                        "{:?} is no placeholder; write ${{INPUT}} or ${{STEP.FIELD}}, or $$ for a dollar sign",
                        format!("${after:.64}")
                    ));
                }
            }
        } else {
            let name = bare_name(after);
            let first = name.split('[').next().unwrap_or_default();
            match name {
                _ if !first.is_empty() && after[first.len()..].starts_with('[') && is_single(first) => {
                    (Part::Name(first.into()), first.len())
                }
                name if name.contains(".headers.")
                    && !name.ends_with(".id")
                    && after[name.len()..].starts_with('-') =>
                {
                    return Err(format!(
                        "{:?} is not clear; put a header's name in braces, as in ${{STEP.headers.request-id}}",
                        format!("${after:.64}")
                    ));
                }
                "" => (Part::Text("$"), usize::from(after.starts_with('$'))),
                name if name.contains(['.', '[']) && after[name.len()..].starts_with('[') => {
                    return Err(format!(
                        "{:?} is no placeholder; name an item of a list by its number, as in items[0].id, or write ${{{name:.64}}} before other text",
                        format!("${after:.64}")
                    ));
                }
                name if is_name(&dotted(name)) => (Part::Name(dotted(name)), name.len()),
                name => return Err(format!("${name:.64} is longer than {MAX_NAME_BYTES} bytes")),
            }
        };
        if let Part::Name(name) = &part {
            check_not_secret(name)?;
        }
        parts.push(part);
        rest = &after[length..];
    }
    parts.extend((!rest.is_empty()).then_some(Part::Text(rest)));
    Ok(parts)
}

/// Refuses a field that would put a session's cookie into the saga's history.
pub(crate) fn check_not_secret(path: &str) -> Result<(), String> {
    match path.to_lowercase().contains("headers.set-cookie") {
        true => Err(
            "the header Set-Cookie is a secret, and results are shown to every viewer; use another field"
                .into(),
        ),
        false => Ok(()),
    }
}

/// Whether the text is words of letters, digits, `_` and `-`, with dots between them.
pub(crate) fn is_name(text: &str) -> bool {
    let is_plain = |c: u8| c.is_ascii_alphanumeric() || c == b'_' || c == b'-';
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(is_plain);
    text.len() <= MAX_NAME_BYTES && text.split('.').all(is_word)
}

/// Whether the last word of a result's name says that it is a URL.
pub(crate) fn is_link(name: &str) -> bool {
    let name = name.to_lowercase();
    name.contains('.')
        && ["location", "url", "uri", "href", "link", "self"]
            .iter()
            .any(|end| name.ends_with(end))
}

/// The number in the brackets at the start of a text, as in `[0]`.
fn index(text: &str) -> Option<&str> {
    let (number, _) = text.strip_prefix('[')?.split_once(']')?;
    (!number.is_empty() && number.bytes().all(|c| c.is_ascii_digit())).then_some(number)
}

/// Writes `items[0].id` as `items.0.id`.
pub(crate) fn dotted(path: &str) -> String {
    let (mut rest, mut written) = (path, String::new());
    while let Some(at) = rest.find('[')
        && let Some(number) = index(&rest[at..])
    {
        written += &rest[..at];
        written.extend([if written.is_empty() { "" } else { "." }, number]);
        rest = &rest[at + number.len() + 2..];
    }
    written + rest
}

/// The name at the start of a text. Without braces it has no `-`, and does not begin with a digit, as in `$5`.
fn bare_name(text: &str) -> &str {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '.';
    if !text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') {
        return "";
    }
    let mut end = 0;
    loop {
        let run = text[end..].split(|c| !is_plain(c)).next().unwrap_or_default();
        if end == 0 || run.starts_with('.') {
            let before = run.split("..").next().unwrap_or_default();
            end += before.trim_end_matches('.').len();
        }
        // After an input, which has no fields, `[0]` is text.
        match index(&text[end..]).map(|number| end + number.len() + 2) {
            Some(next) if text[..end].contains(['.', '[']) || text[next..].starts_with('.') => end = next,
            _ => return &text[..end],
        }
    }
}
