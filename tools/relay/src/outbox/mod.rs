//! Reads the outbox in a service's own database: a table in PostgreSQL or SQLite, or a logical slot of PostgreSQL.
//!
//! One relay at a time holds an outbox's lock, so that subjects stay in order. Others stand by.

mod postgres;
mod queue;
mod slot;
mod sqlite;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use covenant_proto::events::{self, MAX_EVENTS_BYTES};
use covenant_proto::v1::{CommittedEvent, Event};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
pub use queue::QueueSource;
pub use slot::SlotSource;
use tokio::time::Instant;

use crate::{Batch, Error, Metrics};

const BATCH_EVENTS: usize = 256;
/// The pause after a read that found nothing.
const IDLE_PAUSE: Duration = Duration::from_millis(100);
/// How often the backlog is measured.
const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// How much of a malformed row its dead letter keeps.
const KEPT_BYTES: usize = MAX_EVENTS_BYTES - 512;
const STANDING_BY: &str = "another relay reads this outbox; standing by until it ends";
const NO_TABLE: &str = "the database has no table covenant_outbox; the service must call create_tables";

/// The events' `source` attribute. It names no host, so that it survives a fail-over.
fn uri(database: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-');
    format!("/outbox/{}", utf8_percent_encode(database, ESCAPED))
}

fn unusable(why: impl ToString) -> Error {
    Error::Fatal {
        code: "OUTBOX_UNUSABLE",
        message: why.to_string(),
    }
}

/// An event, or the stand-in for a malformed row or message.
#[derive(Clone)]
struct Entry {
    event: CommittedEvent,
    malformed: Option<String>,
}

impl Entry {
    /// Checks what was `decoded` from `raw`. `place` is unique in the outbox, and names the stand-in.
    fn new(place: &str, raw: &[u8], decoded: Result<CommittedEvent, String>) -> Self {
        let checked = decoded.and_then(|found| {
            covenant_outbox::check_event_id(&found.id).map_err(|error| error.to_string())?;
            events::check(&[found.event.clone().unwrap_or_default()])
                .map_err(|why| format!("{}: {why}", found.id))?;
            Ok(found)
        });
        let kept = &raw[..raw.len().min(KEPT_BYTES)];
        let cut = if kept.len() < raw.len() {
            " (only its beginning is kept)"
        } else {
            ""
        };
        let malformed = checked
            .as_ref()
            .err()
            .map(|why| format!("{place} is not a valid event{cut}: {why}"));
        let event = checked.unwrap_or_else(|_| CommittedEvent {
            id: format!("malformed-{place}/1"),
            time: Some(SystemTime::now().into()),
            event: Some(Event {
                r#type: "covenant.Malformed".into(),
                subject: format!("malformed-{place}"),
                data: kept.to_vec().into(),
                ..Event::default()
            }),
            ..CommittedEvent::default()
        });
        Self { event, malformed }
    }

    fn add_to(self, batch: &mut Batch) {
        batch
            .malformed
            .extend(self.malformed.map(|why| (batch.events.len(), why)));
        batch.events.push(self.event);
    }
}

/// The last measured backlog, and when it was measured.
#[derive(Clone, Default)]
struct Backlog(Arc<Mutex<Option<(i64, Instant)>>>);

impl Backlog {
    fn set(&self, value: i64) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((value, Instant::now()));
    }

    fn get(&self) -> Option<(i64, Instant)> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_due(&self) -> bool {
        self.get().is_none_or(|(_, at)| at.elapsed() >= MEASURE_EVERY)
    }

    fn gauge(&self, name: &'static str, help: &'static str) -> Metrics {
        let backlog = self.clone();
        Arc::new(move |report| report.gauge(name, help, backlog.get().map(|(value, _)| value as f64)))
    }
}
