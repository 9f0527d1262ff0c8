//! Keeps a session with the coordinator: takes actions, sends answers and reports completions.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use covenant_client::{Link, RETRY_BASE_MS, RETRY_CAP_MS, Role};
use covenant_proto::v1::action_service_client::ActionServiceClient;
use covenant_proto::v1::*;
use covenant_rules::Backoff;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::Error;
use crate::barrier::{Report, Row, is_failure};
use crate::history;
use crate::limits::{ACTIONS_AT_ONCE, CALL_TIMEOUT, MAX_QUESTIONS, POLL};
use crate::store::Store;

const BACKOFF: Backoff = Backoff {
    base_ms: RETRY_BASE_MS,
    cap_ms: RETRY_CAP_MS,
};

type Stub = ActionServiceClient<Channel>;

pub(crate) async fn serve(name: &str, coordinator: &str, store: impl Store) -> Result<(), Error> {
    // Checked here, because the barrier stores the name before the coordinator sees it.
    if !(1..=128).contains(&name.len()) || !name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/') {
        return Err(Error::Invalid(format!(
            "the service's name is {name:?}; give 1 to 128 printable ASCII characters without space and slash"
        )));
    }
    let link = Link::new(coordinator).map_err(|error| Error::Invalid(error.to_string()))?;
    let link = link.expecting(Role::Coordinator);
    let mut failures = 0_u32;
    loop {
        let Err(error) = session(name, &link, &store, &mut failures).await;
        if !is_transient(&error) {
            return Err(error);
        }
        if failures.is_multiple_of(30) {
            tracing::warn!(service = name, coordinator, %error, "not serving actions; trying again");
        }
        let mut pause = BACKOFF.random_pause(failures, fastrand::u64(..));
        if let Error::Coordinator(status) = &error {
            pause = link.pause_after(status, pause);
        }
        sleep(pause).await;
        failures += 1;
    }
}

fn is_transient(error: &Error) -> bool {
    match error {
        Error::Coordinator(status) => !matches!(status.code(), Code::InvalidArgument | Code::Unimplemented),
        #[cfg(feature = "postgres")]
        Error::Connect(error) => error.is_away(),
        // These SQLSTATE classes mean missing rights, tables or schemas.
        #[cfg(feature = "postgres")]
        Error::Postgres(error) => !matches!(
            error.code().and_then(|state| state.code().get(..2)),
            Some("42" | "3F")
        ),
        #[cfg(feature = "sqlite")]
        Error::Sqlite(error) => error.sqlite_error_code() == Some(rusqlite::ErrorCode::DatabaseBusy),
        _ => false,
    }
}

async fn session(
    name: &str,
    link: &Link,
    store: &impl Store,
    failures: &mut u32,
) -> Result<Infallible, Error> {
    let new_id = uuid::Uuid::new_v4().to_string();
    let (owner, barrier) = store.identify(name.into(), new_id).await?;
    if owner != name {
        return Err(Error::Invalid(format!(
            "this database has the barrier of the service {owner}; give {name} a database of its own"
        )));
    }
    let ended = || Status::unavailable("the session ended");
    let (outgoing, requests) = mpsc::unbounded_channel();
    // If the session is over, the incoming stream says why.
    let send = |hello, answers| drop(outgoing.send(ServeActionsRequest { hello, answers }));
    send(Some(ServiceHello { name: owner, barrier }), Vec::new());
    let mut frames = Stub::new(link.channel())
        .serve_actions(link.request(UnboundedReceiverStream::new(requests)))
        .await?
        .into_inner();
    let mut waiting = VecDeque::from(frames.message().await?.ok_or_else(ended)?.actions);
    tracing::info!(service = name, "serving actions");
    *failures = 0;

    let mut reporter = std::pin::pin!(report_completions(link, store));
    let mut running = FuturesUnordered::new();
    // One question is answered at a time, so that they take at most one connection from the actions.
    let (mut questions, mut answering) = (VecDeque::new(), FuturesUnordered::new());
    loop {
        while running.len() < ACTIONS_AT_ONCE
            && let Some(action) = waiting.pop_front()
        {
            running.push(answer(store, action));
        }
        if answering.is_empty() {
            let question = questions.pop_front();
            answering.extend(question.map(|one| history::answer(name, link, store, one)));
        }
        tokio::select! {
            frame = frames.message(), if waiting.is_empty() => {
                let frame = frame?.ok_or_else(ended)?;
                waiting.extend(frame.actions);
                questions.extend(frame.questions);
                questions.drain(..questions.len().saturating_sub(MAX_QUESTIONS));
            }
            Some(()) = answering.next() => {}
            Some(answer) = running.next() => send(None, vec![answer]),
            never = &mut reporter => return Ok(never),
        }
    }
}

async fn answer(store: &impl Store, action: Action) -> NumberedActionAnswer {
    let (number, key) = (action.number, action.key.clone());
    let answer = store.deliver(action).await;
    if is_failure(&answer) {
        tracing::warn!(key, outcome = ?answer.outcome(), reason = answer.reason, "an action was not done, or its result is unknown");
    }
    NumberedActionAnswer {
        number,
        answer: Some(answer),
    }
}

async fn report_completions(link: &Link, store: &impl Store) -> Infallible {
    let mut sent = Vec::new();
    loop {
        let next = store.next_reports(sent).await;
        if let Err(error) = &next {
            tracing::warn!(%error, "cannot read the completions; trying again");
            sleep(Duration::from_millis(RETRY_CAP_MS)).await;
        }
        let calls = next.unwrap_or_default().into_iter().map(|row| report(link, row));
        sent = futures_util::future::join_all(calls).await;
        if sent.iter().all(|(_, report)| *report == Report::Waiting) {
            sleep(POLL).await;
        }
    }
}

async fn report(link: &Link, Row { key, answer, .. }: Row) -> (String, Report) {
    let request = CompleteActionRequest {
        key: key.clone(),
        answer: Some(answer),
    };
    let rejections = [Code::NotFound, Code::InvalidArgument, Code::FailedPrecondition];
    let mut stub = Stub::new(link.channel());
    match timeout(CALL_TIMEOUT, stub.complete_action(link.request(request))).await {
        Ok(Ok(_)) => (key, Report::Taken),
        Ok(Err(status)) if rejections.contains(&status.code()) => {
            let why = status.message();
            tracing::error!(
                key,
                why,
                "the coordinator rejected a completion; check its effect manually"
            );
            (key, Report::Rejected)
        }
        _ => (key, Report::Waiting),
    }
}
