//! The demo ledger's requests and operations.

use covenant_proto::ledger::v1::*;
use prost_types::Duration;

use super::common::xid;

fn requests() {
    let _ = Operation {
        legs: vec![leg()],
        assertions: vec![assertion()],
        emit_events: false,
    };
    let _ = OpenAccountRequest {
        account: String::new(),
        currency: String::new(),
        opening_amount: 0_i64,
    };
    let _ = CloseAccountRequest {
        account: String::new(),
    };
    let _ = GetAccountRequest {
        account: String::new(),
    };
    let _ = ListAccountsRequest {
        page_size: 0_u32,
        page_token: String::new(),
        include_system: false,
    };
    let _ = ListEntriesRequest {
        account: String::new(),
        page_size: 0_u32,
        page_token: String::new(),
    };
    let _ = ListHoldsRequest {
        page_size: 0_u32,
        page_token: String::new(),
    };
    let _ = ListEffectsRequest {
        attempts: vec![attempt()],
        page_size: 0_u32,
        page_token: String::new(),
    };
    let _ = ListAuditRequest {
        from: 0_u64,
        page_size: 0_u32,
    };
    let _ = GetFiguresRequest {};
}

fn leg() -> Leg {
    Leg {
        account: String::new(),
        direction: 0_i32,
        amount: 0_i64,
        currency: String::new(),
        reservation: String::new(),
        expires_after: Some(Duration::default()),
        version: 0_u64,
    }
}

fn assertion() -> Assertion {
    Assertion {
        account: String::new(),
        at_least: 0_i64,
        currency: String::new(),
    }
}

fn attempt() -> Attempt {
    Attempt {
        xid: Some(xid()),
        transaction_id: String::new(),
    }
}
