//! The messages that several requests contain.

use std::collections::BTreeMap;

use bytes::Bytes;
use covenant_proto::v1::*;

pub(super) fn event() -> Event {
    Event {
        r#type: String::new(),
        subject: String::new(),
        content_type: String::new(),
        data: Bytes::new(),
        attributes: BTreeMap::from([(String::new(), String::new())]),
    }
}

pub(super) fn trace_context() -> TraceContext {
    TraceContext {
        parent: String::new(),
        state: String::new(),
    }
}

pub(super) fn xid() -> Xid {
    Xid {
        lineage_high: 0_u64,
        lineage_low: 0_u64,
        counter: 0_u64,
        bits: 0_u64,
        seq: 0_u64,
    }
}

pub(super) fn lineage() -> Lineage {
    Lineage {
        high: 0_u64,
        low: 0_u64,
    }
}

pub(super) fn incarnation() -> Incarnation {
    Incarnation {
        counter: 0_u64,
        bits: 0_u64,
    }
}

pub(super) fn floor() -> Floor {
    Floor {
        counter: 0_u64,
        seq: 0_u64,
    }
}

pub(super) fn no_reason() -> NoReason {
    NoReason {
        code: String::new(),
        detail: String::new(),
    }
}
