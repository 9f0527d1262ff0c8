//! Starts, shows, cancels and lists sagas, and completes their actions.

use std::num::NonZeroU32;

use covenant_proto::v1::{self, ActionOutcome, SagaState};
use http::Method;
use prost::Message;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{LAST_LOOK, max_wait};
use crate::call::{Call, late};
use crate::json::definition::NewSaga;
use crate::json::payload::{self, Json};
use crate::json::saga::Saga;
use crate::json::values::{Duration, Time, Word, text};
use crate::problem::Problem;
use crate::route::{Answer, Nothing, Route};

const ENDS: [(u16, &str); 3] = [
    (200, "COMPLETED."),
    (207, "COMPLETED, but that depends on an operator's judgement."),
    (409, "COMPENSATED. The problem's `saga` says why."),
];

pub(super) fn routes() -> Vec<Route> {
    let one = "/v1/sagas/{id}";
    vec![
        Route::new(Method::PUT, one, "/covenant.v1.SagaService/StartSaga", start)
            .named("start_saga", "Starts a saga. A repeat with the same definition and `created` returns its current state.")
            .gives(&ENDS)
            .gives(&[(201, "The saga is on disk and has not ended. It may be STUCK.")]),
        Route::new(Method::PUT, "/v1/sagas/{id}/by-name", "/covenant.v1.DefinitionService/StartStoredSaga", start_by_name)
            .named("start_saga_by_name", "Starts a saga from a stored definition. A repeat with the same inputs and `created` returns its current state.")
            .gives(&ENDS)
            .gives(&[(201, "The saga is on disk and has not ended. It may be STUCK.")]),
        Route::new(Method::GET, one, "/covenant.v1.SagaService/GetSaga", get)
            .named("get_saga", "Returns a saga's current state.")
            .gives(&ENDS)
            .gives(&[(202, "The saga has not ended. It may be STUCK.")]).with_pages(),
        Route::new(Method::POST, "/v1/sagas/{id}/cancel", "/covenant.v1.SagaService/CancelSaga", cancel)
            .named("cancel_saga", "Makes a saga compensate its steps. It is refused once the pivot may have taken effect.")
            .gives(&[(200, "The saga is cancelled. It may still be compensating.")]),
        Route::new(Method::GET, "/v1/sagas", "/covenant.v1.SagaService/ListSagas", list)
            .named("list_sagas", "Lists open sagas sorted by id, and then ended ones, latest first.")
            .gives(&[(200, "One page.")]).with_pages(),
        Route::new(Method::PUT, "/v1/actions/{key}", "/covenant.v1.ActionService/CompleteAction", complete)
            .named("complete_action", "Completes an action that its service accepted. The key is like order-7/2/do. It is safe to repeat.")
            .gives(&[(200, "The completion is on disk.")]),
    ]
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Waiting {
    /// How long to wait until the saga has ended or is STUCK; at most 120s. By default the answer comes once it is on disk.
    max_wait: Option<Duration>,
}

async fn start(mut call: Call, query: Waiting, body: NewSaga) -> Answer<Saga> {
    let request = body.build(call.name.clone());
    let request = request.map_err(|why| Problem::invalid("body", why))?;
    let request = |wait| v1::StartSagaRequest {
        wait,
        ..request.clone()
    };
    let started: v1::StartSagaResponse = send_start(&mut call, query, request).await?;
    answer(started.saga, 201)
}

/// A saga to start from a stored definition.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NamedSaga {
    /// The name under which the definition is stored.
    #[schemars(pattern(r"^[A-Za-z0-9_-]{1,64}$"))]
    name: String,
    /// The highest by default. A repeat stays a repeat when a higher version has been stored.
    version: Option<NonZeroU32>,
    /// The value of each input.
    #[schemars(with = "Option<Map<String, Value>>")]
    set: Option<Json>,
    /// When you first used this id; the same in every repeat. The default is now.
    created: Option<Time>,
}

async fn start_by_name(mut call: Call, query: Waiting, body: NamedSaga) -> Answer<Saga> {
    let request = v1::StartStoredSagaRequest {
        saga_id: call.name.clone(),
        created: Some(body.created.unwrap_or_else(Time::now).wire()),
        name: body.name,
        version: body.version.map_or(0, NonZeroU32::get),
        inputs_json: body.set.map(|set| set.get().to_owned()).unwrap_or_default(),
        ..Default::default()
    };
    let request = |wait| v1::StartStoredSagaRequest {
        wait,
        ..request.clone()
    };
    let started: v1::StartStoredSagaResponse = send_start(&mut call, query, request).await?;
    answer(started.saga, 201)
}

/// `request` is told whether the coordinator should wait for the saga's end.
async fn send_start<Q, A>(call: &mut Call, query: Waiting, request: impl Fn(bool) -> Q) -> Result<A, Problem>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    let Some(time) = max_wait(query.max_wait)? else {
        return call.send(request(false)).await;
    };
    let mut response = call.send_within(time, request(true)).await?;
    if response.is_none() {
        // A refusal of this repeat says nothing about the first call.
        response = call
            .send_within(LAST_LOOK, request(false))
            .await
            .unwrap_or_default();
    }
    response.ok_or_else(|| late(time))
}

async fn get(mut call: Call, _: Nothing, _: Nothing) -> Answer<Saga> {
    let saga_id = call.name.clone();
    let found: v1::GetSagaResponse = call.send(v1::GetSagaRequest { saga_id }).await?;
    answer(found.saga, 202)
}

fn answer(one: Option<v1::Saga>, if_open: u16) -> Answer<Saga> {
    let one = Saga::of(one.unwrap_or_default());
    match one.state.0 {
        SagaState::Completed => Ok((if one.by_hand { 207 } else { 200 }, one)),
        SagaState::Compensated => {
            let why = one.turned_back.as_deref().unwrap_or_default();
            let by_hand = if one.by_hand {
                ", by an operator's judgement"
            } else {
                ""
            };
            let why = format!("the saga's steps were undone{by_hand}: {why}");
            let code = if one.by_hand {
                "COMPENSATED_BY_HAND"
            } else {
                "COMPENSATED"
            };
            Err(Problem::new(409, code, why).of_saga(one))
        }
        _ => Ok((if_open, one)),
    }
}

/// Why a saga is cancelled.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Cancellation {
    /// For the saga's history.
    #[serde(default)]
    reason: String,
}

async fn cancel(mut call: Call, _: Nothing, body: Cancellation) -> Answer<Saga> {
    let request = v1::CancelSagaRequest {
        saga_id: call.name.clone(),
        reason: body.reason,
    };
    let cancelled: v1::CancelSagaResponse = call.send(request).await?;
    Ok((200, Saga::of(cancelled.saga.unwrap_or_default())))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Filter {
    /// Only sagas in this state.
    state: Option<Word<SagaState>>,
    /// Only ids that begin with this.
    id_prefix: Option<String>,
    /// At most 1,000; 100 by default.
    page_size: Option<u32>,
    /// The `next_page_token` of the previous page.
    page_token: Option<String>,
}

/// One page of sagas.
#[derive(Serialize, JsonSchema)]
struct Sagas {
    sagas: Vec<Saga>,
    /// Null on the last page. A short or empty page may still have a next one.
    next_page_token: Option<String>,
}

async fn list(mut call: Call, filter: Filter, _: Nothing) -> Answer<Sagas> {
    let request = v1::ListSagasRequest {
        states: filter.state.iter().map(|state| state.0.into()).collect(),
        id_prefix: filter.id_prefix.unwrap_or_default(),
        page_size: filter.page_size.unwrap_or_default(),
        page_token: filter.page_token.unwrap_or_default(),
    };
    let page: v1::ListSagasResponse = call.send(request).await?;
    let page = Sagas {
        sagas: page.sagas.into_iter().map(Saga::of).collect(),
        next_page_token: text(page.next_page_token),
    };
    Ok((200, page))
}

/// How an accepted action ended. With DONE, give its result (at most 1 KiB) as one of `json`, `text` and `base64`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Completion {
    outcome: Ending,
    /// Any JSON value.
    #[schemars(with = "Option<Value>")]
    json: Option<Json>,
    text: Option<String>,
    base64: Option<String>,
    /// Why it was refused.
    #[serde(default)]
    reason: String,
}

/// DONE: it took effect. REFUSED: it had no effect, and never will.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
enum Ending {
    #[serde(alias = "done")]
    Done,
    #[serde(alias = "refused")]
    Refused,
}

async fn complete(mut call: Call, _: Nothing, body: Completion) -> Answer<Nothing> {
    let outcome = match body.outcome {
        Ending::Done => ActionOutcome::Done,
        Ending::Refused => ActionOutcome::Refused,
    };
    let result = payload::bytes(body.text, body.json, body.base64);
    let request = v1::CompleteActionRequest {
        key: call.name.clone(),
        answer: Some(v1::ActionAnswer {
            outcome: outcome.into(),
            result: result.map_err(|why| Problem::invalid("body", why))?,
            reason: body.reason,
        }),
    };
    let v1::CompleteActionResponse {} = call.send(request).await?;
    Ok((200, Nothing {}))
}
