//! Reads lists that take more than one call.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use covenant_client::v1::{self, BranchState, ListTransactionsRequest, LocalBranch, Participant};
use covenant_client::{Client, Error, Link, Sagas, TransactionPage, View};
use covenant_codec::ids;
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::object::Object;
use covenant_kit::{READ_TIMEOUT, ledger_client, parse};
use covenant_proto::ledger::v1::{Hold, ListHoldsResponse};
use futures_util::future::try_join_all;

use crate::view;

/// The number of concurrent describe calls.
const DESCRIBED_AT_ONCE: usize = 16;

const HOLDS_PAGE_SIZE: u32 = 1_000;

/// The maximum number of pages of holds to search. The oldest holds come first.
const MAX_HOLDS_PAGES: usize = 100;

/// One page of matching transactions. Each call scans only part of the list, so this repeats until the page is full,
/// the list ends, or `budget` has elapsed.
pub async fn transactions(
    client: &Client,
    mut request: ListTransactionsRequest,
    budget: Duration,
) -> Result<TransactionPage, Error> {
    let until = Instant::now() + budget;
    let size = request.page_size;
    let mut found = TransactionPage::default();
    loop {
        request.page_size = size - u32::try_from(found.transactions.len()).unwrap_or(size);
        let more = client.search(&request, READ_TIMEOUT).await?;
        found.transactions.extend(more.transactions);
        found.next_page_token = more.next_page_token;
        let is_full = found.transactions.len() >= size as usize;
        if is_full || found.next_page_token.is_empty() || Instant::now() >= until {
            return Ok(found);
        }
        request.page_token.clone_from(&found.next_page_token);
    }
}

/// The ids of all matches; meant for unfinished transactions, whose number is bounded.
pub async fn ids(client: &Client, mut request: ListTransactionsRequest) -> Result<Vec<String>, Error> {
    let mut ids = Vec::new();
    request.page_size = 1_000;
    loop {
        let page = transactions(client, request.clone(), Duration::ZERO).await?;
        ids.extend(page.transactions.into_iter().map(|one| one.transaction_id));
        if page.next_page_token.is_empty() {
            return Ok(ids);
        }
        request.page_token = page.next_page_token;
    }
}

/// As [`transactions`], for sagas.
pub async fn sagas(
    client: &Sagas,
    mut request: v1::ListSagasRequest,
    budget: Duration,
) -> Result<v1::ListSagasResponse, Error> {
    let (began, mut sagas) = (Instant::now(), Vec::new());
    loop {
        let mut page = client.list(&request, READ_TIMEOUT).await?;
        request.page_size = request.page_size.saturating_sub(page.sagas.len() as u32);
        sagas.append(&mut page.sagas);
        if request.page_size == 0 || page.next_page_token.is_empty() || began.elapsed() >= budget {
            return Ok(v1::ListSagasResponse { sagas, ..page });
        }
        request.page_token = page.next_page_token;
    }
}

/// The participant with this name.
pub async fn participant(client: &Client, name: &str) -> Result<Participant, Failure> {
    if let Some(found) = client.operators().participant(name, READ_TIMEOUT).await? {
        return Ok(found);
    }
    // The hint is not worth a second failure.
    let known = client
        .participants(1_000, "", READ_TIMEOUT)
        .await
        .unwrap_or_default();
    let hint = parse::near_miss(name, known.participants.iter().map(|one| &*one.name));
    let hint = hint
        .map(|meant| format!("; did you mean {meant}?"))
        .unwrap_or_default();
    let why = format!("no participant named {name} ever joined{hint}");
    Err(Failure::new(Exit::NotFound, "PARTICIPANT_UNKNOWN", why))
}

/// The dead letters of one consumer, or of all.
pub async fn letters(client: &Client, only: Option<&str>) -> Result<Vec<Object>, Error> {
    let (feed, mut rows) = (client.feed(), Vec::new());
    for one in feed.get(READ_TIMEOUT).await?.consumers {
        if one.dead_letters > 0 && only.is_none_or(|name| name == one.name) {
            let letters = feed.dead_letters(&one.name, READ_TIMEOUT).await?.into_iter();
            rows.extend(letters.map(|letter| view::event::letter(&one.name, letter)));
        }
    }
    Ok(rows)
}

/// The event ids of a consumer's DEAD letters; it fails if there are none.
pub async fn dead_ids(client: &Client, consumer: &str) -> Result<Vec<String>, Failure> {
    let mut letters = client.feed().dead_letters(consumer, READ_TIMEOUT).await?;
    letters.retain(|letter| letter.state() == v1::DeadLetterState::Dead);
    if letters.is_empty() {
        let why = format!("{consumer} has no DEAD letter");
        return Err(Failure::new(Exit::NotFound, "NOT_FOUND", why));
    }
    Ok(letters
        .into_iter()
        .filter_map(|one| Some(one.event?.id))
        .collect())
}

/// The branches in doubt of these transactions, with what they hold.
pub async fn in_doubt(client: &Client, transactions: &[View], participant: Option<&str>) -> Vec<Object> {
    let (operators, mut rows) = (client.operators(), Vec::new());
    let mut is_answering = true;
    for some in transactions.chunks(DESCRIBED_AT_ONCE) {
        let asked = some
            .iter()
            .map(|one| operators.describe(&one.transaction_id, READ_TIMEOUT));
        // The list matters most when the coordinator is in trouble, so it is shown without amounts then.
        let described = try_join_all(asked.filter(|_| is_answering))
            .await
            .unwrap_or_default();
        is_answering = !described.is_empty();
        for (at, one) in some.iter().enumerate() {
            let waits = described.get(at).map_or(&[][..], |described| &described.waits);
            rows.extend(view::in_doubt::at_coordinator(one, waits, participant));
        }
    }
    rows
}

/// The holds of each branch in its ledger; `None` where the search limit was reached first.
pub async fn holds(link: &Link, branches: &[LocalBranch]) -> Result<Vec<Option<Vec<Hold>>>, Error> {
    let read = async |token| ledger_client::holds_page(link, HOLDS_PAGE_SIZE, token).await;
    held(branches, read).await
}

/// The holds of each branch; `None` if they are not all within the first [`MAX_HOLDS_PAGES`] pages.
async fn held(
    branches: &[LocalBranch],
    page: impl AsyncFn(String) -> Result<ListHoldsResponse, Error>,
) -> Result<Vec<Option<Vec<Hold>>>, Error> {
    let attempt = |branch: &LocalBranch| branch.xid.map(ids::from_xid);
    // A branch that was decided manually holds nothing.
    let prepared = branches.iter().filter(|one| one.state() == BranchState::Prepared);
    let mut awaited: BTreeSet<_> = prepared.filter_map(attempt).collect();
    let mut found: BTreeMap<_, Vec<Hold>> = awaited.iter().map(|xid| (*xid, Vec::new())).collect();
    let (mut token, mut last) = (String::new(), None);
    for _ in 0..MAX_HOLDS_PAGES {
        let read = page(token).await?;
        for hold in read.holds {
            let xid = hold.xid.map(ids::from_xid);
            // A branch's holds are adjacent, so they are complete once another branch follows.
            if let Some(whole) = last.filter(|last| Some(*last) != xid) {
                awaited.remove(&whole);
            }
            last = xid;
            if let Some(lines) = xid.and_then(|xid| found.get_mut(&xid)) {
                lines.push(hold);
            }
        }
        token = read.next_page_token;
        if token.is_empty() {
            awaited.clear();
        }
        if awaited.is_empty() {
            break;
        }
    }
    let told = |branch: &LocalBranch| {
        let xid = attempt(branch).filter(|xid| !awaited.contains(xid))?;
        Some(found.get(&xid).cloned().unwrap_or_default())
    };
    Ok(branches.iter().map(told).collect())
}

#[cfg(test)]
mod tests {
    use covenant_client::v1::Xid;

    use super::*;

    fn xid(seq: u64) -> Option<Xid> {
        Some(Xid {
            seq,
            ..Xid::default()
        })
    }

    fn branch(seq: u64, state: BranchState) -> LocalBranch {
        LocalBranch {
            xid: xid(seq),
            state: state.into(),
            ..LocalBranch::default()
        }
    }

    /// A page with one hold for each of these attempts, and `next` as the next page's token.
    fn page(attempts: &[u64], next: usize) -> ListHoldsResponse {
        let hold = |seq: &u64| Hold {
            xid: xid(*seq),
            ..Hold::default()
        };
        ListHoldsResponse {
            holds: attempts.iter().map(hold).collect(),
            next_page_token: next.to_string(),
        }
    }

    async fn counted(shown: &[LocalBranch], pages: &[ListHoldsResponse]) -> Vec<Option<usize>> {
        let read = async |token: String| Ok(pages[token.parse().unwrap_or(0)].clone());
        let held = held(shown, read).await.unwrap();
        held.iter().map(|lines| lines.as_ref().map(Vec::len)).collect()
    }

    #[tokio::test]
    async fn what_a_branch_holds_is_found_on_whatever_page_it_is_and_is_else_not_known() {
        let prepared = |seq| branch(seq, BranchState::Prepared);
        let shown = [prepared(3), branch(4, BranchState::HeuristicAbort), prepared(5)];
        let mut pages = vec![page(&[1, 1, 2], 1), page(&[2, 3], 2), page(&[3, 5, 5, 6], 3)];
        // Pages after the requested branches are not read.
        assert_eq!(counted(&shown, &pages).await, [Some(2), Some(0), Some(2)]);
        pages[2] = ListHoldsResponse {
            next_page_token: String::new(),
            ..page(&[3], 0)
        };
        assert_eq!(counted(&shown, &pages).await, [Some(2), Some(0), Some(0)]);
        let endless = [page(&[1], 0)];
        assert_eq!(counted(&shown, &endless).await, [None, Some(0), None]);
    }
}
