//! Fills the placeholders of a text, a JSON document or a path, so that no value can change its shape (G20).
//!
//! A placeholder is `$name` or `${name}`, and `$$` is a dollar sign. Templates are filled twice. The caller fills in its
//! inputs and leaves the rest, and the coordinator fills in the results of earlier steps.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::de::IgnoredAny;

use crate::json;
use crate::placeholders::{Part, is_link, parts};

/// Everything but the unreserved characters of a URL.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// What a placeholder stands for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Value {
    /// A text.
    Text(String),
    /// A number, `true`, `false`, a list or an object, as JSON writes it.
    Literal(String),
}

impl Value {
    /// The value as people write it.
    #[must_use]
    pub fn as_str(&self) -> &str {
        let (Self::Text(text) | Self::Literal(text)) = self;
        text
    }
}

/// Finds the value of a name. `None` leaves the placeholder for later, which only `Fill::partly` allows.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Result<Option<Value>, String>;

/// Fills templates with the values of one [`Lookup`]. Each error is a sentence for the template's author.
#[derive(Clone, Copy)]
pub(crate) struct Fill<'a> {
    lookup: Lookup<'a>,
    is_partial: bool,
    /// Whether the lookup tells inputs from results. One that only collects names does not.
    knows_inputs: bool,
}

impl<'a> Fill<'a> {
    /// Gives the text that is sent.
    #[must_use]
    pub(crate) fn wholly(lookup: Lookup<'a>) -> Self {
        Self {
            lookup,
            is_partial: false,
            knows_inputs: true,
        }
    }

    /// For a lookup that only collects the names of results.
    pub(crate) fn collecting(lookup: Lookup<'a>) -> Self {
        Self {
            knows_inputs: false,
            ..Self::wholly(lookup)
        }
    }

    /// Gives another template. A dollar sign in a value is escaped, so that it never becomes a placeholder.
    #[must_use]
    pub(crate) fn partly(lookup: Lookup<'a>) -> Self {
        Self {
            is_partial: true,
            ..Self::wholly(lookup)
        }
    }

    /// Fills a plain text.
    pub(crate) fn text(self, template: &str) -> Result<String, String> {
        self.fill(template, |text| Ok(text.into()), |_, _, value| Ok(value.into()))
    }

    /// Fills one value of a form, and percent-encodes all of it.
    pub(crate) fn form_value(self, template: &str) -> Result<String, String> {
        self.fill(template, |text| Ok(encode(text)), |_, _, value| Ok(encode(value)))
    }

    /// Fills a form whose own text is percent-encoded already.
    pub(crate) fn form(self, template: &str) -> Result<String, String> {
        self.fill(template, url_text, |_, _, value| Ok(encode(value)))
    }

    /// Fills a path with an optional query. A value stays within its segment or its parameter. Only a result that is a
    /// URL, such as `$charge.headers.location`, may take the place of the path's start.
    pub(crate) fn path(self, template: &str) -> Result<String, String> {
        let parts = self.parts(template)?;
        let mut in_query = false;
        for (at, part) in parts.iter().enumerate() {
            match part {
                Part::Text(text) => in_query |= text.contains('?'),
                Part::Name(name)
                    if at > 0 && !in_query && name.to_lowercase().ends_with(".headers.location") =>
                {
                    return Err(format!(
                        "${name} is a URL; begin the path with it, or use its last segment, ${name}.id"
                    ));
                }
                Part::Name(_) => {}
            }
        }
        if !template.starts_with('/') && !matches!(parts.first(), Some(Part::Name(name)) if is_link(name)) {
            return Err(format!(
                "the path is {:?}; begin it with /. The service's URL comes from the coordinator's configuration",
                format!("{template:.64}")
            ));
        }
        let path = self.fill(template, url_text, |before, name, value| {
            if before.is_empty() {
                return match value.split('#').next().unwrap_or_default() {
                    "" => Err(format!("${name} is empty, and not a URL")),
                    url if url.contains('?') && parts.len() > 1 => {
                        Err(format!("${name} has a query, so nothing can be appended to it"))
                    }
                    url => url_text(url),
                };
            }
            // Some servers decode %2F before they choose the route.
            let is_unsafe = matches!(value, "" | "." | "..") || value.contains(['/', '\\']);
            if !before.contains('?') && (is_unsafe || value.contains(char::is_control)) {
                return Err(format!(
                    "${name} is {:?}, which could lead to another path. A value in a path must not be empty, . or .., \
                     or have a slash or a control character; send it in the query or the body",
                    format!("{value:.64}")
                ));
            }
            Ok(encode(value))
        })?;
        let decoded = percent_decode_str(path.split('?').next().unwrap_or_default()).decode_utf8_lossy();
        if decoded
            .split(['/', '\\', ';'])
            .any(|one| one == "." || one == "..")
        {
            return Err(format!("the path {path:.64} has the segment . or ..; remove it"));
        }
        Ok(path)
    }

    /// Fills the strings of a JSON document, but not its keys. A string that is one placeholder takes the value's type.
    pub(crate) fn json(self, template: &str) -> Result<String, String> {
        serde_json::from_str::<IgnoredAny>(template).map_err(|why| format!("it is not JSON: {why}"))?;
        map_strings(template, |string| self.json_string(string))
    }

    fn json_string(self, template: &str) -> Result<String, String> {
        let alone = self.sole_name(template)?;
        if let Some(name) = &alone
            && let Some(Value::Literal(literal)) = (self.lookup)(name)?
        {
            let escaped = |text: &str| Ok(serde_json::Value::from(text.replace('$', "$$")).to_string());
            return if self.is_partial {
                map_strings(&literal, escaped)
            } else {
                Ok(literal)
            };
        }
        let mut text = self.text(template)?;
        // An empty input must not leave a result alone, which would then take its own type.
        if self.is_partial && alone.is_none() && self.sole_name(&text)?.is_some() {
            text += "${}";
        }
        Ok(serde_json::Value::from(text).to_string())
    }

    /// `of_value` gets what is filled so far, the name and the value.
    fn fill(
        self,
        template: &str,
        of_text: impl Fn(&str) -> Result<String, String>,
        of_value: impl Fn(&str, &str, &str) -> Result<String, String>,
    ) -> Result<String, String> {
        let mut filled = String::new();
        for part in self.parts(template)? {
            let piece = match part {
                Part::Text(text) => of_text(text)?,
                Part::Name(name) => match (self.lookup)(&name)? {
                    Some(Value::Literal(json)) if json.starts_with(['[', '{']) => {
                        return Err(format!(
                            "${name} is a list or an object, so it can only be a whole value in `json`, as in {{items: ${name}}}"
                        ));
                    }
                    Some(value) => of_value(&filled, &name, value.as_str())?,
                    None if self.is_partial => {
                        filled += &format!("${{{name}}}");
                        continue;
                    }
                    None => return Err(format!("${name} has no value")),
                },
            };
            filled += &piece.replace('$', if self.is_partial { "$$" } else { "$" });
        }
        Ok(filled)
    }

    fn sole_name(self, template: &str) -> Result<Option<String>, String> {
        Ok(match &self.parts(template)?[..] {
            [Part::Name(name)] => Some(name.clone()),
            _ => None,
        })
    }

    /// An input or an id has no items, so a bracket after its name is text. The lookup knows it, and refuses its items.
    fn parts(self, template: &str) -> Result<Vec<Part<'_>>, String> {
        parts(template, |name| {
            self.knows_inputs
                && (self.lookup)(&format!("{name}.0")).is_err()
                && matches!((self.lookup)(name), Ok(Some(_)))
        })
    }
}

/// Replaces each string of a JSON document that has a dollar sign and is no key.
fn map_strings(document: &str, replace: impl Fn(&str) -> Result<String, String>) -> Result<String, String> {
    let (mut rest, mut filled) = (document, String::new());
    while let Some(start) = rest.find('"') {
        filled += &rest[..start];
        let (string, written, after) =
            json::first::<String>(&rest[start..]).ok_or("it has a string that is not Unicode")?;
        if string.contains('$') && !after.trim_start().starts_with(':') {
            filled += &replace(&string)?;
        } else {
            filled += written;
        }
        rest = after;
    }
    Ok(filled + rest)
}

/// Percent-encodes a key or a value of a form or a query.
#[must_use]
pub fn encode(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Checks the author's own text in a URL. Each piece must be complete, or a value could finish its `%` escape.
fn url_text(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._~!$&'()*+,;=:@/?[]%".contains(c);
    if let Some(other) = text.chars().find(|c| !is_allowed(*c)) {
        let encoded = encode(&other.to_string());
        return Err(format!(
            "a URL cannot have the character {other:?}; write {encoded}"
        ));
    }
    let is_escape = |after: &str| {
        after
            .get(..2)
            .is_some_and(|two| two.bytes().all(|c| c.is_ascii_hexdigit()))
    };
    match text.split('%').skip(1).all(is_escape) {
        true => Ok(text.into()),
        false => {
            Err("in a URL, two hexadecimal digits must follow each %; write %25 for the sign itself".into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: [&str; 14] = [
        "",
        ".",
        "..",
        "../x",
        "a\\b",
        "a?b=c",
        "a#b",
        "a&b=c",
        "%2e%2e",
        "..;",
        "\r\nX: y",
        "\",\"x\":\"",
        "$r.n",
        "ü $$",
    ];

    /// Fills in the input `v` as a caller does, and then the result `r.n` as the coordinator does.
    fn twice(
        template: &str,
        v: &str,
        form: fn(Fill<'_>, &str) -> Result<String, String>,
    ) -> Result<String, String> {
        let input = |name: &str| Ok((name == "v").then(|| Value::Text(v.into())));
        let result = |name: &str| Ok((name == "r.n").then(|| Value::Literal("10.50".into())));
        form(Fill::wholly(&result), &form(Fill::partly(&input), template)?)
    }

    #[test]
    fn g20_no_value_changes_the_shape_of_a_body() {
        for v in HOSTILE {
            let template = r#"{"$v":["$v","<${v}>","$v$r.n"],"n":"$r.n","x":1.10}"#;
            let body = twice(template, v, |fill, text| fill.json(text)).unwrap();
            let texts = serde_json::json!([v, format!("<{v}>"), format!("{v}10.50")]);
            assert_eq!(body, format!(r#"{{"$v":{texts},"n":10.50,"x":1.10}}"#));
        }
    }

    #[test]
    fn g20_a_list_arrives_as_it_was_given() {
        for v in HOSTILE {
            let list = serde_json::json!([v, {v: ["$v", "${r.n}", "${"]}]).to_string();
            let input = |name: &str| Ok((name == "v").then(|| Value::Literal(list.clone())));
            let template = Fill::partly(&input).json(r#"{"l":"$v","n":"$r.n"}"#).unwrap();
            let body = Fill::wholly(&|_| Ok(Some(Value::Literal("1".into())))).json(&template);
            assert_eq!(body.unwrap(), format!(r#"{{"l":{list},"n":1}}"#));
        }
    }

    #[test]
    fn g20_no_value_leaves_its_segment_or_its_parameter() {
        let mut refused = Vec::new();
        for v in HOSTILE {
            let query = twice("/a?q=$v&n=$r.n", v, |fill, text| fill.path(text));
            assert_eq!(query.unwrap(), format!("/a?q={}&n=10.50", encode(v)));
            assert!(!encode(v).contains(['/', '\\', '?', '#', '&', '=', ';', '\r', '$']));
            match twice("/a/$v/b", v, |fill, text| fill.path(text)) {
                Ok(path) => assert_eq!(path, format!("/a/{}/b", encode(v))),
                Err(_) => refused.push(v),
            }
        }
        assert_eq!(refused, ["", ".", "..", "../x", "a\\b", "..;", "\r\nX: y"]);
        for path in [
            "a",
            "http://x/",
            "/a/../b",
            "/%2e%2E/b",
            "/..%2fb",
            "/%2$v",
            "/a#b",
            "/a b",
            "/a\\b",
        ] {
            assert!(twice(path, "e", |fill, text| fill.path(text)).is_err(), "{path}");
        }
    }

    #[test]
    fn an_item_of_a_list_may_be_named_in_brackets_and_no_other_bracket_follows_a_field() {
        let names = |name: &str| Ok(Some(Value::Text(format!("<{name}>"))));
        let text = |template| Fill::wholly(&names).text(template);
        assert_eq!(
            text("$a.b[0].c $a.b[1][2]x ${a[0].b} $a[0].b $v[0] ${a.b}[x]").unwrap(),
            "<a.b.0.c> <a.b.1.2>x <a.0.b> <a.0.b> <v>[0] <a.b>[x]"
        );
        for wrong in [
            "$a.b[*].c",
            "$a.b[-1]",
            "$a.b['c']",
            "$a.b[0",
            "${a.b[]}",
            "$a.b[0][c]",
        ] {
            assert!(text(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_a_url_begins_a_path_and_no_url_stands_within_one() {
        let url = |_: &str| Ok(Some(Value::Text("https://a/b?c#d".into())));
        let path = |template| Fill::wholly(&url).path(template);
        assert_eq!(path("$r.headers.Location").unwrap(), "https://a/b?c");
        assert_eq!(
            path("/x?y=$r.headers.location").unwrap(),
            "/x?y=https%3A%2F%2Fa%2Fb%3Fc%23d"
        );
        assert!(path("$r.id/refunds").is_err() && path("$url").is_err());
        assert!(
            path("/x/$r.headers.location")
                .unwrap_err()
                .contains("location.id")
        );
    }

    #[test]
    fn a_dollar_sign_that_begins_no_name_stays() {
        let text = |template| twice(template, "x", |fill, text| fill.text(text));
        assert_eq!(text("$5 $$v $ $v. ${v}y $v-1 $").unwrap(), "$5 $v $ x. xy x-1 $");
        for wrong in ["${v", "${a b}", "$other"] {
            assert!(text(wrong).is_err(), "{wrong}");
        }
    }
}
