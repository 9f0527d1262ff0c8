//! Shows the accounts and entries of a demo ledger.

use covenant_proto::ledger::v1;
use http::Method;
use schemars::JsonSchema;
use serde::Serialize;

use super::Paging;
use crate::call::Call;
use crate::json::values::{Time, text};
use crate::route::{Answer, Nothing, Route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(
            Method::GET,
            "/v1/accounts",
            "/covenant.ledger.v1.LedgerService/ListAccounts",
            accounts,
        )
        .named("list_accounts", "Lists the customers' accounts, sorted by name.")
        .gives(&[(200, "One page.")])
        .with_pages(),
        Route::new(
            Method::GET,
            "/v1/accounts/{account}/entries",
            "/covenant.ledger.v1.LedgerService/ListEntries",
            entries,
        )
        .named("list_entries", "Lists the entries of an account, newest first.")
        .gives(&[(200, "One page.")])
        .with_pages(),
    ]
}

/// One page of accounts.
#[derive(Serialize, JsonSchema)]
struct Accounts {
    accounts: Vec<Account>,
    /// Null on the last page.
    next_page_token: Option<String>,
}

/// An account. Amounts are in minor units.
#[derive(Serialize, JsonSchema)]
struct Account {
    account: String,
    currency: String,
    /// The sum of its entries.
    posted: i64,
    /// The debits of prepared branches.
    pending_debit: i64,
    /// The credits of prepared branches.
    pending_credit: i64,
    /// What reservations set aside.
    reserved: i64,
    /// The maximum for a new debit.
    available: i64,
    closed: bool,
    /// Rises with each transaction that changes `posted`; null if the ledger keeps no versions.
    version: Option<u64>,
}

async fn accounts(mut call: Call, paging: Paging, _: Nothing) -> Answer<Accounts> {
    let request = v1::ListAccountsRequest {
        page_size: paging.page_size.unwrap_or_default(),
        page_token: paging.page_token.unwrap_or_default(),
        include_system: false,
    };
    let page: v1::ListAccountsResponse = call.send(request).await?;
    let account = |one: v1::Account| Account {
        account: one.account,
        currency: one.currency,
        posted: one.posted,
        pending_debit: one.pending_debit,
        pending_credit: one.pending_credit,
        reserved: one.reserved,
        available: one.available,
        closed: one.closed,
        version: one.version,
    };
    let page = Accounts {
        accounts: page.accounts.into_iter().map(account).collect(),
        next_page_token: text(page.next_page_token),
    };
    Ok((200, page))
}

/// One page of entries.
#[derive(Serialize, JsonSchema)]
struct Entries {
    entries: Vec<Entry>,
    /// Null on the last page.
    next_page_token: Option<String>,
}

/// One entry of an account. Amounts are in minor units.
#[derive(Serialize, JsonSchema)]
struct Entry {
    /// The transaction that made it; null for the opening.
    transaction_id: Option<String>,
    /// Below 0 for a debit.
    amount: i64,
    currency: String,
    balance_after: i64,
    posted_at: Option<Time>,
}

async fn entries(mut call: Call, paging: Paging, _: Nothing) -> Answer<Entries> {
    let request = v1::ListEntriesRequest {
        account: call.name.clone(),
        page_size: paging.page_size.unwrap_or_default(),
        page_token: paging.page_token.unwrap_or_default(),
    };
    let page: v1::ListEntriesResponse = call.send(request).await?;
    let entry = |one: v1::Entry| Entry {
        transaction_id: text(one.transaction_id),
        amount: one.amount,
        currency: one.currency,
        balance_after: one.balance_after,
        posted_at: Time::of(one.posted_at),
    };
    let page = Entries {
        entries: page.entries.into_iter().map(entry).collect(),
        next_page_token: text(page.next_page_token),
    };
    Ok((200, page))
}
