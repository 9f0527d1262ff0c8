//! Defines the transaction that a caller sends, and converts its times.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use covenant_proto::v1::{self, TraceContext};
use prost_types::Timestamp;

/// Milliseconds since the Unix epoch on the wall clock.
pub type UnixMillis = u64;

/// A transaction as the coordinator shows it: outcome, reason, branches, times.
pub type View = v1::Transaction;

/// A transaction to run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transaction {
    /// The caller's name for it and its idempotency key: 1 to 128 printable ASCII characters.
    pub id: String,
    /// When the caller first used this id; the same in every retry. At most 1 minute ahead of the coordinator's clock.
    pub created: UnixMillis,
    /// 1 to 128 branches, each participant at most once; their order does not matter.
    pub branches: Vec<Branch>,
    /// How long votes may take on the coordinator's clock, 1 ms to 60 s; `None`: the coordinator's default of 5 s.
    pub timeout: Option<Duration>,
    /// When to answer.
    pub wait: Wait,
    /// The caller's W3C Trace Context (`traceparent` and `tracestate`), under which the coordinator and the
    /// participants record their spans. It may differ between retries. Invalid values are ignored.
    pub trace: Option<TraceContext>,
}

impl Transaction {
    pub(crate) fn to_request(&self, events: &[v1::Event]) -> v1::ExecuteRequest {
        let wait = match self.wait {
            Wait::Decided => v1::Wait::Decided,
            Wait::Completed => v1::Wait::Completed,
        };
        let branch = |branch: &Branch| v1::Branch {
            participant: branch.participant.clone(),
            operation: branch.operation.clone(),
        };
        v1::ExecuteRequest {
            transaction_id: self.id.clone(),
            created: Some(to_timestamp(self.created)),
            branches: self.branches.iter().map(branch).collect(),
            // Saturate a duration beyond the type's range. The coordinator then refuses it and names its own bound.
            timeout: self.timeout.map(|timeout| {
                prost_types::Duration::try_from(timeout).unwrap_or(prost_types::Duration {
                    seconds: i64::MAX,
                    nanos: 0,
                })
            }),
            wait: wait.into(),
            trace: self.trace.clone(),
            events: events.to_vec(),
        }
    }
}

/// The part of a transaction at one participant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Branch {
    /// The name under which the participant joined.
    pub participant: String,
    /// The opaque payload for the participant; at most 32 KiB, and 1 MiB over all branches.
    pub operation: Bytes,
}

impl Branch {
    /// A branch from its two parts.
    pub fn new(participant: impl Into<String>, operation: impl Into<Bytes>) -> Self {
        Self {
            participant: participant.into(),
            operation: operation.into(),
        }
    }
}

/// When Execute answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Wait {
    /// As soon as the decision is durable.
    #[default]
    Decided,
    /// When every branch is resolved.
    Completed,
}

/// The wall clock; a clock before 1970 counts as 1970.
#[must_use]
pub fn unix_now() -> UnixMillis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixMillis::try_from(since.as_millis()).unwrap_or(UnixMillis::MAX)
}

/// Converts milliseconds to a protobuf timestamp.
#[must_use]
pub fn to_timestamp(millis: UnixMillis) -> Timestamp {
    covenant_proto::time::timestamp(millis)
}

/// Converts a protobuf timestamp to whole milliseconds; `None` before 1970 or out of range.
#[must_use]
pub fn from_timestamp(timestamp: &Timestamp) -> Option<UnixMillis> {
    covenant_proto::time::millis(Some(*timestamp))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_survive_the_wire_in_milliseconds() {
        for millis in [0, 1, 999, 1_000, 1_796_076_000_123] {
            assert_eq!(from_timestamp(&to_timestamp(millis)), Some(millis));
        }
        for seconds in [-1, i64::MAX] {
            assert_eq!(from_timestamp(&Timestamp { seconds, nanos: 0 }), None);
        }
    }
}
