//! Defines a route. The router and the OpenAPI document are both made from routes, and the schemas come from the types
//! of the handler, so the document cannot differ from what is served.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Method;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::answer::{self, Unknown};
use crate::call::Call;
use crate::json::strict::{Items, Strict};
use crate::problem::Problem;

/// What a handler returns: a status of 2xx with its body, or a problem.
pub(crate) type Answer<T> = Result<(u16, T), Problem>;

/// Reads the query and the body, and begins the work.
type Handler = dyn Fn(Call, &str, &[u8]) -> Result<BoxFuture<'static, Answer<Bytes>>, Problem> + Send + Sync;

pub(crate) type Describe = fn(&mut SchemaGenerator) -> Schema;

/// The refusals that any route may give.
const REFUSALS: [(u16, &str); 11] = [
    (400, "Refused: the request is malformed."),
    (401, "Refused: the certificate or token is missing or not valid."),
    (
        403,
        "Refused: the role or name does not allow this, or a web page sent it.",
    ),
    (404, "Refused: there is no such thing."),
    (408, "Refused: the body did not arrive in time."),
    (413, "Refused: the body is too large."),
    (415, "Refused: the body is not `application/json`."),
    (421, "Refused: this host name needs TLS."),
    (
        422,
        "Refused: the current state does not allow it, or the id was used for other content.",
    ),
    (429, "Refused for now: a limit is reached."),
    (
        503,
        "Refused for now: the server is a standby, is starting or is stopping.",
    ),
];

/// An object without fields.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Nothing {}

pub(crate) struct Route {
    pub(crate) method: Method,
    /// It has at most one parameter.
    pub(crate) path: &'static str,
    /// The only RPC that the handler can send. Its roles are the route's.
    pub(crate) rpc: &'static str,
    /// The function's name in generated clients.
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(crate) query: Describe,
    pub(crate) body: Describe,
    /// For each status: what it means, and its body unless that is a problem.
    pub(crate) statuses: BTreeMap<u16, (&'static str, Option<Describe>)>,
    /// Whether answers may be large, and may be refused for lack of memory.
    pub(crate) gives_pages: bool,
    pub(crate) handler: Box<Handler>,
    answer: Describe,
}

impl Route {
    pub(crate) fn new<Q, B, A, F>(
        method: Method,
        path: &'static str,
        rpc: &'static str,
        handler: fn(Call, Q, B) -> F,
    ) -> Self
    where
        Q: DeserializeOwned + JsonSchema + 'static,
        B: DeserializeOwned + JsonSchema + 'static,
        A: Serialize + JsonSchema,
        F: Future<Output = Answer<A>> + Send + 'static,
    {
        let mut statuses = BTreeMap::from(REFUSALS.map(|(status, meaning)| (status, (meaning, None))));
        if method != Method::GET {
            let meaning = "Unknown: the request may or may not have taken effect. Send it again.";
            let describe = SchemaGenerator::subschema_for::<Unknown> as Describe;
            statuses.insert(202, (meaning, Some(describe)));
        }
        Self {
            gives_pages: false,
            method,
            path,
            rpc,
            name: "",
            about: "",
            query: Q::json_schema,
            body: SchemaGenerator::subschema_for::<B>,
            answer: SchemaGenerator::subschema_for::<A>,
            statuses,
            handler: Box::new(move |call, query, body| {
                let work = handler(call, read_query(query)?, read_body(body)?);
                Ok(Box::pin(async move {
                    work.await.map(|(status, value)| (status, answer::encode(&value)))
                }))
            }),
        }
    }

    pub(crate) fn named(self, name: &'static str, about: &'static str) -> Self {
        Self { name, about, ..self }
    }

    /// Adds statuses that the handler gives.
    pub(crate) fn gives(mut self, statuses: &[(u16, &'static str)]) -> Self {
        for &(status, meaning) in statuses {
            let body = (status < 300).then_some(self.answer);
            self.statuses.insert(status, (meaning, body));
        }
        self
    }

    pub(crate) fn with_pages(mut self) -> Self {
        self.gives_pages = true;
        self
    }

    pub(crate) fn documents(&self, status: u16) -> bool {
        self.statuses.contains_key(&status)
    }
}

fn read_query<Q: DeserializeOwned>(query: &str) -> Result<Q, Problem> {
    let pairs = serde_urlencoded::Deserializer::new(form_urlencoded::parse(query.as_bytes()));
    serde_path_to_error::deserialize(pairs).map_err(|error| invalid("query", &error))
}

/// An empty body counts as `{}`.
pub(crate) fn read_body<B: DeserializeOwned>(body: &[u8]) -> Result<B, Problem> {
    let text = covenant_base::text_file::decode(body).map_err(|why| Problem::invalid("body", &why))?;
    let body = text.as_bytes();
    let body = match body.trim_ascii_start() {
        [] => b"{}",
        [b'{', ..] => body,
        _ => return Err(Problem::invalid("body", "give one JSON object, in UTF-8")),
    };
    let mut parser = serde_json::Deserializer::from_slice(body);
    let read =
        B::deserialize(Strict(&mut parser, &Items::default())).and_then(|read| parser.end().map(|()| read));
    read.map_err(|error| {
        // Tracking the path is slow, so only a wrong body is read a second time.
        match serde_path_to_error::deserialize::<_, B>(Strict(
            &mut serde_json::Deserializer::from_slice(body),
            &Items::default(),
        )) {
            Err(error) => invalid("body", &error),
            Ok(_) => Problem::invalid("body", error),
        }
    })
}

/// Both texts are cut, because they may quote the request.
fn invalid(whole: &str, error: &serde_path_to_error::Error<impl std::fmt::Display>) -> Problem {
    let (path, why) = (error.path().to_string(), error.inner().to_string());
    let field = if [".", "?"].contains(&&*path) {
        whole
    } else {
        &path
    };
    Problem::invalid(&format!("{field:.200}"), format!("{why:.600}"))
}
