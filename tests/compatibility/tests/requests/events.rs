//! The requests of the feed's consumers.

use covenant_proto::v1::*;
use prost_types::Timestamp;

use super::common::event;

fn requests() {
    let _ = SubscribeRequest {
        consumer: String::new(),
        filter: Some(event_filter()),
        start: Some(feed_place()),
    };
    let _ = AcknowledgeRequest {
        consumer: String::new(),
        subscription: 0_u64,
        position: 0_u64,
    };
    let _ = GetFeedRequest {};
    let _ = UpdateDeadLettersRequest {
        consumer: String::new(),
        subscription: 0_u64,
        put: vec![dead_letter()],
        delivered: vec![String::new()],
    };
    let _ = ListDeadLettersRequest {
        consumer: String::new(),
    };
    let _ = OperateFeedRequest {
        actor: String::new(),
        reason: String::new(),
        validate_only: false,
        consumer: String::new(),
        order: Some(operate_feed_order(0)),
    };
}

fn event_filter() -> EventFilter {
    EventFilter {
        types: vec![String::new()],
        subject_prefix: String::new(),
    }
}

fn feed_place_place(which: usize) -> feed_place::Place {
    match which {
        0 => feed_place::Place::Time(Timestamp::default()),
        _ => feed_place::Place::After(0_u64),
    }
}

fn feed_place() -> FeedPlace {
    FeedPlace {
        place: Some(feed_place_place(0)),
    }
}

fn committed_event() -> CommittedEvent {
    CommittedEvent {
        id: String::new(),
        position: 0_u64,
        time: Some(Timestamp::default()),
        participant: String::new(),
        event: Some(event()),
    }
}

fn dead_letter() -> DeadLetter {
    DeadLetter {
        event: Some(committed_event()),
        state: 0_i32,
        reason: String::new(),
        since: Some(Timestamp::default()),
    }
}

fn event_ids() -> EventIds {
    EventIds {
        ids: vec![String::new()],
    }
}

fn operate_feed_order(which: usize) -> operate_feed_request::Order {
    match which {
        0 => operate_feed_request::Order::Reset(feed_place()),
        1 => operate_feed_request::Order::Delete(DeleteConsumer {}),
        2 => operate_feed_request::Order::Retry(event_ids()),
        _ => operate_feed_request::Order::Drop(event_ids()),
    }
}
