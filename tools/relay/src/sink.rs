//! Defines the `Sink` trait, to which a relay delivers events, and its errors.

use std::time::Duration;

use covenant_proto::v1::CommittedEvent;

/// Why a sink did not confirm an event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Undelivered {
    /// The event may have arrived, and a retry may succeed. The event may be the cause, so this uses its retry budget.
    Again {
        /// The error message.
        why: String,
        /// The minimum pause that the receiver requested.
        after: Option<Duration>,
    },
    /// The receiver accepts no events: it is down or overloaded, or the credentials are wrong. Retried without limit.
    Outage {
        /// The error message.
        why: String,
        /// The minimum pause that the receiver requested.
        after: Option<Duration>,
    },
    /// No attempt can succeed until an operator acts: the event becomes a dead letter with this reason.
    Refused(String),
    /// The sink is gone for good, and the relay ends with this message.
    Closed(String),
}

/// A receiver of events. It may get an event more than once.
pub trait Sink: Send + Sync {
    /// Makes one attempt, of bounded duration. `Ok` means that the receiver has confirmed the event.
    ///
    /// Calls for different subjects overlap; those for one subject come in order.
    fn deliver(&self, event: &CommittedEvent) -> impl Future<Output = Result<(), Undelivered>> + Send;

    /// Sends many events without waiting for each, and returns how many from the start are confirmed. The rest then goes
    /// through [`Sink::deliver`].
    ///
    /// Implement this only if no event can arrive without the earlier ones of its subject. Other sinks return `None`.
    fn deliver_many(&self, _events: &[&CommittedEvent]) -> impl Future<Output = Option<usize>> + Send {
        async { None }
    }
}
