//! The options that select transactions, and paging through the matches.

use std::time::Duration;

use clap::ValueEnum;
use clap::builder::NonEmptyStringValueParser;
use covenant_client::v1::{ListTransactionsRequest, StateFilter};
use covenant_client::{Client, Error, TransactionPage};
use tokio::time::Instant;

use crate::args::{PageArgs, READ_PATIENCE};
use crate::commands::participant;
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
    /// The outcome is COMMITTED, those that are still committing included.
    Committed,
    /// The outcome is ABORTED.
    Aborted,
    /// A branch was decided by hand or lost, and that is not forgotten.
    Heuristic,
}

/// Filters; a transaction must fit each that is given. An empty one, as from an unset shell variable, is refused.
#[derive(clap::Args, Clone)]
pub(crate) struct FilterArgs {
    /// Only those with a branch at this participant.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) participant: Option<String>,
    /// Only those decided or, without a decision, first asked for at least this long ago, e.g. 5m.
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    older_than: Option<Duration>,
    /// Only those whose id begins with this.
    #[arg(long, value_name = "PREFIX", value_parser = NonEmptyStringValueParser::new())]
    id_prefix: Option<String>,
}

impl FilterArgs {
    /// Whether none is given.
    pub(crate) fn is_empty(&self) -> bool {
        self.participant.is_none() && self.older_than.is_none() && self.id_prefix.is_none()
    }

    /// Refuses a participant that never joined, which would look as if all were well with it. One that was retired may have
    /// transactions, so it is looked for only if nothing was found.
    pub(crate) async fn check(&self, client: &Client, is_nothing_found: bool) -> Result<(), Failure> {
        let Some(name) = self.participant.as_deref().filter(|_| is_nothing_found) else {
            return Ok(());
        };
        participant::find(client, name).await.map(drop)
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
            ..ListTransactionsRequest::default()
        }
    }
}

/// One page of what fits: a call of the coordinator looks at a part only, so it is asked until the page is full, there is
/// no more, or the patience for reading ends.
pub(crate) async fn page(
    client: &Client,
    mut request: ListTransactionsRequest,
    page: &PageArgs,
) -> Result<TransactionPage, Error> {
    let until = Instant::now() + READ_PATIENCE;
    request.page_token.clone_from(&page.page_token);
    let mut found = TransactionPage::default();
    loop {
        request.page_size =
            page.page_size - u32::try_from(found.transactions.len()).unwrap_or(page.page_size);
        let more = client.search(&request, READ_PATIENCE).await?;
        found.transactions.extend(more.transactions);
        found.next_page_token = more.next_page_token;
        let is_full = found.transactions.len() >= page.page_size as usize;
        if is_full || found.next_page_token.is_empty() || Instant::now() >= until {
            return Ok(found);
        }
        request.page_token.clone_from(&found.next_page_token);
    }
}
