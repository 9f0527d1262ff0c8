//! Defines the `Source` trait, from which a relay reads events, and the relay's errors.

use std::collections::BTreeMap;
use std::sync::Arc;

use covenant_monitor::Report;
use covenant_proto::v1::CommittedEvent;

/// Adds metrics to a report. It is called for each scrape, and must not block.
pub type Metrics = Arc<dyn Fn(&mut Report) + Send + Sync>;

/// A temporary or permanent failure of a relay.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The relay logs it, pauses, and calls [`Source::next`] again.
    #[error("{0}")]
    Again(String),
    /// An operator has moved the consumer. The relay calls [`Source::next`] again at once.
    #[error("{0}")]
    Reset(String),
    /// The relay ends: an operator must act.
    #[error("{message}")]
    Fatal {
        /// The error code, which `covenant explain` describes.
        code: &'static str,
        /// What happened, and how to fix it.
        message: String,
    },
    /// The relay ends with the coordinator's answer, such as a take-over or a gap.
    #[error(transparent)]
    Coordinator(covenant_client::Error),
}

impl From<covenant_client::Error> for Error {
    fn from(error: covenant_client::Error) -> Self {
        use covenant_client::Error::{NeverSent, Refused, Unanswered};
        match &error {
            NeverSent { .. } | Unanswered { .. } => Self::Again(error.to_string()),
            Refused(refusal) if refusal.reason == "CONSUMER_RESET" => Self::Reset(error.to_string()),
            Refused(refusal) if refusal.is_transient() || refusal.reason == "SUBSCRIPTION_ENDED" => {
                Self::Again(error.to_string())
            }
            Refused(refusal) if refusal.is_unauthenticated() => Self::Again(error.to_string()),
            _ => Self::Coordinator(error),
        }
    }
}

/// Events that were read together.
#[derive(Clone, Default, Debug)]
pub struct Batch {
    /// Whether another relay reads this source, and so also handles its dead letters.
    pub standing_by: bool,
    /// In order within each subject. The source bounds their number.
    pub events: Vec<CommittedEvent>,
    /// The indexes of placeholders in `events`, each with the reason why the original is not a valid event.
    /// Placeholders become dead letters without an attempt, so they must fit the bounds of an event.
    pub malformed: BTreeMap<usize, String>,
    /// The subscription of the feed; 0 from any other source.
    pub subscription: u64,
}

/// A durable queue of events. Each `next` that succeeds is followed by one `done`.
pub trait Source: Send {
    /// Whether this is the coordinator's feed. Only its events have positions.
    fn is_feed(&self) -> bool {
        false
    }

    /// The `source` attribute of its CloudEvents: a URI reference that is the same after a restart.
    fn uri(&self) -> String;

    /// Waits for the oldest events that are not done, connecting if needed. The future is dropped only when the relay
    /// ends. A batch may be empty. After an error, return one at once, because that clears the alert.
    fn next(&mut self) -> impl Future<Output = Result<Batch, Error>> + Send;

    /// Stores durably which events of the last batch are delivered or dead letters; `finished` has one entry for each.
    ///
    /// `next` must return the others again. A source that only has a position moves it no further than the first `false`.
    fn done(&mut self, finished: &[bool]) -> impl Future<Output = Result<(), Error>> + Send;

    /// Completes when another reader has taken over the last batch. It is polled during the delivery, then dropped.
    fn lost(&mut self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// The source's own metrics.
    fn metrics(&self) -> Option<Metrics> {
        None
    }
}
