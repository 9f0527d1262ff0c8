//! What a relay delivers to.

use std::time::Duration;

use covenant_proto::v1::CommittedEvent;

/// Why a sink did not confirm an event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Undelivered {
    /// It may have arrived or not, and another attempt may succeed.
    Again {
        /// What was seen.
        why: String,
        /// The least pause that the receiver asked for.
        after: Option<Duration>,
    },
    /// No attempt can succeed until a person acts: the event becomes a dead letter with this reason.
    Refused(String),
}

/// A receiver of events. It may get an event more than once.
pub trait Sink: Send + Sync {
    /// Makes one attempt, of bounded duration. `Ok` means that the receiver has confirmed the event.
    ///
    /// Calls for different subjects overlap; those for one subject come in order.
    fn deliver(&self, event: &CommittedEvent) -> impl Future<Output = Result<(), Undelivered>> + Send;
}
