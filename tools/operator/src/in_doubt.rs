//! Lists what is in doubt as one sequence of pages: first the coordinator's own transactions, then the branches that
//! participants have reported and its log cannot decide, then those that only the databases' agents know.

use std::time::Duration;

use covenant_client::v1::{
    DatabaseBranch, ListTransactionsRequest, ListUndecidableRequest, UndecidableBranch,
};
use covenant_client::{Client, Error, View};
use covenant_kit::READ_TIMEOUT;

use crate::databases::InDoubt;
use crate::{search, view};

/// The prefix of a page token once all transactions have been listed.
const AFTER_TRANSACTIONS: &str = "undecidable-";

/// The prefix of a page token once only branches in databases are left. It is followed by how many have been listed.
const IN_DATABASES: &str = "databases-";

/// One page.
#[derive(Default)]
pub struct Page {
    /// The transactions with a branch in doubt.
    pub transactions: Vec<View>,
    /// The branches that the log cannot decide.
    pub undecidable: Vec<UndecidableBranch>,
    /// Empty on the last page.
    pub next_page_token: String,
}

impl Page {
    /// Whether it lists nothing.
    pub fn is_empty(&self) -> bool {
        self.transactions.is_empty() && self.undecidable.is_empty()
    }
}

/// Reads one page. `request` has the filter for transactions in doubt; `budget` is as for [`search::transactions`].
pub async fn page(
    client: &Client,
    request: ListTransactionsRequest,
    budget: Duration,
) -> Result<Page, Error> {
    let mut page = Page::default();
    let token = request.page_token.strip_prefix(AFTER_TRANSACTIONS);
    if token.is_none() {
        let own = search::transactions(client, request.clone(), budget).await?;
        (page.transactions, page.next_page_token) = (own.transactions, own.next_page_token);
        if !page.next_page_token.is_empty() {
            return Ok(page);
        }
    }
    let room = request.page_size.saturating_sub(page.transactions.len() as u32);
    let asked = ListUndecidableRequest {
        page_size: room.max(1),
        page_token: token.unwrap_or_default().to_owned(),
        participant: request.participant.clone(),
    };
    let found = client.operators().undecidable(&asked, READ_TIMEOUT).await?;
    if room == 0 && !found.branches.is_empty() {
        AFTER_TRANSACTIONS.clone_into(&mut page.next_page_token);
        return Ok(page);
    }
    if !found.next_page_token.is_empty() {
        page.next_page_token = format!("{AFTER_TRANSACTIONS}{}", found.next_page_token);
    }
    page.undecidable = found.branches;
    page.undecidable.retain(|one| may_match(one, &request));
    Ok(page)
}

/// Like [`page`], and the last pages also have up to `page_size` of the branches in `databases`.
pub async fn page_with<'a>(
    client: &Client,
    request: ListTransactionsRequest,
    budget: Duration,
    databases: &'a InDoubt,
) -> Result<(Page, &'a [DatabaseBranch]), Error> {
    let (all, size) = (&databases.branches, request.page_size as usize);
    let listed = request.page_token.strip_prefix(IN_DATABASES);
    let (mut page, first) = match listed.and_then(|count| count.parse::<usize>().ok()) {
        Some(count) => (Page::default(), count.min(all.len())),
        None => (page(client, request, budget).await?, 0),
    };
    if !page.next_page_token.is_empty() {
        return Ok((page, &[]));
    }
    let end = all.len().min(first + size);
    if end < all.len() {
        page.next_page_token = format!("{IN_DATABASES}{end}");
    }
    Ok((page, &all[first..end]))
}

/// A branch whose id is not known may match any filter on ids, so it is kept.
fn may_match(branch: &UndecidableBranch, filter: &ListTransactionsRequest) -> bool {
    let id = &branch.transaction_id;
    let has_id = id.starts_with(&filter.id_prefix) && id.contains(&filter.id_contains);
    (id.is_empty() || has_id) && view::age_ms(branch.since) >= filter.older_than.as_ref().map(view::millis)
}
