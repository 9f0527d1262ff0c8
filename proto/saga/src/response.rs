//! Reads what the response to an HTTP step means, and takes the fields that the saga needs from it (G16).

use percent_encoding::percent_decode_str;

use crate::http::{Conditions, Purpose, Request};
use crate::{Answer, MAX_RESULT_BYTES, json};

/// A response as the driver has received and decoded it.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct Response<'a> {
    /// Its status.
    pub status: u16,
    /// Its body in UTF-8; `None` if it could not be read.
    pub body: Option<&'a [u8]>,
    /// The value of the header with this name.
    pub header: &'a dyn Fn(&str) -> Option<String>,
    /// Whether a value has one of the service's secrets. Such a value is not stored.
    pub is_secret: &'a dyn Fn(&str) -> bool,
}

impl<'a> Response<'a> {
    /// A response without headers.
    #[must_use]
    pub fn new(status: u16, body: Option<&'a [u8]>) -> Self {
        Self {
            status,
            body,
            header: &|_| None,
            is_secret: &|_| false,
        }
    }

    /// A field of the object that is `at` this path of the body, or else a header. It is written as JSON.
    fn field(&self, at: &str, path: &str) -> Option<String> {
        let object = match at {
            "" => self.body,
            _ => self
                .body
                .and_then(|body| json::field(body, at))
                .map(str::as_bytes),
        };
        if let Some(written) = object.and_then(|object| json::field(object, path)) {
            return Some(written.to_owned());
        }
        let name = path.strip_prefix("headers.")?;
        let text = match name.strip_suffix(".id") {
            Some(name) => last_segment(&(self.header)(name)?)?,
            None => (self.header)(name)?,
        };
        Some(serde_json::Value::from(text).to_string())
    }
}

fn last_segment(url: &str) -> Option<String> {
    let path = url.split(['?', '#']).next()?.trim_end_matches('/');
    let segment = percent_decode_str(path.rsplit('/').next()?).decode_utf8().ok()?;
    (!segment.is_empty()).then(|| segment.into_owned())
}

/// Whether a value that is written as JSON is the one that a condition names.
fn is(written: &str, wanted: &str) -> bool {
    match wanted {
        "*" => !matches!(
            &*written.replace(char::is_whitespace, ""),
            "false" | "\"\"" | "[]" | "{}"
        ),
        _ => crate::results::single(written).is_some_and(|found| wanted.eq_ignore_ascii_case(found.as_str())),
    }
}

enum Class {
    Done,
    Refused,
    Pending,
    Retry,
    Unknown,
}

impl Request {
    /// What a response without headers means. `why` describes it for the history, and `body` is `None` if it could not be read.
    #[must_use]
    pub fn answer(&self, status: u16, body: Option<&[u8]>, why: String) -> Answer {
        self.read(&Response::new(status, body), why)
    }

    /// What a response means. `why` describes it for the history.
    #[must_use]
    pub fn read(&self, response: &Response<'_>, why: String) -> Answer {
        let (class, why) = match self.by_status(response.status) {
            Class::Done => self.by_fields(response, why),
            class => (class, why),
        };
        let field = |path: &str| {
            response
                .field(&self.at, path)
                .filter(|value| !(response.is_secret)(value))
        };
        let kept = || json::keep(field, &self.keep, MAX_RESULT_BYTES);
        // A repeat brings the fields that the saga needs.
        let is_cut = response.body.is_none()
            && self.is_repeatable()
            && self.keep.iter().any(|path| field(path).is_none());
        match class {
            Class::Done if is_cut => Answer::Unknown(why),
            Class::Done => Answer::Done(kept()),
            Class::Refused => Answer::Refused(why),
            Class::Pending if self.purpose == Purpose::Poll => Answer::pending(Vec::new()),
            Class::Pending if self.purpose == Purpose::Lookup => Answer::Unknown(why),
            Class::Pending if self.poll.is_none() => Answer::Accepted,
            Class::Pending if is_cut => Answer::Unknown(why),
            Class::Pending => Answer::pending(kept()),
            Class::Retry => Answer::NotDone(why, None),
            Class::Unknown => Answer::Unknown(why),
        }
    }

    fn by_status(&self, status: u16) -> Class {
        let given = self.lists().iter().position(|list| list.contains(&status));
        let by_default = match status {
            200 | 201 | 204 if self.done.is_none() => Some(0),
            // That a question was refused says nothing about the step.
            400 | 402 | 422 if self.refused.is_none() && self.purpose == Purpose::Work => Some(1),
            401 | 403 | 404 | 408 | 429 if self.retry.is_none() => Some(2),
            _ => None,
        };
        match given.or(by_default) {
            Some(0) => Class::Done,
            Some(1) => Class::Refused,
            Some(_) => Class::Retry,
            None if status == 202 => Class::Pending,
            None => Class::Unknown,
        }
    }

    /// The class of a response whose status is in `done`.
    fn by_fields(&self, response: &Response<'_>, why: String) -> (Class, String) {
        if self.purpose == Purpose::Lookup
            && response
                .body
                .is_some_and(|body| json::is_in_empty_list(body, &self.at))
        {
            return (Class::Refused, why);
        }
        let object = response.body.and_then(|body| json::field(body, &self.at));
        if !self.at.is_empty() && object.is_none_or(|object| object == "null") {
            return (Class::Unknown, format!("it has no {}: {why}", self.at));
        }
        let value = |path: &str| response.field(&self.at, path).filter(|written| written != "null");
        let has = |(path, wanted): (&String, &Vec<String>)| {
            value(path).is_some_and(|written| wanted.iter().any(|one| is(&written, one)))
        };
        let holds = |conditions: &Conditions| conditions.iter().any(|fields| fields.iter().all(has));
        let all = || self.conditions().into_iter().flatten().flatten();
        let named = || all().map(|(path, _)| path);
        if let Some(fields) = self.refused_if.iter().find(|fields| fields.iter().all(has)) {
            // Only the start of a body is quoted, and the fields may come later. Their values are the definition's.
            let said = fields.iter().filter_map(|(path, wanted)| {
                let found = wanted
                    .iter()
                    .find(|one| value(path).is_some_and(|written| is(&written, one)))?;
                Some(format!("{path} is {}", if found == "*" { "set" } else { found }))
            });
            return (
                Class::Refused,
                format!("{}: {why}", Vec::from_iter(said).join(" and ")),
            );
        } else if holds(&self.pending_if) {
            return (Class::Pending, why);
        }
        // Without any of the fields, a mistyped name or an error page would pass for a success. So would half a refusal.
        let is_done = match self.done_if.is_empty() {
            true => named().next().is_none() || named().any(|path| value(path).is_some()) && !all().any(has),
            false => holds(&self.done_if),
        };
        if is_done {
            return (Class::Done, why);
        }
        let fields = Vec::from_iter(std::collections::BTreeSet::from_iter(named().map(String::as_str)));
        let fields = fields.join(" or ");
        (
            Class::Unknown,
            format!("the step lists no such value of {fields}: {why}"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::PREFIX;

    fn request(head: &str) -> Request {
        let operation = format!(r#"{PREFIX}{{"method":"POST","path":"/"{head}}}"#);
        Request::of(operation.as_bytes()).unwrap().unwrap()
    }

    /// The first letter of the answer, or P for a pending one.
    fn class(request: &Request, status: u16, body: &str) -> char {
        match request.answer(status, Some(body.as_bytes()), String::new()) {
            Answer::RetryAfter(..) => 'P',
            answer => format!("{answer:?}").remove(0),
        }
    }

    #[test]
    fn g16_a_status_that_no_list_has_is_unknown() {
        let classes = |head| {
            [200, 202, 303, 402, 404, 409, 429, 500, 503].map(|status| class(&request(head), status, ""))
        };
        assert_eq!(String::from_iter(classes("")), "DAURNUNUU");
        let own = r#","done":[202,404],"refused":[409],"retry":[503]"#;
        assert_eq!(String::from_iter(classes(own)), "UDUUDRUUN");
    }

    #[test]
    fn g16_a_success_needs_the_fields_that_the_step_names() {
        let bodies = [
            r#"{"r":"Ok"}"#,
            r#"{"r":"NO"}"#,
            r#"{"r":"wait"}"#,
            r#"{"r":7}"#,
            r#"{"r":null}"#,
            "{}",
            "<p>",
            r#"{"r":"N"#,
        ];
        let classes =
            |head, status| String::from_iter(bodies.map(|body| class(&request(head), status, body)));
        assert_eq!(classes(r#","refused_if":[{"r":["No"]}]"#, 200), "DRDDUUUU");
        assert_eq!(
            classes(
                r#","done_if":[{"r":["Ok","7"]}],"pending_if":[{"r":["wait"]}]"#,
                200
            ),
            "DUADUUUU"
        );
        assert_eq!(
            classes(r#","done_if":[{"r":["*"]}],"refused_if":[{"r":["no"]}]"#, 200),
            "DRDDUUUU"
        );
        assert_eq!(classes(r#","done_if":[{"r":["*"]}]"#, 500), "UUUUUUUU");
        let any = request(r#","done_if":[{"id":["*"]}],"refused_if":[{"e":["*"]}]"#);
        let bodies = [r#"{"id":1,"e":{"code":1}}"#, r#"{"id":1,"e":""}"#];
        assert_eq!(bodies.map(|body| class(&any, 200, body)), ['R', 'D']);
    }

    #[test]
    fn g16_a_condition_needs_all_its_fields_and_half_a_refusal_is_no_success() {
        let bodies = [
            r#"{"a":1,"b":1}"#,
            r#"{"a":1,"b":0}"#,
            r#"{"a":0,"b":0}"#,
            r#"{"c":1}"#,
        ];
        let classes = |head: &str| String::from_iter(bodies.map(|body| class(&request(head), 200, body)));
        assert_eq!(
            classes(r#","done_if":[{"a":["1"],"b":["1"]},{"c":["1"]}]"#),
            "DUUD"
        );
        assert_eq!(classes(r#","refused_if":[{"a":["1"],"b":["1"]}]"#), "RUDU");
    }

    #[test]
    fn g21_a_lookup_denies_an_effect_only_as_the_step_says() {
        let lookup = |own: &str| {
            let head = format!(r#","done_if":[{{"s":["ok"]}}],"lookup":{{"method":"GET","path":"/"{own}}}"#);
            request(&head).question(Purpose::Lookup).unwrap()
        };
        let search = lookup(r#","at":"data.0""#);
        let bodies = [
            r#"{"data":[{"s":"ok"}]}"#,
            r#"{"data":[ ]}"#,
            r#"{"data":[{}]}"#,
            r#"{"items":[]}"#,
            "",
        ];
        assert_eq!(
            String::from_iter(bodies.map(|body| class(&search, 200, body))),
            "DRUUU"
        );
        assert_eq!(
            [400, 404, 202].map(|status| class(&search, status, "")),
            ['U', 'N', 'U']
        );
        assert_eq!(class(&lookup(r#","refused":[404]"#), 404, ""), 'R');
        let by_status = request(r#","lookup":{"method":"GET","path":"/","at":"charge","done":[200]}"#);
        let by_status = by_status.question(Purpose::Lookup).unwrap();
        let bodies = [r#"{"charge":{}}"#, r#"{"charge":null}"#, "{}"];
        assert_eq!(bodies.map(|body| class(&by_status, 200, body)), ['D', 'U', 'U']);
    }

    #[test]
    fn a_header_gives_a_field_unless_the_body_has_it_or_it_is_a_secret() {
        let mut request = request("");
        request.keep = ["headers.location", "headers.location.id", "headers.etag", "token"]
            .map(String::from)
            .into();
        let response = Response {
            header: &|_| Some("/charges/ch%201/?v=2".into()),
            is_secret: &|value| value.contains("hunter2"),
            ..Response::new(201, Some(br#"{"headers": {"etag": 1}, "token": "hunter2"}"#))
        };
        let kept =
            br#"{"headers.location":"/charges/ch%201/?v=2","headers.location.id":"ch 1","headers.etag":1}"#;
        assert_eq!(request.read(&response, String::new()), Answer::Done(kept.into()));
    }
}
