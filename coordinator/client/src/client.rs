//! Runs, looks up, aborts, lists and watches transactions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use covenant_proto::v1::transaction_service_client::TransactionServiceClient;
use covenant_proto::v1::{
    AbortTransactionRequest, Event, ExecuteRequest, GetFiguresResponse, GetTransactionRequest,
    ListParticipantsResponse, ListTransactionsRequest, StateFilter, WatchTransactionsRequest,
    WatchTransactionsResponse,
};
use tokio::time::Instant;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::call_stream::Calls;
use crate::error::is_wrong_server;
use crate::link::{Ended, bounded};
use crate::{
    Error, Feed, LAST_LOOK_MS, Link, MAX_RESPONSE_BYTES, Outcome, RefusalKind, Transaction, UnixMillis, View,
    Why, bounds, to_timestamp,
};

/// A caller of one coordinator. Cheap to clone; clones share the connection, and one stream for what they execute.
///
/// Lists, watches and figures fail as [`Link::ask`] does, after at most `patience`.
#[derive(Clone)]
pub struct Client {
    link: Link,
    calls: Arc<Calls>,
    has_feed: Arc<AtomicBool>,
}

/// One page of transactions.
#[derive(Clone, Debug, Default)]
pub struct TransactionPage {
    /// Unfinished ones first, then the others from the latest decision on.
    pub transactions: Vec<View>,
    /// Names the next page; empty: this is the last.
    pub next_page_token: String,
}

/// Transactions as they change. Dropping it ends the watch.
pub struct Watch {
    link: Link,
    stream: Streaming<WatchTransactionsResponse>,
}

impl Client {
    /// A client of the coordinator at `http://HOST:PORT`. Nothing is sent, and nothing need listen there yet.
    ///
    /// # Errors
    /// [`Error::Endpoint`] if the address is no such URL.
    pub fn new(endpoint: &str) -> Result<Self, Error> {
        Link::new(endpoint).map(Self::with_link)
    }

    /// A client over a link that was set up before. It refuses a server whose certificate has only other roles than coordinator.
    #[must_use]
    pub fn with_link(link: Link) -> Self {
        Self {
            link: link.expecting(crate::Role::Coordinator),
            calls: Arc::default(),
            has_feed: Arc::default(),
        }
    }

    /// Runs the transaction, or attaches to it, or learns what became of it: whichever the id asks for.
    ///
    /// The same request is sent again, after a jittered back-off, while there is no answer or the coordinator is away,
    /// for at most `patience`. If that ends without an answer, the outcome is asked for once more. Dropping the future
    /// aborts nothing.
    ///
    /// # Errors
    /// [`Error::OutOfBounds`], [`Error::NeverSent`] and [`Error::Refused`]: no send of this call ran anything.
    pub async fn execute(&self, transaction: &Transaction, patience: Duration) -> Result<Outcome, Error> {
        self.execute_with_events(transaction, &[], patience).await
    }

    /// As [`Client::execute`], with events that are published if, and only if, the transaction commits. They are part of its
    /// content: give the same ones in every retry.
    ///
    /// # Errors
    /// Also [`Error::WrongServer`] from a coordinator that is too old to publish events; nothing was run.
    pub async fn execute_with_events(
        &self,
        transaction: &Transaction,
        events: &[Event],
        mut patience: Duration,
    ) -> Result<Outcome, Error> {
        bounds::check(transaction)?;
        bounds::check_events(events)?;
        // An older coordinator would commit and drop the events, as protobuf drops every field that it does not know.
        if !events.is_empty() && !self.has_feed.load(Ordering::Relaxed) {
            let began = Instant::now();
            Box::pin(self.feed().get(patience))
                .await
                .map_err(|error| match error {
                    Error::Unanswered { endpoint, source } => Error::NeverSent {
                        endpoint,
                        tries: 1,
                        source,
                    },
                    other => other,
                })?;
            self.has_feed.store(true, Ordering::Relaxed);
            patience = patience.saturating_sub(began.elapsed());
        }
        let last_look = Duration::from_millis(LAST_LOOK_MS).min(patience / 8);
        let call = |to, until| {
            self.calls
                .execute(&self.link, service(to), transaction.to_request(events), until)
        };
        let why = match self
            .link
            .persist(patience.saturating_sub(last_look), call)
            .await?
        {
            Ended::Answer(answer) => return Ok(Outcome::from_answer(answer)),
            Ended::Open(why) => why,
        };
        if matches!(&why, Why::RefusedLater(refusal) if refusal.kind == RefusalKind::AlreadyExists) {
            // What the id has become is the outcome of other content.
            return Ok(Outcome::unknown(why, None));
        }
        let seen = self
            .get(&transaction.id, Some(transaction.created), last_look / 2)
            .await;
        match seen {
            // An id alone says nothing of the content: only the same request has its outcome. It is answered at once if it does
            // not wait for participants.
            Ok(Outcome::Committed(_) | Outcome::Aborted(_)) => {
                let decided = ExecuteRequest {
                    wait: covenant_proto::v1::Wait::Decided.into(),
                    ..transaction.to_request(events)
                };
                let call = |to, until| {
                    self.calls
                        .execute(&self.link, service(to), decided.clone(), until)
                };
                Ok(match self.link.persist(last_look / 2, call).await {
                    Ok(Ended::Answer(answer)) => Outcome::from_answer(answer),
                    Ok(Ended::Open(why)) => Outcome::unknown(why, None),
                    Err(Error::Refused(refusal)) => Outcome::unknown(Why::RefusedLater(refusal), None),
                    Err(_) => Outcome::unknown(why, None),
                })
            }
            Ok(seen @ Outcome::InProgress(_)) => Ok(seen),
            // NOT_FOUND says nothing of a send that may still be under way.
            Ok(Outcome::Unknown(_) | Outcome::NotFound(_) | Outcome::Expired(_)) | Err(_) => {
                Ok(Outcome::unknown(why, None))
            }
        }
    }

    /// Says what is known of an id, without waiting for it to be decided. With `created` more can be said.
    ///
    /// # Errors
    /// [`Error::OutOfBounds`], [`Error::NeverSent`], [`Error::Refused`] and [`Error::WrongServer`], after at most
    /// `patience`.
    pub async fn get(
        &self,
        id: &str,
        created: Option<UnixMillis>,
        patience: Duration,
    ) -> Result<Outcome, Error> {
        bounds::check_id(id)?;
        let request = GetTransactionRequest {
            transaction_id: id.to_owned(),
            created: created.map(to_timestamp),
        };
        let call = async |channel, until| {
            let answer = service(channel)
                .get_transaction(bounded(request.clone(), until))
                .await?;
            Ok(answer.into_inner().transaction)
        };
        match self.link.persist(patience, call).await? {
            Ended::Open(Why::Unanswered { last, .. }) if is_wrong_server(&last) => {
                Err(self.link.wrong_server())
            }
            ended => Ok(outcome(ended)),
        }
    }

    /// Aborts a transaction that is not decided, and says what it came to: COMMITTED if it was decided before.
    ///
    /// With `created`, an id that never ran is fenced against a send that is still under way.
    ///
    /// # Errors
    /// [`Error::OutOfBounds`], [`Error::NeverSent`] and [`Error::Refused`]: no send of this call aborted anything.
    pub async fn abort(
        &self,
        id: &str,
        created: Option<UnixMillis>,
        patience: Duration,
    ) -> Result<Outcome, Error> {
        bounds::check_id(id)?;
        let request = AbortTransactionRequest {
            transaction_id: id.to_owned(),
            created: created.map(to_timestamp),
        };
        let call = async |channel, until| {
            let answer = service(channel)
                .abort_transaction(bounded(request.clone(), until))
                .await?;
            Ok(answer.into_inner().transaction)
        };
        Ok(outcome(self.link.persist(patience, call).await?))
    }

    /// Lists what is known, one page of at most `page_size` (0: 100, at most 1000).
    pub async fn list(
        &self,
        state: StateFilter,
        page_size: u32,
        page_token: &str,
        patience: Duration,
    ) -> Result<TransactionPage, Error> {
        let request = ListTransactionsRequest {
            state: state.into(),
            page_size,
            page_token: page_token.to_owned(),
            ..ListTransactionsRequest::default()
        };
        self.search(&request, patience).await
    }

    /// Lists what fits every filter of the request, one page. There may be fewer than asked for, or none, and still a next
    /// page.
    pub async fn search(
        &self,
        request: &ListTransactionsRequest,
        patience: Duration,
    ) -> Result<TransactionPage, Error> {
        let call = async |channel, until| {
            service(channel)
                .list_transactions(bounded(request.clone(), until))
                .await
        };
        let page = self.link.ask(patience, call).await?.into_inner();
        Ok(TransactionPage {
            transactions: page.transactions,
            next_page_token: page.next_page_token,
        })
    }

    /// Watches one transaction, its present state first, or all of them from now on.
    pub async fn watch(&self, id: Option<&str>, patience: Duration) -> Result<Watch, Error> {
        id.map_or(Ok(()), bounds::check_id)?;
        let request = WatchTransactionsRequest {
            transaction_id: id.unwrap_or_default().to_owned(),
        };
        // No deadline goes with it: a watch lasts as long as it is read.
        let call = async |channel, _: Instant| {
            service(channel)
                .watch_transactions(self.link.request(request.clone()))
                .await
        };
        let stream = self.link.ask(patience, call).await?.into_inner();
        Ok(Watch {
            link: self.link.clone(),
            stream,
        })
    }

    /// Lists every participant that ever joined, one page of at most `page_size` (0: 100, at most 1000).
    pub async fn participants(
        &self,
        page_size: u32,
        page_token: &str,
        patience: Duration,
    ) -> Result<ListParticipantsResponse, Error> {
        self.operators()
            .participants(page_size, page_token, patience)
            .await
    }

    /// Asks what the coordinator did since its start.
    pub async fn figures(&self, patience: Duration) -> Result<GetFiguresResponse, Error> {
        self.operators().figures(patience).await
    }

    /// The same coordinator's feed of events.
    #[must_use]
    pub fn feed(&self) -> Feed {
        Feed {
            link: self.link.clone(),
        }
    }

    /// Its connection, for calls of other services.
    pub fn link(&self) -> &Link {
        &self.link
    }
}

impl Watch {
    /// The next change; `None` when the coordinator ended the watch.
    ///
    /// # Errors
    /// [`Error::Refused`] if the watch was cut because it was not read fast enough, else [`Error::Unanswered`].
    pub async fn next(&mut self) -> Result<Option<View>, Error> {
        match self.stream.message().await {
            Ok(Some(change)) => Ok(Some(change.transaction.unwrap_or_default())),
            Ok(None) => Ok(None),
            Err(status) => Err(self.link.stream_failed(status)),
        }
    }
}

fn service(channel: Channel) -> TransactionServiceClient<Channel> {
    TransactionServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

fn outcome(ended: Ended<Option<View>>) -> Outcome {
    match ended {
        Ended::Answer(answer) => Outcome::from_answer(answer),
        Ended::Open(why) => Outcome::unknown(why, None),
    }
}
