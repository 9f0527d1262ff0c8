//! Runs, shows, aborts and lists transactions.

use covenant_proto::v1::{self, Heuristic, Outcome};
use http::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{LAST_LOOK, max_wait};
use crate::call::{Call, DEFAULT_WAIT, late};
use crate::json::transaction::Transaction;
use crate::json::values::{Duration, Time, Word, text};
use crate::json::work::NewTransaction;
use crate::problem::Problem;
use crate::route::{Answer, Nothing, Route};

const UNKNOWN: (u16, &str) = (
    202,
    "Not known: the outcome is IN_PROGRESS, UNKNOWN or EXPIRED. This is neither success nor failure.",
);
const NOT_FOUND: (u16, &str) = (
    404,
    "NOT_FOUND: there is no record of the id. This never justifies a new id.",
);
const OUTCOMES: [(u16, &str); 4] = [
    (200, "COMMITTED."),
    UNKNOWN,
    (
        207,
        "COMMITTED, but a branch was decided manually or lost: see `heuristic`.",
    ),
    (
        409,
        "ABORTED. With the code ABORTED_WITH_HEURISTIC, a branch may have taken effect all the same.",
    ),
];

pub(super) fn routes() -> Vec<Route> {
    let one = "/v1/transactions/{id}";
    vec![
        Route::new(Method::PUT, one, "/covenant.v1.TransactionService/Execute", run)
            .named(
                "run_transaction",
                "Runs a transaction. A repeat with the same content and `created` changes nothing.",
            )
            .gives(&OUTCOMES),
        Route::new(
            Method::GET,
            one,
            "/covenant.v1.TransactionService/GetTransaction",
            get,
        )
        .named(
            "get_transaction",
            "Returns what is known about an id. It never waits.",
        )
        .gives(&OUTCOMES)
        .gives(&[NOT_FOUND]),
        Route::new(
            Method::POST,
            "/v1/transactions/{id}/abort",
            "/covenant.v1.TransactionService/AbortTransaction",
            abort,
        )
        .named(
            "abort_transaction",
            "Aborts a transaction that is not decided yet.",
        )
        .gives(&[
            (200, "ABORTED."),
            UNKNOWN,
            (
                207,
                "ABORTED, but a branch was decided manually or lost: see `heuristic`.",
            ),
            NOT_FOUND,
            (409, "Too late: it is COMMITTED."),
        ]),
        Route::new(
            Method::GET,
            "/v1/transactions",
            "/covenant.v1.TransactionService/ListTransactions",
            list,
        )
        .named(
            "list_transactions",
            "Lists unfinished transactions, and then the others, latest decision first.",
        )
        .gives(&[(200, "One page.")])
        .with_pages(),
    ]
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Waiting {
    /// How long to wait for the answer; 30s by default, and at most 120s. The transaction goes on after that.
    max_wait: Option<Duration>,
}

/// When an id was first used.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Created {
    /// The transaction's `created`. With it, an outcome that is too old is EXPIRED instead of NOT_FOUND, and an abort of an
    /// id that never ran keeps it from running later.
    created: Option<Time>,
}

async fn run(mut call: Call, query: Waiting, body: NewTransaction) -> Answer<Transaction> {
    let time = max_wait(query.max_wait)?.unwrap_or(DEFAULT_WAIT);
    if matches!(body.presumption, Some(Word(v1::Presumption::Commit))) {
        call.add_metadata("covenant-presumption", "commit");
    }
    let request = body.build(call.name.clone());
    let request = request.map_err(|why| Problem::invalid("body", why))?;
    let created = request.created;
    let executed = execute(&mut call, request, time).await;
    answer(or_unknown(executed, call.name, created)?, Outcome::Committed)
}

async fn execute(
    call: &mut Call,
    request: v1::ExecuteRequest,
    time: std::time::Duration,
) -> Result<Option<v1::Transaction>, Problem> {
    // If a participant is slow to acknowledge, the decision is known all the same. GetTransaction could not tell it,
    // because the id may have been used for other content.
    let for_decision = (request.wait() == v1::Wait::Completed).then(|| v1::ExecuteRequest {
        wait: v1::Wait::Decided.into(),
        ..request.clone()
    });
    let mut response: Option<v1::ExecuteResponse> = call.send_within(time, request).await?;
    if let (None, Some(request)) = (&response, for_decision) {
        // A refusal of this repeat says nothing about the first call.
        response = call.send_within(LAST_LOOK, request).await.unwrap_or_default();
    }
    Ok(response.ok_or_else(|| late(time))?.transaction)
}

async fn get(mut call: Call, query: Created, _: Nothing) -> Answer<Transaction> {
    let request = v1::GetTransactionRequest {
        transaction_id: call.name.clone(),
        created: query.created.map(Time::wire),
    };
    let found: v1::GetTransactionResponse = call.send(request).await?;
    answer(found.transaction.unwrap_or_default(), Outcome::Committed)
}

async fn abort(mut call: Call, _: Nothing, body: Created) -> Answer<Transaction> {
    let created = body.created.map(Time::wire);
    let request = v1::AbortTransactionRequest {
        transaction_id: call.name.clone(),
        created,
    };
    let aborted = call.send(request).await;
    let aborted = aborted.map(|response: v1::AbortTransactionResponse| response.transaction);
    answer(or_unknown(aborted, call.name, created)?, Outcome::Aborted)
}

/// Gives a call without an answer the same form as every other outcome.
fn or_unknown(
    result: Result<Option<v1::Transaction>, Problem>,
    transaction_id: String,
    created: Option<prost_types::Timestamp>,
) -> Result<v1::Transaction, Problem> {
    match result {
        Err(problem) if problem.may_have_run => Ok(v1::Transaction {
            transaction_id,
            outcome: Outcome::Unknown.into(),
            created,
            detail: problem.detail.clone(),
            ..Default::default()
        }),
        result => result.map(Option::unwrap_or_default),
    }
}

/// Only the outcome that the caller `wanted` gets status 200, and only the opposite one gets 409.
fn answer(one: v1::Transaction, wanted: Outcome) -> Answer<Transaction> {
    let one = Transaction::of(one);
    let is_by_hand = one.heuristic.0 != Heuristic::None;
    let (status, mut code, mut why) = match one.outcome.0 {
        outcome if outcome == wanted => return Ok((if is_by_hand { 207 } else { 200 }, one)),
        Outcome::Unspecified | Outcome::InProgress | Outcome::Unknown | Outcome::Expired => {
            return Ok((202, one));
        }
        Outcome::Committed => (409, "DECIDED_COMMIT", "the transaction is committed".to_owned()),
        Outcome::Aborted => {
            let reason = [&one.reason, &one.reason_detail].into_iter().flatten();
            (
                409,
                "ABORTED",
                reason.fold("the transaction is aborted".to_owned(), |all, part| {
                    all + ": " + part
                }),
            )
        }
        Outcome::NotFound => {
            let why = "this id has not committed here since `retained_since`; a request that is still on its way \
                       may yet commit it";
            (404, "NOT_FOUND", why.to_owned())
        }
    };
    if is_by_hand && one.outcome.0 == Outcome::Aborted {
        code = "ABORTED_WITH_HEURISTIC";
    }
    if is_by_hand {
        why += "; a branch was decided manually or lost, and may differ";
    }
    Err(Problem::new(status, code, why).of_transaction(one))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Filter {
    /// Only transactions in this state.
    state: Option<Word<v1::StateFilter>>,
    /// Only transactions with a branch at this participant.
    participant: Option<String>,
    /// Only transactions that were decided, or else created, at least this long ago.
    older_than: Option<Duration>,
    /// Only transactions that were aborted with this code.
    reason: Option<String>,
    /// Only ids that begin with this.
    id_prefix: Option<String>,
    /// Only ids that contain this.
    id_contains: Option<String>,
    /// At most 1,000; 100 by default.
    page_size: Option<u32>,
    /// The `next_page_token` of the previous page.
    page_token: Option<String>,
}

/// One page of transactions.
#[derive(Serialize, JsonSchema)]
struct Transactions {
    transactions: Vec<Transaction>,
    /// Null on the last page. A short or empty page may still have a next one.
    next_page_token: Option<String>,
}

async fn list(mut call: Call, filter: Filter, _: Nothing) -> Answer<Transactions> {
    let request = v1::ListTransactionsRequest {
        state: filter.state.map_or(0, |state| state.0.into()),
        page_size: filter.page_size.unwrap_or_default(),
        page_token: filter.page_token.unwrap_or_default(),
        participant: filter.participant.unwrap_or_default(),
        older_than: filter.older_than.map(Duration::wire),
        reason: filter.reason.unwrap_or_default(),
        id_prefix: filter.id_prefix.unwrap_or_default(),
        id_contains: filter.id_contains.unwrap_or_default(),
    };
    let page: v1::ListTransactionsResponse = call.send(request).await?;
    let page = Transactions {
        transactions: page.transactions.into_iter().map(Transaction::of).collect(),
        next_page_token: text(page.next_page_token),
    };
    Ok((200, page))
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    fn status(result: Result<Option<v1::Transaction>, Problem>) -> u16 {
        let answer = or_unknown(result, "T".into(), None).and_then(|one| answer(one, Outcome::Committed));
        answer.map_or_else(|problem| problem.into_response().status().as_u16(), |one| one.0)
    }

    #[test]
    fn only_an_ordinary_commit_is_200_and_nothing_unknown_is_an_error() {
        for (outcome, heuristic, expected) in [
            (Outcome::Committed, Heuristic::None, 200),
            (Outcome::Committed, Heuristic::Abort, 207),
            (Outcome::Committed, Heuristic::Hazard, 207),
            (Outcome::Aborted, Heuristic::Abort, 409),
            (Outcome::InProgress, Heuristic::None, 202),
            (Outcome::Unknown, Heuristic::None, 202),
            (Outcome::Expired, Heuristic::None, 202),
        ] {
            let one = v1::Transaction {
                outcome: outcome.into(),
                heuristic: heuristic.into(),
                ..Default::default()
            };
            assert_eq!(status(Ok(Some(one))), expected, "{outcome:?} {heuristic:?}");
        }
        let mixed = v1::Transaction {
            outcome: Outcome::Aborted.into(),
            heuristic: Heuristic::Commit.into(),
            ..Default::default()
        };
        let problem = serde_json::to_value(&*answer(mixed, Outcome::Committed).err().unwrap()).unwrap();
        assert_eq!(problem["code"], "ABORTED_WITH_HEURISTIC");
        for error in [Status::unavailable("stopped"), Status::internal("unreadable")] {
            assert_eq!(status(Err(error.into())), 202);
        }
    }
}
