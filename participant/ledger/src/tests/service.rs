//! The gRPC service: its answers, its pages, its refusals.

use covenant_codec::ids;
use covenant_proto::ledger::v1 as proto;
use covenant_proto::ledger::v1::ledger_service_server::LedgerService as _;
use tonic::{Request, Response, Status};
use tonic_types::StatusExt;

use super::support::*;
use crate::{LedgerService, MAX_ACCOUNTS, MAX_ATTEMPTS, OpenRefusal};

async fn service() -> (LedgerService, Ledger) {
    let (ledger, _) = ledger().await;
    (LedgerService::new(ledger.clone()), ledger)
}

/// The response, or the code and the reason of the refusal.
fn answer<T>(answer: Result<Response<T>, Status>) -> Result<T, String> {
    answer.map(Response::into_inner).map_err(|status| {
        let info = status.get_details_error_info().unwrap();
        assert!(info.domain == "covenant" && !status.message().is_empty());
        format!("{:?} {}", status.code(), info.reason)
    })
}

/// All pages of a list, each with its items as text.
async fn pages<T>(
    page: impl AsyncFn(String) -> (Vec<T>, String),
    show: impl Fn(&T) -> String,
) -> Vec<String> {
    let (mut pages, mut token) = (Vec::new(), String::new());
    while pages.is_empty() || !token.is_empty() {
        let (items, next) = page(token).await;
        pages.push(items.iter().map(&show).collect::<Vec<_>>().join(", "));
        token = next;
    }
    pages
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_are_opened_once_shown_and_closed() {
    let (service, _) = service().await;
    for (account, currency, opening_amount, expected) in [
        ("dave", "USD", 0, Ok(true)),
        ("dave", "USD", 7, Ok(false)),
        ("", "THB", 0, Err("InvalidArgument INVALID_ACCOUNT_NAME")),
        ("a/b", "THB", 0, Err("InvalidArgument INVALID_ACCOUNT_NAME")),
        ("@me", "THB", 0, Err("InvalidArgument INVALID_ACCOUNT_NAME")),
        ("eve", "baht", 0, Err("InvalidArgument INVALID_CURRENCY")),
        ("eve", "THB", -1, Err("InvalidArgument AMOUNT_NEGATIVE")),
        ("eve", "THB", i64::MAX, Err("FailedPrecondition OVERFLOW")),
        ("alice", "USD", 0, Err("AlreadyExists ACCOUNT_EXISTS")),
    ] {
        let request = Request::new(proto::OpenAccountRequest {
            account: account.into(),
            currency: currency.into(),
            opening_amount,
        });
        let opened = answer(service.open_account(request).await).map(|one| one.opened);
        assert_eq!(opened, expected.map_err(String::from));
    }
    let missing = "NotFound ACCOUNT_NOT_FOUND";
    for (name, available, closed) in [
        ("alice", Ok(500), Err("FailedPrecondition ACCOUNT_NOT_EMPTY")),
        ("@opening:THB", Ok(-600), Err(missing)),
        ("nobody", Err(missing), Err(missing)),
        ("dave", Ok(0), Ok(true)),
    ] {
        let get = Request::new(proto::GetAccountRequest { account: name.into() });
        let got = answer(service.get_account(get).await).map(|one| one.account.unwrap().available);
        assert_eq!(got, available.map_err(String::from));
        let close = Request::new(proto::CloseAccountRequest { account: name.into() });
        let got = answer(service.close_account(close).await).map(|one| one.account.unwrap().closed);
        assert_eq!(got, closed.map_err(String::from));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_are_listed_page_by_page() {
    let (service, _) = service().await;
    let all = vec!["@clearing:THB, @opening:THB, alice", "bob, carol"];
    for (include_system, expected) in [(true, all), (false, vec!["alice, bob, carol"])] {
        let page = async |page_token| {
            let request = Request::new(proto::ListAccountsRequest {
                page_size: 3,
                page_token,
                include_system,
            });
            let page = answer(service.list_accounts(request).await).unwrap();
            (page.accounts, page.next_page_token)
        };
        assert_eq!(pages(page, |one| one.account.clone()).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_are_listed_newest_first_page_by_page() {
    let (service, ledger) = service().await;
    run(&ledger, 1, "alice-10").await;
    run(&ledger, 2, "alice-10").await;
    let list = async |account: &str, page_size, page_token| {
        let request = Request::new(proto::ListEntriesRequest {
            account: account.into(),
            page_size,
            page_token,
        });
        answer(service.list_entries(request).await).map(|page| (page.entries, page.next_page_token))
    };
    let show = |one: &proto::Entry| {
        let is_opening = one.transaction_id.is_empty();
        assert_eq!([one.held_for.is_none(), one.xid.is_none()], [is_opening; 2]);
        format!("{} {} {}", one.transaction_id, one.amount, one.balance_after)
    };
    let listed = pages(async |token| list("alice", 2, token).await.unwrap(), show).await;
    assert_eq!(listed, ["T2 -10 480, T1 -10 490", " 500 500"]);
    let refused = async |account, size, token: &str| list(account, size, token.into()).await.unwrap_err();
    says(refused("nobody", 0, "").await, "NotFound ACCOUNT_NOT_FOUND");
    says(refused("alice", 1001, "").await, "INVALID_PAGE_SIZE");
    // Entry 1 is carol's.
    for token in ["x", "1", "99", &"9".repeat(257)] {
        says(
            refused("alice", 0, token).await,
            "InvalidArgument INVALID_PAGE_TOKEN",
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn holds_are_listed_oldest_first_page_by_page() {
    let (service, ledger) = service().await;
    prepare(&ledger, 1, "alice-10 carol>20").await;
    prepare(&ledger, 2, "alice-5 bob+5").await;
    let page = async |page_token| {
        let request = Request::new(proto::ListHoldsRequest {
            page_size: 2,
            page_token,
        });
        let page = answer(service.list_holds(request).await).unwrap();
        (page.holds, page.next_page_token)
    };
    let show = |one: &proto::Hold| {
        let (id, amount) = (&one.transaction_id, one.at_least.unwrap_or(one.amount));
        format!("{id} {} {:?} {amount}", one.account, one.direction())
    };
    let expected = [
        "T1 @clearing:THB Credit 10, T1 alice Debit 10",
        "T1 carol Unspecified 20, T2 alice Debit 5",
        "T2 bob Credit 5",
    ];
    assert_eq!(pages(page, show).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn effects_are_whole_and_what_was_aborted_by_hand_is_shown_apart() {
    let (service, ledger) = service().await;
    run(&ledger, 1, "alice-10").await;
    run(&ledger, 2, "alice-10").await;
    prepare(&ledger, 3, "alice-10").await;
    ledger.resolve(xid(3), Decision::Abort, by()).await.unwrap();
    let ask = async |attempts: &[(u64, &str)], page_token: &str| {
        let attempt = |&(seq, id): &(u64, &str)| proto::Attempt {
            xid: Some(ids::xid(xid(seq))),
            transaction_id: id.into(),
        };
        let request = Request::new(proto::ListEffectsRequest {
            attempts: attempts.iter().map(attempt).collect(),
            page_size: 1,
            page_token: page_token.into(),
        });
        answer(service.list_effects(request).await)
    };
    let is_only = |effects: &[proto::Effect], seq| {
        assert_eq!((effects.len(), effects[0].xid), (1, Some(ids::xid(xid(seq)))));
        let moved = effects[0].movements.iter();
        let moved = moved.map(|one| (&*one.account, &*one.currency, one.amount));
        assert!(moved.eq([("@clearing:THB", "THB", 10), ("alice", "THB", -10)]));
    };
    let first = ask(&[], "").await.unwrap();
    is_only(&first.effects, 2);
    is_only(&ask(&[], &first.next_page_token).await.unwrap().effects, 1);
    // Asking for another attempt of T1 finds the one that took effect.
    let found = ask(&[(8, "T1"), (3, "T3"), (9, "T9")], "").await.unwrap();
    is_only(&found.effects, 1);
    is_only(&found.withheld, 3);
    let many = [(1, "T1"); MAX_ATTEMPTS + 1];
    says(ask(&many, "").await.unwrap_err(), "INVALID_ATTEMPTS");
    says(ask(&[], "12345").await.unwrap_err(), "INVALID_PAGE_TOKEN");
}

#[test]
fn a_bound_that_is_reached_is_named_with_its_value() {
    let status = Status::from(Error::Open(OpenRefusal::TooMany(MAX_ACCOUNTS)));
    let metadata = status.get_details_error_info().unwrap().metadata;
    assert_eq!(metadata["bound"], "MAX_ACCOUNTS");
    assert_eq!(metadata["value"], MAX_ACCOUNTS.to_string());
    says(
        answer::<()>(Err(status)).unwrap_err(),
        "ResourceExhausted MAX_ACCOUNTS",
    );
}
