//! Calls a ledger's own gRPC service.

use std::time::Duration;

use covenant_client::{Error, Link, MAX_RESPONSE_BYTES, bounded};
use covenant_proto::ledger::v1::ledger_service_client::LedgerServiceClient;
use covenant_proto::ledger::v1::reservation_service_client::ReservationServiceClient;
use covenant_proto::ledger::v1::{
    Account, Attempt, Entry, GetAccountRequest, GetFiguresRequest, GetFiguresResponse, Hold,
    ListAccountsRequest, ListAuditRequest, ListEffectsRequest, ListEffectsResponse, ListEntriesRequest,
    ListEntriesResponse, ListHoldsRequest, ListHoldsResponse, ListReservationsRequest,
    ListReservationsResponse, OpenAccountRequest, Reservation,
};
use covenant_proto::v1::{AuditEntry, LogFigures};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::READ_TIMEOUT;

type Service = LedgerServiceClient<Channel>;

/// The page size for reading a whole list.
const PAGE_SIZE: u32 = 1_000;

/// The maximum number of pages to read. A longer list is truncated and marked `is_cut`.
const MAX_PAGES: usize = 1_000;

/// A list that may be truncated.
pub struct Listed<T> {
    /// The items read.
    pub items: Vec<T>,
    /// Whether more items exist than were read.
    pub is_cut: bool,
}

/// All accounts, sorted by name.
pub async fn accounts(link: &Link, include_system: bool) -> Result<Listed<Account>, Error> {
    all(async |page_token| {
        let request = ListAccountsRequest {
            page_size: PAGE_SIZE,
            page_token,
            include_system,
        };
        let page = ask(link, READ_TIMEOUT, Service::list_accounts, request).await?;
        Ok((page.accounts, page.next_page_token))
    })
    .await
}

/// One account.
pub async fn account(link: &Link, account: &str) -> Result<Account, Error> {
    let request = GetAccountRequest {
        account: account.to_owned(),
    };
    let found = ask(link, READ_TIMEOUT, Service::get_account, request).await?;
    Ok(found.account.unwrap_or_default())
}

/// All open reservations, sorted by account and name. A ledger has fewer than the pages that are read.
pub async fn reservations(link: &Link) -> Result<Vec<Reservation>, Error> {
    let listed = all(async |page_token| {
        let page = reservations_page(link, "", PAGE_SIZE, page_token).await?;
        Ok((page.reservations, page.next_page_token))
    });
    Ok(listed.await?.items)
}

/// One page of the open reservations that were made by transactions whose id begins with `id_prefix`.
pub async fn reservations_page(
    link: &Link,
    id_prefix: &str,
    page_size: u32,
    page_token: String,
) -> Result<ListReservationsResponse, Error> {
    let request = ListReservationsRequest {
        id_prefix: id_prefix.to_owned(),
        page_size,
        page_token,
    };
    let call = async |channel, until| {
        let mut service = ReservationServiceClient::new(channel);
        service.list_reservations(bounded(request.clone(), until)).await
    };
    Ok(link.ask(READ_TIMEOUT, call).await?.into_inner())
}

/// All holds of prepared branches, oldest first.
pub async fn holds(link: &Link) -> Result<Listed<Hold>, Error> {
    all(async |page_token| {
        let page = holds_page(link, PAGE_SIZE, page_token).await?;
        Ok((page.holds, page.next_page_token))
    })
    .await
}

/// One page of the holds of prepared branches, oldest first.
pub async fn holds_page(link: &Link, page_size: u32, page_token: String) -> Result<ListHoldsResponse, Error> {
    let request = ListHoldsRequest {
        page_size,
        page_token,
    };
    ask(link, READ_TIMEOUT, Service::list_holds, request).await
}

/// One page of transactions' effects, newest first. A non-empty `attempts` (at most 256) limits it to those attempts.
pub async fn effects_page(
    link: &Link,
    attempts: Vec<Attempt>,
    page_size: u32,
    page_token: String,
) -> Result<ListEffectsResponse, Error> {
    let request = ListEffectsRequest {
        attempts,
        page_size,
        page_token,
    };
    ask(link, READ_TIMEOUT, Service::list_effects, request).await
}

/// All entries of one account, newest first.
pub async fn entries(link: &Link, account: &str) -> Result<Listed<Entry>, Error> {
    all(async |page_token| {
        let page = entries_page(link, account, PAGE_SIZE, page_token, READ_TIMEOUT).await?;
        Ok((page.entries, page.next_page_token))
    })
    .await
}

/// One page of the entries of an account, newest first.
pub async fn entries_page(
    link: &Link,
    account: &str,
    page_size: u32,
    page_token: String,
    timeout: Duration,
) -> Result<ListEntriesResponse, Error> {
    let request = ListEntriesRequest {
        account: account.to_owned(),
        page_size,
        page_token,
    };
    ask(link, timeout, Service::list_entries, request).await
}

/// Opens an account unless it exists, so the call is safe to repeat.
pub async fn open_account(link: &Link, account: String, currency: &str, amount: i64) -> Result<(), Error> {
    let request = OpenAccountRequest {
        account,
        currency: currency.to_owned(),
        opening_amount: amount,
    };
    ask(link, READ_TIMEOUT, Service::open_account, request).await?;
    Ok(())
}

/// One page of the ledger's audit, starting at entry number `from`.
pub async fn audit(link: &Link, from: u64, page_size: u32) -> Result<Vec<AuditEntry>, Error> {
    Ok(ask(
        link,
        READ_TIMEOUT,
        Service::list_audit,
        ListAuditRequest { from, page_size },
    )
    .await?
    .entries)
}

/// The counters of the ledger's log since the ledger started.
pub async fn log_figures(link: &Link) -> Result<LogFigures, Error> {
    Ok(figures(link).await?.log.unwrap_or_default())
}

/// The same counters, with the name of the log if other ledgers share it.
pub async fn figures(link: &Link) -> Result<GetFiguresResponse, Error> {
    ask(link, READ_TIMEOUT, Service::get_figures, GetFiguresRequest {}).await
}

async fn all<T>(page: impl AsyncFn(String) -> Result<(Vec<T>, String), Error>) -> Result<Listed<T>, Error> {
    let mut items = Vec::new();
    let mut token = String::new();
    for _ in 0..MAX_PAGES {
        let (found, next) = page(token).await?;
        items.extend(found);
        if next.is_empty() {
            return Ok(Listed { items, is_cut: false });
        }
        token = next;
    }
    Ok(Listed { items, is_cut: true })
}

async fn ask<Q: Clone, A>(
    link: &Link,
    timeout: Duration,
    method: impl AsyncFn(&mut Service, Request<Q>) -> Result<Response<A>, Status>,
    request: Q,
) -> Result<A, Error> {
    let call = async |channel, until| {
        let mut service = Service::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES);
        method(&mut service, bounded(request.clone(), until)).await
    };
    Ok(link.ask(timeout, call).await?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_page_is_read_and_the_bound_holds() {
        let three = async |token: String| match token.as_str() {
            "" => Ok((vec![1, 2], "p2".to_owned())),
            "p2" => Ok((vec![3], String::new())),
            other => panic!("{other}"),
        };
        let listed = all(three).await.unwrap();
        assert_eq!((listed.items, listed.is_cut), (vec![1, 2, 3], false));
        let endless = all(async |_| Ok((vec![()], "more".to_owned()))).await.unwrap();
        assert_eq!((endless.items.len(), endless.is_cut), (MAX_PAGES, true));
    }
}
