//! The settings of a relay that do not depend on its source or sink.

use std::sync::Arc;
use std::time::Duration;

use covenant_client::Feed;
use covenant_fault::ConsumerPlan;

use crate::Counters;

/// What happens to later events of a subject that has a dead letter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnDead {
    /// They wait until it is delivered or dropped.
    HoldSubject,
    /// They overtake it.
    Continue,
}

/// The settings of [`run`](crate::run).
#[derive(Clone)]
pub struct Options {
    /// The name under which dead letters are stored.
    pub consumer: String,
    /// The coordinator that stores them. Without one, a refused event stays in its source.
    pub dead_letters: Option<Feed>,
    /// Whether a dead letter holds back later events of its subject.
    pub on_dead: OnDead,
    /// How many subjects are delivered at a time; at least 1.
    pub concurrency: usize,
    /// How long an event may fail before it becomes a dead letter. An outage of the sink does not count.
    pub retry_budget: Duration,
    /// The crash points at which the process ends, for tests.
    pub crash: ConsumerPlan,
    /// The counters that the relay updates.
    pub counters: Arc<Counters>,
}
