//! Encodes operations for the demo ledger, and reads its accounts.

use std::time::Duration;

use covenant_client::{Error, Link, bounded};
use covenant_proto::ledger::v1::ledger_service_client::LedgerServiceClient;
use covenant_proto::ledger::v1::{Account, Assertion, Direction, Leg, ListAccountsRequest, Operation};
use prost::Message;

pub(crate) const CURRENCY: &str = "THB";

/// How long the request for one page of accounts is retried.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

const PAGE_SIZE: u32 = 1_000;
const MAX_PAGES: usize = 1_000;

/// An operation that adds each amount, in minor units, to its account. A negative amount is a debit.
pub(crate) fn post(amounts: &[(&str, i64)]) -> Vec<u8> {
    let mut operation = Operation::default();
    for &(account, amount) in amounts {
        let direction = if amount < 0 {
            Direction::Debit
        } else {
            Direction::Credit
        };
        operation.legs.push(Leg {
            account: account.into(),
            direction: direction.into(),
            amount: amount.abs(),
            currency: CURRENCY.into(),
            ..Leg::default()
        });
    }
    operation.encode_to_vec()
}

/// An operation that only reads the account, so the ledger votes READ_ONLY.
pub(crate) fn read(account: &str) -> Vec<u8> {
    let mut operation = Operation::default();
    operation.assertions.push(Assertion {
        account: account.into(),
        at_least: 0,
        currency: CURRENCY.into(),
    });
    operation.encode_to_vec()
}

/// The ledger's accounts, up to `MAX_PAGES` pages of them.
pub(crate) async fn accounts(link: &Link) -> Result<Vec<Account>, Error> {
    let mut accounts = Vec::new();
    let mut request = ListAccountsRequest {
        page_size: PAGE_SIZE,
        ..Default::default()
    };
    for _ in 0..MAX_PAGES {
        let call = async |channel, until| {
            let mut service = LedgerServiceClient::new(channel);
            service.list_accounts(bounded(request.clone(), until)).await
        };
        let page = link.ask(READ_TIMEOUT, call).await?.into_inner();
        accounts.extend(page.accounts);
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    Ok(accounts)
}
