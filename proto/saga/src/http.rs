//! Defines the request of an HTTP step (G16).
//!
//! An HTTP step is an action whose operation is [`PREFIX`], the [`Request`] as one line of JSON, and the body's template.

use std::collections::{BTreeMap, BTreeSet};

use covenant_rules::Millis;
use serde::{Deserialize, Serialize};

use crate::placeholders::{check_not_secret, is_name};
use crate::template::Fill;

/// How the operation of an HTTP step begins.
pub const PREFIX: &str = "covenant-http/1 ";
/// The time limit of one try, if the step gives none.
pub const DEFAULT_TIMEOUT_MS: Millis = 30_000;
/// A longer `Retry-After` counts as this.
pub(crate) const MAX_RETRY_AFTER_MS: Millis = 86_400_000;
/// The most fields that are kept of one response.
pub(crate) const MAX_FIELDS: usize = 32;
const DEFAULT_GRACE_MS: Millis = 60_000;
const MAX_GRACE_MS: Millis = 86_400_000;
/// Many services keep their keys for a day.
const DEFAULT_REPEAT_WITHIN_MS: Millis = 23 * 3_600_000;
const MAX_REPEAT_WITHIN_MS: Millis = 365 * 86_400_000;
const MAX_PATH_BYTES: usize = 4_096;
const METHODS: [&str; 5] = ["get", "post", "put", "patch", "delete"];

/// How the placeholders of a poll begin that name a field of the step's own response.
pub(crate) const RESPONSE: &str = "response.";
/// The shortest limit for a key. A hash of this length has 64 bits.
const MIN_KEY_LENGTH: usize = 16;
/// Headers that the coordinator sets, or that change how a request is read.
const OWN_HEADERS: &str = "connection content-length content-type host traceparent tracestate transfer-encoding upgrade \
                           webhook-id webhook-signature webhook-timestamp";

/// Alternatives, each with fields of a response and the values that count. One holds if all its fields have one of their values.
pub(crate) type Conditions = Vec<BTreeMap<String, Vec<String>>>;

/// Why a request is sent.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Purpose {
    /// It does the step's work.
    #[default]
    Work,
    /// It asks for the outcome of work that the service has accepted.
    Poll,
    /// It asks whether a request without an answer has taken effect.
    Lookup,
}

/// Whether only the coordinator may set the header with this name.
#[must_use]
pub fn is_own_header(name: &str) -> bool {
    OWN_HEADERS
        .split_whitespace()
        .any(|own| own.eq_ignore_ascii_case(name))
}

/// Checks the header that takes the idempotency key, and the key's greatest length.
pub fn check_key(header: Option<&str>, length: Option<usize>) -> Result<(), String> {
    let is_free =
        |name: &str| is_name(name) && !is_own_header(name) && !name.eq_ignore_ascii_case("authorization");
    if let Some(name) = header.filter(|name| !is_free(name)) {
        let name = format!("{name:.64}");
        return Err(format!(
            "the key's header is {name:?}; give the name of a free header, such as PayPal-Request-Id"
        ));
    }
    match length {
        Some(length @ ..MIN_KEY_LENGTH) => Err(format!(
            "the key's length is {length}; give at least {MIN_KEY_LENGTH}"
        )),
        _ => Ok(()),
    }
}

/// The format of a request's body.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Content {
    /// `application/json`.
    Json,
    /// `application/x-www-form-urlencoded`.
    Form,
}

/// What an HTTP step sends, and how it reads the response. A field that is `None` has its default.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Request {
    /// GET, POST, PUT, PATCH or DELETE.
    pub method: String,
    /// A template of the path and the query, below the service's URL.
    pub path: String,
    /// The format of the body; `None` if there is no body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content: Option<Content>,
    /// A template of the body.
    #[serde(skip)]
    pub body: String,
    /// The statuses which mean that it took effect; 200, 201 and 204 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub done: Option<Vec<u16>>,
    /// The statuses which mean that it is refused and had no effect; 400, 402 and 422 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<Vec<u16>>,
    /// The statuses which mean that this try did nothing; 401, 403, 404, 408 and 429 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<Vec<u16>>,
    /// Whether a repeat with the same key has no second effect. `None` means true, so the coordinator writes false
    /// into a new definition's POST and PATCH.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repeatable: Option<bool>,
    /// How long after the first try a repeat is safe, because the service still has the key; 23 hours by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repeat_within_ms: Option<Millis>,
    /// How long a request without an answer may still take effect; a minute by default, and at most a day.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grace_ms: Option<Millis>,
    /// Fields of the response that are stored as the result, besides those that later steps use.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keep: Vec<String>,
    /// The header that takes the idempotency key; by default the service's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_header: Option<String>,
    /// The most characters of the key; by default the service's limit. A longer key is replaced by its hash.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_length: Option<usize>,
    /// Whether the service answers a repeat with the outcome that it stored, before it checks anything else; false by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal_is_stored: Option<bool>,
    /// What a response with a status in `done` must show to be a success.
    #[serde(default, skip_serializing_if = "Conditions::is_empty")]
    pub done_if: Conditions,
    /// What makes a response with a status in `done` a refusal.
    #[serde(default, skip_serializing_if = "Conditions::is_empty")]
    pub refused_if: Conditions,
    /// What makes a response with a status in `done` count as a 202.
    #[serde(default, skip_serializing_if = "Conditions::is_empty")]
    pub pending_if: Conditions,
    /// The GET request that asks for the outcome after a 202.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub poll: Option<Box<Self>>,
    /// The GET request that asks for the outcome when a repeat cannot tell it. If a [`Call`] has one, the driver sends
    /// it after a refusal, and gives its answer instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lookup: Option<Box<Self>>,
    /// In a poll or a lookup: where the body has the object that is asked about.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub at: String,
    /// Why it is sent.
    #[serde(skip)]
    pub purpose: Purpose,
    /// Whether the filled path is a URL from a response, which the driver must find to be below the service's URL.
    #[serde(skip)]
    pub is_link: bool,
    /// In a [`Call`]: the idempotency key as the service gets it.
    #[serde(skip)]
    pub key: String,
}

/// One try of an HTTP step.
#[derive(Clone, Debug)]
pub struct Call {
    /// The name of the service in the coordinator's configuration.
    pub service: String,
    /// Its path and body are filled, and `keep` has all the fields that the saga needs.
    pub request: Request,
}

impl Request {
    /// Reads an action's operation. `None` if it is not an HTTP step.
    #[must_use]
    pub fn of(operation: &[u8]) -> Option<Result<Self, String>> {
        let parse = |rest| {
            let text = str::from_utf8(rest).map_err(|_| "the HTTP request is not UTF-8")?;
            let (head, body) = text.split_once('\n').unwrap_or((text, ""));
            let head = serde_json::from_str(head).map_err(|why| format!("the HTTP request: {why}"))?;
            let body = body.into();
            Ok(Self { body, ..head })
        };
        operation.strip_prefix(PREFIX.as_bytes()).map(parse)
    }

    /// The operation of the action that sends this request.
    #[must_use]
    pub fn to_operation(&self) -> Vec<u8> {
        let head = serde_json::to_string(self).expect("texts and numbers are JSON");
        format!("{PREFIX}{head}\n{}", self.body).into_bytes()
    }

    /// Whether it may be sent again after a try whose outcome is unknown.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        self.repeatable.unwrap_or(true)
    }

    /// How long after the first try it may be sent again; 0 if it is not repeatable.
    #[must_use]
    pub fn repeat_within(&self) -> Millis {
        match self.is_repeatable() {
            true => self.repeat_within_ms.unwrap_or(DEFAULT_REPEAT_WITHIN_MS),
            false => 0,
        }
    }

    /// How long a request without an answer may still take effect.
    #[must_use]
    pub fn grace(&self) -> Millis {
        self.grace_ms.unwrap_or(DEFAULT_GRACE_MS)
    }

    pub(crate) fn lists(&self) -> [&[u16]; 3] {
        [&self.done, &self.refused, &self.retry].map(|list| list.as_deref().unwrap_or_default())
    }

    pub(crate) fn conditions(&self) -> [&Conditions; 3] {
        [&self.done_if, &self.refused_if, &self.pending_if]
    }

    /// Its poll or its lookup. Without conditions of its own, that has those of this request.
    #[must_use]
    pub fn question(&self, purpose: Purpose) -> Option<Self> {
        let question = match purpose {
            Purpose::Work => None,
            Purpose::Poll => self.poll.as_deref(),
            Purpose::Lookup => self.lookup.as_deref(),
        }?;
        let has_own = question.conditions().iter().any(|one| !one.is_empty());
        let [done_if, refused_if, pending_if] = if has_own { question } else { self }
            .conditions()
            .map(Clone::clone);
        Some(Self {
            done_if,
            refused_if,
            pending_if,
            purpose,
            keep: self.keep.clone(),
            ..question.clone()
        })
    }

    fn check_question(&self) -> Result<(), String> {
        if self.method != "GET" || self.content.is_some() || self.poll.is_some() || self.lookup.is_some() {
            return Err("give a GET request, because it must change nothing".into());
        }
        if self.done_if.is_empty() && self.done.is_none() {
            return Err("say how a response shows success, with `done-if`, or with `done: [200]` if the status is enough".into());
        }
        self.check()
    }

    /// Checks everything but the templates.
    pub(crate) fn check(&self) -> Result<(), String> {
        let methods = METHODS.map(str::to_uppercase);
        if !methods.contains(&self.method) {
            let method = format!("{:.16}", self.method);
            return Err(format!(
                "the method is {method:?}; give one of {}",
                methods.join(", ")
            ));
        }
        if self.content.is_some() == self.body.is_empty() {
            return Err("give a body together with its `content`, or neither".into());
        }
        let mut seen = BTreeSet::new();
        for (list, status) in (0..)
            .zip(self.lists())
            .flat_map(|(at, all)| all.iter().map(move |one| (at, one)))
        {
            if !(if list == 0 { 200..600 } else { 300..600 }).contains(status) {
                return Err(format!(
                    "the status {status} is listed; give 200 to 599 in `done`, and 300 to 599 in `refused` and `retry`"
                ));
            }
            if !seen.insert(status) {
                return Err(format!(
                    "the status {status} is listed twice; give each status one meaning"
                ));
            }
        }
        if !(1..=MAX_GRACE_MS).contains(&self.grace()) {
            return Err(format!(
                "its grace is {} ms; give 1 to {MAX_GRACE_MS} ms",
                self.grace()
            ));
        }
        if let Some(ms) = self.repeat_within_ms
            && !(self.is_repeatable() && (1..=MAX_REPEAT_WITHIN_MS).contains(&ms))
        {
            return Err(format!(
                "it may be repeated within {ms} ms; give 1 to {MAX_REPEAT_WITHIN_MS} ms, and only for a repeatable request"
            ));
        }
        if self.poll.is_some() && self.pending_if.is_empty() && self.lists()[0].contains(&202) {
            return Err("with 202 in `done`, the poll would never be sent; take it out of that list".into());
        }
        check_key(self.key_header.as_deref(), self.key_length)?;
        for (key, purpose) in [("poll", Purpose::Poll), ("lookup", Purpose::Lookup)] {
            let checked = self.question(purpose).map(|question| question.check_question());
            checked.transpose().map_err(|why| format!("{key}: {why}"))?;
        }
        self.check_fields()
    }

    fn check_fields(&self) -> Result<(), String> {
        let conditions = self.conditions().into_iter().flatten().flatten();
        if self.conditions().into_iter().flatten().any(BTreeMap::is_empty) {
            return Err("a condition has no field; give one".into());
        }
        let is_any = |(_, values): (_, &Vec<String>)| values.iter().any(|value| value == "*");
        let only_polls = self.poll.is_some() && self.refused_if.is_empty();
        let names_only_any = conditions.clone().next().is_some() && conditions.clone().all(is_any);
        if self.done_if.is_empty() && names_only_any && !only_polls {
            return Err("a success has none of the fields that are named, so it could not be told from an error page; add `done-if`".into());
        }
        self.keep.iter().try_for_each(|path| check_not_secret(path))?;
        if let Some((path, _)) = conditions.clone().find(|(_, values)| values.is_empty()) {
            return Err(format!(
                "the field {path:.64} has no value to compare with; give one"
            ));
        }
        let at = Some(&self.at).filter(|at| !at.is_empty());
        let mut paths = self.keep.iter().chain(conditions.map(|(path, _)| path)).chain(at);
        match paths.find(|path| !is_name(path)) {
            Some(path) => Err(format!(
                "it names the field {:?}; give a field such as id or items.0.price",
                format!("{path:.64}")
            )),
            None => Ok(()),
        }
    }

    /// The request with its path, its body and its lookup filled.
    pub(crate) fn filled(mut self, fill: Fill<'_>) -> Result<Self, String> {
        if let Some(lookup) = self.lookup.take() {
            let filled = lookup.filled(fill);
            self.lookup = Some(filled.map_err(|why| format!("lookup: {why}"))?.into());
        }
        self.is_link = !self.path.starts_with('/');
        self.path = fill.path(&self.path)?;
        if self.path.len() > MAX_PATH_BYTES {
            let bytes = self.path.len();
            return Err(format!(
                "the path has {bytes} bytes; the bound is {MAX_PATH_BYTES}"
            ));
        }
        self.body = match self.content {
            Some(Content::Json) => fill.json(&self.body).map_err(|why| format!("the body: {why}"))?,
            Some(Content::Form) => fill.form(&self.body).map_err(|why| format!("the body: {why}"))?,
            None => String::new(),
        };
        Ok(self)
    }
}
