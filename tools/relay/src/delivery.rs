//! Delivers events to a sink, subjects concurrently and each in order, and decides when one becomes a dead letter.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use covenant_fault::ConsumerPoint;
use covenant_proto::v1::CommittedEvent;
use covenant_rules::Backoff;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::cloudevents::content;
use crate::{Error, OnDead, Options, Sink, Undelivered};

const BACKOFF: Backoff = Backoff {
    base_ms: 100,
    cap_ms: 10_000,
};
/// The maximum pause that a receiver can request.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// After this many dead letters in a row, the sink is suspected rather than the events: many receivers answer a wrong
/// signature as they answer a bad event.
const MAX_DEAD_IN_A_ROW: u32 = 16;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum State {
    Unsent,
    /// It was given up before, and gets one more attempt.
    Retry,
    Delivered,
    /// Given up for this reason, and not stored yet.
    Dead(String),
    /// Behind a dead letter of its subject, and not stored yet.
    Waiting,
    /// Stored as a dead letter at the coordinator.
    Stored,
}

pub(crate) struct Item {
    pub(crate) event: CommittedEvent,
    pub(crate) state: State,
}

impl Item {
    pub(crate) fn is_finished(&self) -> bool {
        matches!(self.state, State::Delivered | State::Stored)
    }
}

/// The sink's recent results, to tell a bad event from a bad sink.
#[derive(Default)]
struct History {
    last_delivery: Option<Instant>,
    last_dead: Option<Instant>,
    dead_in_a_row: u32,
}

pub(crate) struct Delivery<'a, S> {
    sink: S,
    options: &'a Options,
    history: Mutex<History>,
}

impl<'a, S: Sink> Delivery<'a, S> {
    pub(crate) fn new(sink: S, options: &'a Options) -> Self {
        let history = Mutex::default();
        Self {
            sink,
            options,
            history,
        }
    }

    /// Delivers or gives up each item that is due. `held` are the subjects with an earlier dead letter.
    ///
    /// After `halt`, no attempt begins. Running ones are completed, because a sink may have a result to record.
    pub(crate) async fn send(
        &self,
        items: &mut [Item],
        mut held: HashSet<String>,
        halt: &CancellationToken,
    ) -> Result<(), Error> {
        let mut due = Vec::new();
        for item in items {
            let subject = &content(&item.event).subject;
            match item.state {
                State::Delivered => {}
                State::Dead(_) | State::Waiting | State::Stored => _ = held.insert(subject.clone()),
                _ if self.holds() && held.contains(subject) => item.state = State::Waiting,
                State::Unsent | State::Retry => due.push(item),
            }
        }
        let events: Vec<_> = due.iter().map(|item| &item.event).collect();
        if !events.is_empty()
            && let Some(confirmed) = self.sink.deliver_many(&events).await
        {
            self.options.counters.lock().attempts += events.len() as u64;
            due.drain(..confirmed).for_each(|item| self.delivered(item));
        }
        let mut subjects = BTreeMap::<_, Vec<_>>::new();
        for item in due {
            subjects
                .entry(content(&item.event).subject.clone())
                .or_default()
                .push(item);
        }
        let subjects = stream::iter(subjects.into_values()).map(Ok);
        subjects
            .try_for_each_concurrent(self.options.concurrency, |items| self.send_subject(items, halt))
            .await?;
        self.options.counters.lock().failing = None;
        Ok(())
    }

    async fn send_subject(&self, items: Vec<&mut Item>, halt: &CancellationToken) -> Result<(), Error> {
        let mut is_held = false;
        for item in items {
            if is_held {
                item.state = State::Waiting;
            } else {
                self.send_one(item, halt).await?;
                is_held = self.holds() && matches!(item.state, State::Dead(_));
            }
        }
        Ok(())
    }

    async fn send_one(&self, item: &mut Item, halt: &CancellationToken) -> Result<(), Error> {
        let (mut retries, mut failing_since) = (Retries::default(), None);
        while !halt.is_cancelled() {
            self.options.counters.lock().attempts += 1;
            let Err(failure) = self.sink.deliver(&item.event).await else {
                self.delivered(item);
                break;
            };
            let since = *failing_since.get_or_insert_with(Instant::now);
            let gives_up = |is_refused| item.state == State::Retry || self.gives_up(since, is_refused);
            let (why, after, is_dead) = match failure {
                Undelivered::Refused(why) => (why, None, gives_up(true)),
                Undelivered::Again { why, after } => (why, after, gives_up(false)),
                Undelivered::Outage { why, after } => {
                    failing_since = None;
                    (why, after, false)
                }
                Undelivered::Closed(message) => {
                    return Err(Error::Fatal {
                        code: "SINK_CLOSED",
                        message,
                    });
                }
            };
            if is_dead {
                item.state = State::Dead(why);
                break;
            }
            let before = self.options.counters.lock().fail(why.clone());
            if before.as_ref() != Some(&why) {
                tracing::warn!(
                    event = item.event.id,
                    why,
                    retry_after = after.map(|pause| pause.as_secs()),
                    "not delivered; trying again"
                );
            }
            let pause = retries.pause() + after.unwrap_or_default().min(MAX_RETRY_AFTER);
            halt.run_until_cancelled(sleep(pause)).await;
        }
        Ok(())
    }

    /// Whether to make a failing event a dead letter. While the sink accepts nothing, one event per retry budget is
    /// still given up, so that one bad event cannot stop the relay.
    fn gives_up(&self, failing_since: Instant, is_refused: bool) -> bool {
        let mut history = self.history();
        let is_spent = |since: Instant| since.elapsed() >= self.options.retry_budget;
        let is_credible = history.dead_in_a_row < MAX_DEAD_IN_A_ROW || self.options.dead_letters.is_none();
        let others_pass = history.last_delivery > Some(failing_since);
        let gives_up = (is_refused && is_credible)
            || (is_spent(failing_since) && (others_pass || history.last_dead.is_none_or(is_spent)));
        if gives_up {
            history.dead_in_a_row += 1;
            history.last_dead = Some(Instant::now());
        }
        gives_up
    }

    fn delivered(&self, item: &mut Item) {
        self.options
            .crash
            .reach(ConsumerPoint::EventPublished, &item.event.id);
        item.state = State::Delivered;
        *self.history() = History {
            last_delivery: Some(Instant::now()),
            ..History::default()
        };
        let mut figures = self.options.counters.lock();
        figures.deliveries += 1;
        figures.failing = None;
        figures.delivering_since = figures.delivering_since.map(|_| std::time::Instant::now());
    }

    fn holds(&self) -> bool {
        self.options.on_dead == OnDead::HoldSubject
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Counts the failures in a row, and gives the pause after each.
#[derive(Default)]
pub(crate) struct Retries(u32);

impl Retries {
    pub(crate) fn pause(&mut self) -> Duration {
        let pause = BACKOFF.random_pause(self.0, fastrand::u64(..));
        self.0 = self.0.saturating_add(1);
        pause
    }
}
