//! Keeps the secrets of a request out of a saga's history and results, because responses often repeat the request.
//!
//! A server may escape, wrap or encode what it repeats. So texts are compared by their letters and digits alone, without
//! the usual escapes, and a secret is also looked for in base64 and in hexadecimal.

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD};
use percent_encoding::percent_decode_str;

/// How much of a body goes into the reason for a failure.
const QUOTED_BYTES: usize = 160;
/// How much of a body is looked at for that.
const EXAMINED_BYTES: usize = 4_096;
/// So many characters of a secret in a row keep a body from being quoted.
const TELLING_CHARS: usize = 12;
/// A shorter secret would be found in ids by chance, and a saga that lacks an id cannot refund.
const MIN_CHARS_IN_RESULT: usize = 8;
/// A shorter form is not looked for at all, because nearly every text has it.
const MIN_CHARS: usize = 4;

/// The secrets that a try has sent.
#[derive(Default)]
pub(super) struct Secrets(Vec<String>);

impl Secrets {
    /// Adds a header's value, which may begin with a scheme such as Bearer.
    pub(super) fn add(&mut self, value: &str) {
        let (scheme, secret) = value.split_once(' ').unwrap_or(("", value));
        self.0.push(secret.trim().to_owned());
        // No scheme has a digit, so such a word is a part of the secret.
        let has_digit = scheme.contains(|c: char| c.is_ascii_digit());
        self.0.extend(has_digit.then(|| scheme.to_owned()));
        if scheme.eq_ignore_ascii_case("basic")
            && let Ok(login) = BASE64_STANDARD.decode(secret.trim())
            && let Some((user, password)) = String::from_utf8_lossy(&login).split_once(':')
        {
            // Some services take their key as the user's name.
            self.0
                .push(if password.is_empty() { user } else { password }.to_owned());
        }
    }

    /// Whether the text has a whole secret. A part does not count, because ids may have the account's name, as keys do.
    pub(super) fn are_in(&self, text: &str) -> bool {
        let readings = readings(text);
        let mut forms = self.forms().filter(|form| form.len() >= MIN_CHARS_IN_RESULT);
        forms.any(|form| readings.iter().any(|text| text.contains(&form)))
    }

    /// The start of a body on one line, without the secrets.
    pub(super) fn quote(&self, body: &str) -> String {
        let hide = |text: String, secret: &String| text.replace(secret, "***");
        let secrets = self.0.iter().filter(|secret| !secret.is_empty());
        let text = secrets.fold(body.to_owned(), hide);
        let text = text.trim_start();
        let text = &text[..text.floor_char_boundary(EXAMINED_BYTES)];
        let readings = readings(text);
        let is_told = |form: String| {
            let length = form.len().min(TELLING_CHARS);
            let mut parts = (0..=form.len() - length).map(|at| &form[at..at + length]);
            parts.any(|part| readings.iter().any(|text| text.contains(part)))
        };
        if self.forms().any(is_told) {
            return "its body is not shown, because it repeats a secret".to_owned();
        }
        let words = Vec::from_iter(text.split_whitespace().take(QUOTED_BYTES)).join(" ");
        words[..words.floor_char_boundary(QUOTED_BYTES)].to_owned()
    }

    fn forms(&self) -> impl Iterator<Item = String> {
        let forms = |secret: &String| {
            // Within a longer text, base64 has three spellings, by where the groups of three bytes begin.
            let groups = |skipped: usize| {
                let rest = secret.as_bytes().get(skipped..).unwrap_or_default();
                BASE64_STANDARD_NO_PAD.encode(&rest[..rest.len() / 3 * 3])
            };
            let hex = String::from_iter(secret.bytes().map(|byte| format!("{byte:02x}")));
            [secret.clone(), hex, groups(0), groups(1), groups(2)]
        };
        let forms = self.0.iter().flat_map(forms).map(|form| letters(&form));
        forms.filter(|form| form.len() >= MIN_CHARS)
    }
}

fn letters(text: &str) -> String {
    text.to_lowercase()
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .collect()
}

/// The letters and digits of a text as it is, and after each of three rounds of undoing escapes.
fn readings(text: &str) -> Vec<String> {
    let undo = |text: &String| Some(unescape(&percent_decode_str(text).decode_utf8_lossy()));
    let rounds = std::iter::successors(Some(text.to_owned()), undo).take(4);
    rounds.map(|text| letters(&text)).collect()
}

/// Undoes the escapes of JSON, of programming languages and of HTML. One that stands for no number is left out.
fn unescape(text: &str) -> String {
    let (mut rest, mut plain) = (text, String::new());
    while let Some(at) = rest.find(['\\', '&']) {
        plain += &rest[..at];
        rest = &rest[at..];
        let entity = rest.bytes().take(10).position(|byte| byte == b';');
        let (digits, radix, length) = match (rest.as_bytes(), entity) {
            ([b'\\', b'u', ..], _) => (rest.get(2..6), 16, 6),
            ([b'\\', b'x', ..], _) => (rest.get(2..4), 16, 4),
            ([b'\\', b'n' | b'r' | b't', ..], _) => (None, 10, 2),
            ([b'&', b'#', b'x' | b'X', ..], Some(end)) => (rest.get(3..end), 16, end + 1),
            ([b'&', ..], Some(end)) => (rest.get(2..end), 10, end + 1),
            _ => (None, 10, 1),
        };
        plain.extend(digits.and_then(|digits| char::from_u32(u32::from_str_radix(digits, radix).ok()?)));
        rest = &rest[rest.ceil_char_boundary(length)..];
    }
    plain + rest
}

#[cfg(test)]
mod tests {
    use base64::prelude::BASE64_URL_SAFE;

    use super::*;

    const SECRET: &str = "sk_9f/Q+x&Zr8<wm=7Tb";

    #[test]
    fn no_encoding_of_a_secret_is_quoted_or_kept() {
        let each = |write: fn(u8) -> String| String::from_iter(SECRET.bytes().map(write));
        let percent = covenant_saga::template::encode(SECRET);
        let mut echoes = vec![
            SECRET.replace('/', "\\/").replace('<', "\\u003c"),
            SECRET
                .replace('&', "&amp;")
                .replace('<', "&lt;")
                .replace('/', "&#x2F;"),
            SECRET.to_uppercase(),
            format!("{}\r\n {}", &SECRET[..9], &SECRET[9..]),
            covenant_saga::template::encode(&percent),
            percent,
            each(|byte| format!("\\u{byte:04x}")),
            each(|byte| format!("&#{byte};")),
            each(|byte| format!("{byte:02X} ")),
        ];
        echoes.extend(["", "a", "Bearer  "].map(|start| BASE64_URL_SAFE.encode(format!("{start}{SECRET}!"))));
        let basic = format!("Basic {}", BASE64_STANDARD.encode(format!("me:{SECRET}")));
        for header in [format!("Bearer {SECRET}"), SECRET.to_owned(), basic] {
            let mut secrets = Secrets::default();
            secrets.add(&header);
            for echo in &echoes {
                let body = format!("<p>bad key {echo}</p>");
                assert!(
                    secrets.quote(&body).contains("not shown") && secrets.are_in(&body),
                    "{echo}"
                );
            }
            assert_eq!(
                secrets.quote(&format!(" bad\n key {SECRET} &é\\")),
                "bad key *** &é\\"
            );
            assert!(secrets.quote(&SECRET[..18]).contains("not shown") && !secrets.are_in(&SECRET[..18]));
        }
    }
}
