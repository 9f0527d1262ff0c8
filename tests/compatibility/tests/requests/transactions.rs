//! The requests of callers.

use bytes::Bytes;
use covenant_proto::v1::*;
use prost_types::{Duration, Timestamp};

use super::common::{event, trace_context};

fn requests() {
    let _ = ExecuteRequest {
        transaction_id: String::new(),
        created: Some(Timestamp::default()),
        branches: vec![branch()],
        timeout: Some(Duration::default()),
        wait: 0_i32,
        trace: Some(trace_context()),
        events: vec![event()],
    };
    let _ = ExecuteManyRequest {
        calls: vec![numbered_call()],
        left: vec![0_u64],
    };
    let _ = GetTransactionRequest {
        transaction_id: String::new(),
        created: Some(Timestamp::default()),
    };
    let _ = ListTransactionsRequest {
        state: 0_i32,
        page_size: 0_u32,
        page_token: String::new(),
        participant: String::new(),
        older_than: Some(Duration::default()),
        reason: String::new(),
        id_prefix: String::new(),
        id_contains: String::new(),
    };
    let _ = WatchTransactionsRequest {
        transaction_id: String::new(),
    };
    let _ = AbortTransactionRequest {
        transaction_id: String::new(),
        created: Some(Timestamp::default()),
    };
}

fn branch() -> Branch {
    Branch {
        participant: String::new(),
        operation: Bytes::new(),
    }
}

fn execute_request() -> ExecuteRequest {
    ExecuteRequest {
        transaction_id: String::new(),
        created: Some(Timestamp::default()),
        branches: vec![branch()],
        timeout: Some(Duration::default()),
        wait: 0_i32,
        trace: Some(trace_context()),
        events: vec![event()],
    }
}

fn numbered_call() -> NumberedCall {
    NumberedCall {
        number: 0_u64,
        execute: Some(execute_request()),
    }
}
