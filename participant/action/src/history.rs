//! Answers the coordinator's questions about the barrier's rows (history.proto).

use covenant_client::Link;
use covenant_proto::v1::history_service_client::HistoryServiceClient;
use covenant_proto::v1::{ActionOutcome, AnswerHistoryRequest, HistoryQuestion, HistoryRecord, HistoryState};

use crate::limits::CALL_TIMEOUT;
use crate::store::{Columns, Store};

pub(crate) async fn answer(name: &str, link: &Link, store: &impl Store, question: HistoryQuestion) {
    let mut answer = AnswerHistoryRequest {
        participant: name.into(),
        number: question.number,
        ..AnswerHistoryRequest::default()
    };
    // DEL sorts after every character of a key.
    let below = format!("{}\x7f", question.prefix);
    match store
        .history((question.prefix, below, question.after, question.limit.into()))
        .await
    {
        Ok(rows) => answer.records = rows.into_iter().map(record).collect(),
        Err(error) => answer.error = error.to_string(),
    }
    let mut stub = HistoryServiceClient::new(link.channel());
    // If the answer is lost, the coordinator tells the operator.
    let _ = tokio::time::timeout(CALL_TIMEOUT, stub.answer_history(link.request(answer))).await;
}

fn record((id, outcome, detail, time): Columns) -> HistoryRecord {
    let (state, result) = match ActionOutcome::try_from(outcome as i32) {
        Ok(ActionOutcome::Done) => (HistoryState::Done, detail),
        Ok(ActionOutcome::Refused) => (HistoryState::Refused, Vec::new()),
        Ok(ActionOutcome::Accepted) => (HistoryState::Accepted, Vec::new()),
        Ok(ActionOutcome::Cancelled) => (HistoryState::Cancelled, Vec::new()),
        _ => (HistoryState::Unknown, Vec::new()),
    };
    HistoryRecord {
        id,
        state: state.into(),
        result: result.into(),
        time_unix_ms: time.try_into().unwrap_or(0),
        participant: String::new(),
    }
}
