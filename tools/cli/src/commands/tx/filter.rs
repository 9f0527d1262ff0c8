//! Parses the options that filter transactions, and fetches a page of matches.

use std::time::Duration;

use clap::ValueEnum;
use clap::builder::NonEmptyStringValueParser;
use covenant_client::v1::{ListTransactionsRequest, StateFilter};
use covenant_client::{Client, Error, TransactionPage};
use covenant_operator::search;

use crate::args::{PageArgs, READ_TIMEOUT};
use crate::exit::Failure;
use crate::parse;

/// Which transactions to list.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum State {
    /// The decision is not durable yet.
    InProgress,
    /// Committed, and some participant has not acknowledged.
    Committing,
    /// At least one branch voted YES and does not know the decision.
    InDoubt,
    /// The outcome is COMMITTED. This includes transactions that are still committing.
    Committed,
    /// The outcome is ABORTED.
    Aborted,
    /// A branch was decided manually or lost, and has not been forgotten yet.
    Heuristic,
}

/// Filters; a transaction must match all that are given. An empty value, as from an unset shell variable, is refused.
#[derive(clap::Args, Clone)]
pub(crate) struct FilterArgs {
    /// Only those with a branch at this participant.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) participant: Option<String>,
    /// Only those decided at least this long ago, such as 5m. For an undecided transaction, the time of its first
    /// request counts.
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    older_than: Option<Duration>,
    /// Only those whose id begins with this.
    #[arg(long, value_name = "PREFIX", value_parser = NonEmptyStringValueParser::new())]
    id_prefix: Option<String>,
    /// Only those whose id contains this.
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    id_contains: Option<String>,
}

impl FilterArgs {
    /// Whether no filter is given.
    pub(crate) fn is_empty(&self) -> bool {
        self.participant.is_none()
            && self.older_than.is_none()
            && self.id_prefix.is_none()
            && self.id_contains.is_none()
    }

    /// Fails if the participant never joined, because an empty list would look healthy. A retired participant may still
    /// have transactions, so the check runs only if nothing was found.
    pub(crate) async fn check(&self, client: &Client, is_nothing_found: bool) -> Result<(), Failure> {
        let Some(name) = self.participant.as_deref().filter(|_| is_nothing_found) else {
            return Ok(());
        };
        search::participant(client, name).await.map(drop)
    }

    pub(crate) fn request(&self, state: Option<State>) -> ListTransactionsRequest {
        let state = state.map_or(StateFilter::Unspecified, |state| match state {
            State::InProgress => StateFilter::InProgress,
            State::Committing => StateFilter::Committing,
            State::InDoubt => StateFilter::InDoubt,
            State::Committed => StateFilter::Committed,
            State::Aborted => StateFilter::Aborted,
            State::Heuristic => StateFilter::Heuristic,
        });
        ListTransactionsRequest {
            state: state.into(),
            participant: self.participant.clone().unwrap_or_default(),
            older_than: self
                .older_than
                .and_then(|age| prost_types::Duration::try_from(age).ok()),
            id_prefix: self.id_prefix.clone().unwrap_or_default(),
            id_contains: self.id_contains.clone().unwrap_or_default(),
            ..ListTransactionsRequest::default()
        }
    }
}

/// One page of matching transactions.
pub(crate) async fn page(
    client: &Client,
    mut request: ListTransactionsRequest,
    page: &PageArgs,
) -> Result<TransactionPage, Error> {
    (request.page_size, request.page_token) = (page.page_size, page.page_token.clone());
    search::transactions(client, request, READ_TIMEOUT).await
}
