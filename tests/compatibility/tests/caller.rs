//! Calls the client library, and matches its results.

use std::time::Duration;

use bytes::Bytes;
use covenant_client::{
    Branch, Client, Credentials, Error, Event, Link, Outcome, Refusal, RefusalKind, Retry, Role,
    TraceContext, Transaction, TransactionPage, Unknown, View, Wait, Why, unix_now, v1,
};

const TIMEOUT: Duration = Duration::ZERO;

fn connect(credentials: &Credentials) -> Result<[Client; 2], Error> {
    let link = Link::with_credentials("", credentials)?.expecting(Role::Coordinator);
    let link = link.on_retry(
        |Retry {
             attempt: _,
             why: _,
             pause: _,
         }| {},
    );
    Ok([Client::new("")?, Client::with_link(link)])
}

async fn transactions(client: &Client, trace: TraceContext, events: &[Event]) -> Result<(), Error> {
    let branch = Branch {
        participant: String::new(),
        operation: Bytes::new(),
    };
    let transaction = Transaction {
        id: String::new(),
        created: unix_now(),
        branches: vec![branch, Branch::new("", "")],
        timeout: Some(TIMEOUT),
        wait: Wait::Completed,
        trace: Some(trace),
    };
    outcome(client.execute(&transaction, TIMEOUT).await?);
    outcome(client.execute_with_events(&transaction, events, TIMEOUT).await?);
    outcome(client.get("", Some(0_u64), TIMEOUT).await?);
    outcome(client.abort("", Some(0_u64), TIMEOUT).await?);
    let TransactionPage {
        transactions: _,
        next_page_token: _,
    } = client.list(v1::StateFilter::InDoubt, 0_u32, "", TIMEOUT).await?;
    let _: TransactionPage = client.search(&Default::default(), TIMEOUT).await?;
    let _: Option<View> = client.watch(Some(""), TIMEOUT).await?.next().await?;
    let _: v1::ListParticipantsResponse = client.participants(0_u32, "", TIMEOUT).await?;
    let _: v1::GetFiguresResponse = client.figures(TIMEOUT).await?;
    let _: v1::ActionAnswer = client.execute_one_phase(&Default::default(), TIMEOUT).await?;
    Ok(())
}

async fn operators(client: &Client) -> Result<(), Error> {
    let operators = client.operators();
    let _: v1::GetStatusResponse = operators.status(TIMEOUT, TIMEOUT).await?;
    let _: v1::DescribeTransactionResponse = operators.describe("", TIMEOUT).await?;
    let _: Vec<v1::Transaction> = operators.find(vec![String::new()], TIMEOUT).await?;
    let _: v1::ListParticipantsResponse = operators.participants(0_u32, "", TIMEOUT).await?;
    let _: Option<v1::Participant> = operators.participant("", TIMEOUT).await?;
    let _: v1::ListHeuristicsResponse = operators.heuristics(&Default::default(), TIMEOUT).await?;
    let _: Vec<v1::HeuristicStatus> = operators.all_heuristics(TIMEOUT).await?;
    let _: v1::ListQuarantinedResponse = operators.quarantined(&Default::default(), TIMEOUT).await?;
    let _: v1::OperateResponse = operators.operate(&Default::default(), TIMEOUT).await?;
    let _: v1::ListAuditResponse = operators.audit(&Default::default(), TIMEOUT).await?;
    let _: v1::GetFiguresResponse = operators.figures(TIMEOUT).await?;
    Ok(())
}

async fn sagas(client: &Client) -> Result<(), Error> {
    let sagas = client.sagas();
    let _: v1::Saga = sagas.start(&Default::default(), TIMEOUT).await?;
    let _: (v1::Saga, v1::SagaDefinition) = sagas.get("", TIMEOUT).await?;
    let _: v1::ListSagasResponse = sagas.list(&Default::default(), TIMEOUT).await?;
    let _: v1::Saga = sagas.watch("", TIMEOUT).await?.next().await?;
    let _: v1::Saga = sagas.cancel("", "", TIMEOUT).await?;
    let _: v1::ResolveSagaResponse = sagas.resolve(&Default::default(), TIMEOUT).await?;
    Ok(())
}

async fn feed(client: &Client) -> Result<(), Error> {
    let feed = client.feed();
    let _: v1::SubscribeResponse = feed.subscribe(&Default::default(), TIMEOUT).await?.next().await?;
    let _: v1::GetFeedResponse = feed.get(TIMEOUT).await?;
    let _: Vec<v1::DeadLetter> = feed.dead_letters("", TIMEOUT).await?;
    let _: Vec<v1::FeedChange> = feed.operate(&Default::default(), TIMEOUT).await?;
    feed.acknowledge(&Default::default(), TIMEOUT).await?;
    feed.update_dead_letters(&Default::default(), TIMEOUT).await
}

fn outcome(outcome: Outcome) -> Option<View> {
    match outcome {
        Outcome::Committed(view) | Outcome::Aborted(view) | Outcome::InProgress(view) => Some(*view),
        Outcome::NotFound(view) | Outcome::Expired(view) => Some(*view),
        Outcome::Unknown(unknown) => {
            let Unknown { why, known } = *unknown;
            match why {
                Why::Said | Why::NotUnderstood | Why::Unanswered { sends: _, last: _ } => known,
                Why::RefusedLater(_) => None,
            }
        }
    }
}

fn refusal(error: Error) -> Option<Refusal> {
    match error {
        Error::Refused(refusal) => Some(refusal),
        Error::Endpoint { endpoint: _, why: _ } | Error::WrongServer { endpoint: _ } => None,
        Error::OutOfBounds {
            what: _,
            value: _,
            unit: _,
            least: _,
            name: _,
            bound: _,
        } => None,
        Error::NeverSent {
            endpoint: _,
            tries: _,
            source: _,
        } => None,
        Error::Unanswered {
            endpoint: _,
            source: _,
        } => None,
    }
}

fn is_busy(refusal: Refusal) -> bool {
    let Refusal {
        kind,
        reason: _,
        message: _,
        metadata: _,
    } = refusal;
    match kind {
        RefusalKind::ResourceExhausted { bound: _, value: _ } | RefusalKind::Unavailable => true,
        RefusalKind::InvalidArgument | RefusalKind::AlreadyExists | RefusalKind::FailedPrecondition => false,
        RefusalKind::NotFound | RefusalKind::Other(_) => false,
    }
}
