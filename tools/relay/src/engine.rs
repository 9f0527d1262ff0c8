//! Runs the relay's loop: reads a batch, delivers it, stores its dead letters, and then acknowledges it to the source.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::future::pending;
use std::time::{Duration, Instant};

use covenant_client::{UnixMillis, from_timestamp};
use covenant_fault::ConsumerPoint;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::delivery::{Delivery, Item, Retries, State};
use crate::letters::{Letters, MALFORMED, POLL};
use crate::{Batch, Error, Options, Sink, Source};

/// How long a batch may continue after a stop. If it is cut short, the next start delivers part of it again.
const STOP_GRACE: Duration = Duration::from_secs(2);
/// The pause after a batch of which nothing could be delivered or stored.
const STALLED_PAUSE: Duration = Duration::from_secs(1);

/// Delivers the source's events to the sink until `stop` completes: at least once, and in order within each subject.
///
/// # Errors
/// Any [`Error`] except [`Error::Again`] and [`Error::Reset`], after which it goes on.
pub async fn run(
    mut source: impl Source,
    sink: impl Sink,
    options: Options,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let stopped = CancellationToken::new();
    let mut relay = Relay {
        options: &options,
        stopped: &stopped,
        delivery: Delivery::new(sink, &options),
        letters: Letters::new(&options, source.is_feed()),
        remembered: HashMap::new(),
    };
    let rounds = async {
        let mut retries = Retries::default();
        while !stopped.is_cancelled() {
            match relay.round(&mut source).await {
                Ok(()) => retries = Retries::default(),
                Err(Error::Reset(why)) => tracing::info!("{why}"),
                Err(Error::Again(why)) => {
                    relay.report_stall(Some(why));
                    stopped.run_until_cancelled(sleep(retries.pause())).await;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    };
    tokio::select! {
        result = rounds => result,
        never = cancel_after(stop, &stopped) => match never {},
    }
}

async fn cancel_after(cause: impl Future<Output = ()>, token: &CancellationToken) -> Infallible {
    cause.await;
    token.cancel();
    pending().await
}

struct Relay<'a, S> {
    options: &'a Options,
    stopped: &'a CancellationToken,
    delivery: Delivery<'a, S>,
    letters: Option<Letters<'a>>,
    /// The states of an unfinished last batch, by subscription and event id. The source returns it again.
    remembered: HashMap<(u64, String), State>,
}

impl<S: Sink> Relay<'_, S> {
    async fn round(&mut self, source: &mut impl Source) -> Result<(), Error> {
        let Some(batch) = self.next_batch(source).await? else {
            return Ok(());
        };
        let subscription = batch.subscription;
        if let Some(letters) = &mut self.letters {
            letters.begin(subscription, batch.standing_by);
        }
        let mut items = self.items(batch);
        let finished_before: Vec<_> = items.iter().map(Item::is_finished).collect();
        self.options.counters.lock().oldest_unsent = oldest_unfinished(&items);

        let (halt, stopped) = (CancellationToken::new(), self.stopped);
        let grace = async {
            stopped.cancelled().await;
            sleep(STOP_GRACE).await;
        };
        self.options.counters.lock().delivering_since = Some(Instant::now());
        let settled = tokio::select! {
            settled = self.settle(&mut items, &halt) => settled,
            never = cancel_after(source.lost(), &halt) => match never {},
            never = cancel_after(grace, &halt) => match never {},
        };
        self.options.counters.lock().delivering_since = None;
        let finished: Vec<_> = items.iter().map(Item::is_finished).collect();
        self.remembered.clear();
        if finished.contains(&false) {
            let entry = |item: &Item| ((subscription, item.event.id.clone()), item.state.clone());
            self.remembered.extend(items.iter().map(entry));
        }
        self.options.counters.lock().storing_since = Some(Instant::now());
        let stored = source.done(&finished).await;
        self.options.counters.lock().storing_since = None;
        settled.and(stored)?;

        for item in items.iter().take_while(|item| item.is_finished()) {
            self.options
                .crash
                .reach(ConsumerPoint::EventAcknowledged, &item.event.id);
        }
        self.options.counters.lock().oldest_unsent = oldest_unfinished(&items);
        self.report_stall(items.iter().find_map(|item| self.why_left(item)));
        if finished.contains(&false) && finished == finished_before {
            stopped.run_until_cancelled(sleep(STALLED_PAUSE)).await;
        }
        Ok(())
    }

    /// Waits for a batch, and retries dead letters meanwhile. Returns `None` after a stop.
    async fn next_batch(&mut self, source: &mut impl Source) -> Result<Option<Batch>, Error> {
        let halt = self.stopped.child_token();
        let answered = halt.child_token();
        let read = async {
            let batch = halt.run_until_cancelled(source.next()).await.transpose();
            if batch.is_ok() { &answered } else { &halt }.cancel();
            batch
        };
        let serve = async {
            while let Some(letters) = &mut self.letters
                && answered.run_until_cancelled(sleep(POLL)).await.is_some()
            {
                match letters.serve(&self.delivery, &halt).await {
                    Err(Error::Again(why) | Error::Reset(why)) => {
                        tracing::warn!(why, "the dead letters cannot be reached")
                    }
                    result => result.inspect_err(|_| halt.cancel())?,
                }
            }
            Ok(())
        };
        let (batch, served) = tokio::join!(read, serve);
        served.and(batch)
    }

    fn items(&mut self, mut batch: Batch) -> Vec<Item> {
        let mut items = Vec::new();
        for (index, event) in batch.events.into_iter().enumerate() {
            self.options.crash.reach(ConsumerPoint::EventRead, &event.id);
            let before = self.remembered.remove(&(batch.subscription, event.id.clone()));
            let state = match (before, batch.malformed.remove(&index)) {
                // `Letters::mark` restores `Stored` if the letter still exists. If not, it was delivered or dropped.
                (Some(State::Delivered | State::Stored), _) => State::Delivered,
                (_, Some(why)) => State::Dead(format!("{MALFORMED}{why}")),
                (Some(State::Dead(_)), None) => State::Retry,
                _ => State::Unsent,
            };
            items.push(Item { event, state });
        }
        items
    }

    async fn settle(&mut self, items: &mut [Item], halt: &CancellationToken) -> Result<(), Error> {
        let Some(letters) = &mut self.letters else {
            return self.delivery.send(items, HashSet::new(), halt).await;
        };
        letters.serve(&self.delivery, halt).await?;
        let held = letters.mark(items);
        self.delivery.send(items, held, halt).await?;
        letters.store(items).await
    }

    fn why_left(&self, item: &Item) -> Option<String> {
        let id = &item.event.id;
        match (&item.state, &self.letters) {
            (State::Dead(why), None) => Some(format!(
                "event {id} stays in the outbox, because the relay has no coordinator to store it as a dead letter: {why}; fix the receiver, \
                 or remove the event"
            )),
            (State::Dead(_) | State::Waiting, Some(_)) => Some(format!(
                "the store of dead letters is full, so the relay waits at event {id}; retry or drop some with `covenant event dead`"
            )),
            _ => None,
        }
    }

    fn report_stall(&self, why: Option<String>) {
        let before = std::mem::replace(&mut self.options.counters.lock().stalled, why.clone());
        match why {
            _ if why == before => {}
            Some(why) => tracing::error!(code = "RELAY_STALLED", "{why}"),
            None => tracing::info!("the relay is no longer stalled"),
        }
    }
}

fn oldest_unfinished(items: &[Item]) -> Option<UnixMillis> {
    let unfinished = items.iter().filter(|item| !item.is_finished());
    unfinished
        .filter_map(|item| from_timestamp(&item.event.time?))
        .min()
}
