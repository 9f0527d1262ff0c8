//! Shows the coordinator's status, its participants, and a transaction's timeline.

use covenant_proto::v1;
use http::Method;
use schemars::JsonSchema;
use serde::Serialize;

use super::Paging;
use crate::call::Call;
use crate::json::transaction::Transaction;
use crate::json::values::{Time, Word, text};
use crate::route::{Answer, Nothing, Route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(
            Method::GET,
            "/v1/status",
            "/covenant.v1.OperatorService/GetStatus",
            status,
        )
        .named("get_status", "Says whether anything needs an operator.")
        .gives(&[(200, "The status, also if something needs an operator.")]),
        Route::new(
            Method::GET,
            "/v1/participants",
            "/covenant.v1.OperatorService/ListParticipants",
            participants,
        )
        .named(
            "list_participants",
            "Lists every participant that ever joined, sorted by name.",
        )
        .gives(&[(200, "One page.")])
        .with_pages(),
        Route::new(
            Method::GET,
            "/v1/transactions/{id}/timeline",
            "/covenant.v1.OperatorService/DescribeTransaction",
            timeline,
        )
        .named("get_timeline", "Shows what happened to a transaction, and when.")
        .gives(&[(200, "The timeline, whatever the outcome is.")])
        .with_pages(),
    ]
}

/// The coordinator's status.
#[derive(Serialize, JsonSchema)]
struct Status {
    /// Only SERVING runs new transactions.
    state: Option<Word<v1::ServerState>>,
    /// The problems that need an operator; at most 100.
    needs: Vec<Need>,
    /// The number of such problems, including those that are not listed.
    total_needs: u64,
    started: Option<Time>,
    /// How many transactions have not ended.
    unfinished: u64,
    /// How many branches wait for a decision.
    in_doubt: u64,
    /// How many branches were decided manually or lost.
    heuristics: u64,
    /// How many participants are known.
    participants: u64,
    /// How many of them are connected.
    joined: u64,
    open_sagas: u64,
    stuck_sagas: u64,
}

/// A problem that needs an operator.
#[derive(Serialize, JsonSchema)]
struct Need {
    /// A stable code, which `covenant explain` describes.
    code: String,
    detail: String,
    participant: Option<String>,
    transaction_id: Option<String>,
    saga_id: Option<String>,
}

async fn status(mut call: Call, _: Nothing, _: Nothing) -> Answer<Status> {
    let all: v1::GetStatusResponse = call.send(v1::GetStatusRequest::default()).await?;
    let need = |one: v1::Need| Need {
        code: one.code,
        detail: one.detail,
        participant: text(one.participant),
        transaction_id: text(one.transaction_id),
        saga_id: text(one.saga_id),
    };
    let sagas = all.sagas.unwrap_or_default();
    let status = Status {
        state: Word::of(all.state),
        needs: all.needs.into_iter().map(need).collect(),
        total_needs: all.total_needs,
        started: Time::of(all.started),
        unfinished: all.counts.iter().map(|one| one.count).sum(),
        in_doubt: all.in_doubt,
        heuristics: all.heuristics,
        participants: all.participants,
        joined: all.joined,
        open_sagas: sagas.open,
        stuck_sagas: sagas.stuck,
    };
    Ok((200, status))
}

/// One page of participants.
#[derive(Serialize, JsonSchema)]
struct Participants {
    participants: Vec<Participant>,
    /// Null on the last page.
    next_page_token: Option<String>,
}

/// A participant, as the coordinator knows it.
#[derive(Serialize, JsonSchema)]
struct Participant {
    name: String,
    /// Whether it is connected.
    joined: bool,
    /// Whether an operator has blocked new transactions with it.
    drained: bool,
    /// How many unfinished transactions have a branch there.
    in_progress: u64,
    /// How many of its branches wait for a decision.
    in_doubt: u64,
}

async fn participants(mut call: Call, paging: Paging, _: Nothing) -> Answer<Participants> {
    let request = v1::ListParticipantsRequest {
        page_size: paging.page_size.unwrap_or_default(),
        page_token: paging.page_token.unwrap_or_default(),
        ..Default::default()
    };
    let page: v1::ListParticipantsResponse = call.send(request).await?;
    let participant = |one: v1::Participant| Participant {
        name: one.name,
        joined: one.joined,
        drained: one.drained,
        in_progress: one.in_progress,
        in_doubt: one.in_doubt,
    };
    let page = Participants {
        participants: page.participants.into_iter().map(participant).collect(),
        next_page_token: text(page.next_page_token),
    };
    Ok((200, page))
}

/// A transaction and its history.
#[derive(Serialize, JsonSchema)]
struct Timeline {
    transaction: Transaction,
    /// Oldest first.
    timeline: Vec<Moment>,
    /// Whether its beginning is missing. Timelines are kept only in memory, and only for recent transactions.
    timeline_is_partial: bool,
}

/// One entry of a timeline.
#[derive(Serialize, JsonSchema)]
struct Moment {
    time: Option<Time>,
    what: Option<Word<v1::MomentKind>>,
    participant: Option<String>,
}

async fn timeline(mut call: Call, _: Nothing, _: Nothing) -> Answer<Timeline> {
    let transaction_id = call.name.clone();
    let request = v1::DescribeTransactionRequest { transaction_id };
    let found: v1::DescribeTransactionResponse = call.send(request).await?;
    let moment = |one: v1::Moment| Moment {
        time: Time::of(one.time),
        what: Word::of(one.kind),
        participant: text(one.participant),
    };
    let timeline = Timeline {
        transaction: Transaction::of(found.transaction.unwrap_or_default()),
        timeline: found.timeline.into_iter().map(moment).collect(),
        timeline_is_partial: found.timeline_is_partial,
    };
    Ok((200, timeline))
}
