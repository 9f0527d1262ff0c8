//! The requests of operators.

use covenant_proto::v1::*;
use prost_types::Duration;

use super::common::xid;

fn requests() {
    let _ = BackupRequest {};
    let _ = GetClusterRequest {};
    let _ = HandOverRequest {
        actor: String::new(),
        reason: String::new(),
        to: String::new(),
        term: 0_u64,
        validate_only: false,
    };
    let _ = CopyReplicaRequest {};
    let _ = GetStatusRequest {
        in_doubt_after: Some(Duration::default()),
    };
    let _ = DescribeTransactionRequest {
        transaction_id: String::new(),
    };
    let _ = FindTransactionsRequest {
        transaction_ids: vec![String::new()],
    };
    let _ = ListParticipantsRequest {
        page_size: 0_u32,
        page_token: String::new(),
        name: String::new(),
    };
    let _ = ListHeuristicsRequest {
        page_size: 0_u32,
        page_token: String::new(),
    };
    let _ = ListQuarantinedRequest {
        page_size: 0_u32,
        page_token: String::new(),
    };
    let _ = OperateRequest {
        actor: String::new(),
        reason: String::new(),
        etag: String::new(),
        validate_only: false,
        order: Some(operate_order(0)),
    };
    let _ = ListAuditRequest {
        from: 0_u64,
        page_size: 0_u32,
    };
    let _ = GetFiguresRequest {};
    let _ = ListBranchesRequest {
        page_size: 0_u32,
        page_token: String::new(),
    };
    let _ = ResolveBranchRequest {
        actor: String::new(),
        reason: String::new(),
        etag: String::new(),
        validate_only: false,
        xid: Some(xid()),
        decision: 0_i32,
    };
    let _ = ForgetBranchRequest {
        actor: String::new(),
        reason: String::new(),
        etag: String::new(),
        validate_only: false,
        xid: Some(xid()),
    };
}

fn forget_order() -> ForgetOrder {
    ForgetOrder {
        xid: Some(xid()),
        participant: String::new(),
    }
}

fn decide_order() -> DecideOrder {
    DecideOrder {
        xid: Some(xid()),
        decision: 0_i32,
        participants: vec![String::new()],
    }
}

fn drain_order() -> DrainOrder {
    DrainOrder {
        participant: String::new(),
    }
}

fn operate_order(which: usize) -> operate_request::Order {
    match which {
        0 => operate_request::Order::Abort(String::new()),
        1 => operate_request::Order::Retry(String::new()),
        2 => operate_request::Order::Pause(String::new()),
        3 => operate_request::Order::Resume(String::new()),
        4 => operate_request::Order::Forget(forget_order()),
        5 => operate_request::Order::Decide(decide_order()),
        6 => operate_request::Order::ClearSuspect(ClearSuspectOrder {}),
        7 => operate_request::Order::Drain(drain_order()),
        8 => operate_request::Order::Undrain(drain_order()),
        9 => operate_request::Order::Retire(String::new()),
        _ => operate_request::Order::Dismiss(DismissOrder {}),
    }
}
