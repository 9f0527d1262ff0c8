//! What a relay delivers to.

use std::time::Duration;

use covenant_proto::v1::CommittedEvent;

/// Why a sink did not confirm an event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Undelivered {
    /// It may have arrived or not, and another attempt may succeed. The event may be the cause, so this uses its budget.
    Again {
        /// What was seen.
        why: String,
        /// The least pause that the receiver asked for.
        after: Option<Duration>,
    },
    /// The receiver takes no event now: it is down or overloaded, or the credentials are wrong. Tried again without end.
    Outage {
        /// What was seen.
        why: String,
        /// The least pause that the receiver asked for.
        after: Option<Duration>,
    },
    /// No attempt can succeed until a person acts: the event becomes a dead letter with this reason.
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
    /// Only for a sink at which no event can arrive without the earlier ones of its subject. Others return `None`.
    fn deliver_many(&self, _events: &[&CommittedEvent]) -> impl Future<Output = Option<usize>> + Send {
        async { None }
    }
}
