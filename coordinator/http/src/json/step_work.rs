//! The work of one step: a transaction, an action, or a request to an HTTP service.

use covenant_proto::v1;
use covenant_saga::draft::{self, Scope, each};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::inputs::{Values, single};
use super::ledger::{Release, Reserve, Transfer, Version};
use super::payload::{self, Json};
use super::values::Duration;
use super::work::NewEvent;

/// One of three: an `action` with its payload in `json`, `text` or `base64`; a request to an `http` service; or a transaction.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Work {
    /// The name of the service that runs the action.
    action: Option<String>,
    /// The action's payload, or the body of the HTTP request.
    #[schemars(with = "Option<Value>")]
    json: Option<Json>,
    text: Option<String>,
    base64: Option<String>,
    /// The earlier actions whose results this action gets.
    #[serde(default)]
    uses: Vec<String>,
    /// The name of an HTTP service in the coordinator's configuration.
    pub(super) http: Option<String>,
    /// With `http`: the method and the path, such as `POST /charges`.
    request: Option<String>,
    /// With `http`: the body as a form of single values.
    #[schemars(with = "Option<Map<String, Value>>")]
    form: Option<Values>,
    /// With `http`: the statuses which mean that the step took effect.
    done: Option<Vec<u16>>,
    /// With `http`: the statuses which mean that the step is refused.
    refused: Option<Vec<u16>>,
    /// With `http`: the statuses which mean that nothing was done, and that a later try may work.
    retry: Option<Vec<u16>>,
    /// With `http`: whether the request may be sent again when its outcome is unknown. By default a POST or a PATCH may not,
    /// unless it has `repeat_within`.
    repeatable: Option<bool>,
    /// With `http`: how long after the first try the service surely still has the key; 23h by default.
    #[serde(alias = "repeat-within")]
    repeat_within: Option<Duration>,
    /// With `http`: how long a request without an answer may still take effect; 60s by default.
    grace: Option<Duration>,
    /// With `http`: more fields of the response to store as the step's result.
    #[serde(default)]
    keep: Vec<String>,
    /// With `http`: the header that takes the idempotency key; by default the service's.
    #[serde(alias = "key-header")]
    key_header: Option<String>,
    /// With `http`: the most characters of the key. A longer one is replaced by its hash.
    #[serde(alias = "key-length")]
    key_length: Option<usize>,
    /// With `http`: whether the service answers a repeat with the outcome that it stored, before it checks anything else.
    #[serde(alias = "refusal-is-stored")]
    refusal_is_stored: Option<bool>,
    /// With `http`: an object of fields, each with a value or a list of values, or a list of such objects. A response with a
    /// status in `done` must match all fields of one object.
    #[serde(alias = "done-if")]
    #[schemars(with = "Option<Value>")]
    done_if: Option<Json>,
    /// With `http`: fields and values that make such a response a refusal.
    #[serde(alias = "refused-if")]
    #[schemars(with = "Option<Value>")]
    refused_if: Option<Json>,
    /// With `http`: fields and values that make such a response count as a 202.
    #[serde(alias = "pending-if")]
    #[schemars(with = "Option<Value>")]
    pending_if: Option<Json>,
    /// With `http`: the GET that asks for the outcome after a 202. It has `request`, and may have `at`, `done`, `refused`,
    /// `done_if`, `refused_if` and `pending_if`.
    #[schemars(with = "Option<Map<String, Value>>")]
    poll: Option<Json>,
    /// With `http`: the GET that asks for the outcome when a repeat cannot tell it. It has the same keys as `poll`.
    #[schemars(with = "Option<Map<String, Value>>")]
    lookup: Option<Json>,
    /// The branches of a transaction.
    #[serde(default)]
    branches: Vec<StepBranch>,
    transfer: Option<Transfer>,
    reserve: Option<Reserve>,
    /// A transfer out of a reservation.
    post: Option<Transfer>,
    release: Option<Release>,
    version: Option<Version>,
    /// Published if the transaction commits.
    #[serde(default)]
    events: Vec<NewEvent>,
    /// The text for the saga's history.
    #[serde(default)]
    description: String,
}

/// What one participant is asked to do. Give its operation as one of `json`, `text` and `base64`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct StepBranch {
    /// The name under which the participant joined.
    participant: String,
    /// Any JSON value.
    #[schemars(with = "Option<Value>")]
    json: Option<Json>,
    text: Option<String>,
    base64: Option<String>,
    /// The name of an earlier action whose result is appended to the operation.
    #[serde(default, alias = "append-result")]
    append_result: String,
}

impl Work {
    pub(super) fn build(self, scope: &Scope) -> Result<v1::StepWork, String> {
        let field = |(key, value): (String, Json)| match single(&value) {
            Ok(value) => Ok((key, value.as_str().to_owned())),
            Err(why) => Err(format!("form.{key:.64}: {why}")),
        };
        let form = self.form.map(|form| form.into_iter().map(field).collect());
        let json = |json| payload::draft(None, json, None).map(|payload| payload.json);
        let mut outcomes = draft::Outcomes::default();
        (outcomes.key_header, outcomes.key_length) = (self.key_header, self.key_length);
        (outcomes.refusal_is_stored, outcomes.done_if) = (self.refusal_is_stored, json(self.done_if)?);
        (outcomes.refused_if, outcomes.pending_if) = (json(self.refused_if)?, json(self.pending_if)?);
        (outcomes.poll, outcomes.lookup) = (json(self.poll)?, json(self.lookup)?);
        let work = draft::Work {
            action: self.action,
            payload: payload::draft(self.text, self.json, self.base64)?,
            uses: self.uses,
            http: draft::Http {
                service: self.http,
                request: self.request,
                form: form.transpose()?,
                done: self.done,
                refused: self.refused,
                retry: self.retry,
                repeatable: self.repeatable,
                repeat_within_ms: self.repeat_within.map(Duration::millis),
                grace_ms: self.grace.map(Duration::millis),
                keep: self.keep,
            },
            shorthands: draft::Shorthands {
                transfer: self.transfer.map(|one| one.draft(scope)).transpose()?,
                post: self.post.map(|one| one.draft(scope)).transpose()?,
                reserve: self.reserve.map(|one| one.draft(scope)).transpose()?,
                release: self.release.map(|one| one.draft(scope)).transpose()?,
                version: self.version.map(|one| one.draft(scope)).transpose()?,
            },
            branches: each("branches", self.branches, StepBranch::draft)?,
            events: each("events", self.events, NewEvent::draft)?,
            description: self.description,
        };
        work.build_with(outcomes, scope)
    }
}

impl StepBranch {
    fn draft(self) -> Result<draft::Branch, String> {
        Ok(draft::Branch {
            participant: self.participant,
            payload: payload::draft(self.text, self.json, self.base64)?,
            append_result: self.append_result,
        })
    }
}
