//! Stores a consumer's dead letters at the coordinator, and delivers those that an operator has released.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use covenant_client::{Feed, RefusalKind};
use covenant_fault::ConsumerPoint;
use covenant_proto::v1::{DeadLetter, DeadLetterState, UpdateDeadLettersRequest};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cloudevents::content;
use crate::delivery::{Delivery, Item, State};
use crate::feed::CALL_TIMEOUT;
use crate::{Error, Options, Sink};

/// How often the coordinator is asked for admin commands while there are letters.
pub(crate) const POLL: Duration = Duration::from_millis(500);
/// Begins the stored reason of a letter that holds no event, and so can never be sent again. It must not be reworded.
pub(crate) const MALFORMED: &str = "not a valid event: ";
/// This many letters of the maximum size fit into one request.
const LETTERS_PER_CALL: usize = 24;
const STORE_BOUNDS: [&str; 3] = ["MAX_LETTERS", "MAX_LETTER_BYTES", "MAX_ALL_LETTER_BYTES"];

pub(crate) struct Letters<'a> {
    feed: &'a Feed,
    options: &'a Options,
    subscription: u64,
    standing_by: bool,
    reads_feed: bool,
    known: Vec<DeadLetter>,
    /// When `known` was read; `None` if it may have changed since.
    listed: Option<Instant>,
}

impl<'a> Letters<'a> {
    pub(crate) fn new(options: &'a Options, reads_feed: bool) -> Option<Self> {
        let feed = options.dead_letters.as_ref()?;
        Some(Self {
            feed,
            options,
            subscription: 0,
            standing_by: false,
            reads_feed,
            known: Vec::new(),
            listed: None,
        })
    }

    /// Rereads the letters if the subscription is new or absent, because another process may have stored some.
    pub(crate) fn begin(&mut self, subscription: u64, standing_by: bool) {
        self.standing_by = standing_by;
        if subscription == 0 || subscription != self.subscription {
            (self.subscription, self.listed) = (subscription, None);
        }
    }

    /// Reads the letters if it is time, and delivers those that are to be retried or no longer have to wait.
    pub(crate) async fn serve(
        &mut self,
        delivery: &Delivery<'_, impl Sink>,
        halt: &CancellationToken,
    ) -> Result<(), Error> {
        if self.standing_by
            || self
                .listed
                .is_some_and(|at| self.known.is_empty() || at.elapsed() < POLL)
        {
            return Ok(());
        }
        self.list().await?;
        let mut items: Vec<_> = self.known.iter().map(item).collect();
        let halt = halt.child_token();
        tokio::select! {
            sent = delivery.send(&mut items, HashSet::new(), &halt) => sent?,
            never = self.halt_when_letters_change(&halt) => match never {},
        }
        let delivered = items.iter().filter(|item| item.state == State::Delivered);
        self.update(Vec::new(), delivered.map(|item| item.event.id.clone()).collect())
            .await?;
        items.retain(|item| matches!(item.state, State::Dead(_)));
        if !items.is_empty() {
            // A letter that an operator dropped during its attempt must not be stored again.
            self.list().await?;
            let events = self.known.iter().flat_map(|one| &one.event);
            let kept: HashSet<_> = events.map(|event| &event.id).collect();
            items.retain(|item| kept.contains(&item.event.id));
            self.store(&mut items).await?;
        }
        if self.listed.is_none() || halt.is_cancelled() {
            self.list().await?;
        }
        Ok(())
    }

    /// Cancels `halt` when the letters change, because an operator may drop one during a long outage of the sink.
    async fn halt_when_letters_change(&self, halt: &CancellationToken) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(POLL).await;
            if self.own().await.is_ok_and(|letters| letters != self.known) {
                halt.cancel();
            }
        }
    }

    /// Marks the items that are letters already, and returns the subjects of all other letters.
    pub(crate) fn mark(&self, items: &mut [Item]) -> HashSet<String> {
        let known = self.known.iter().flat_map(|letter| &letter.event);
        let ids: HashMap<_, _> = known.clone().map(|one| (&one.id, &one.event)).collect();
        let mut marked = HashSet::new();
        for item in items.iter_mut().filter(|item| ids.contains_key(&item.event.id)) {
            if *ids[&item.event.id] == item.event.event {
                item.state = State::Stored;
            } else if !matches!(item.state, State::Dead(_)) {
                // A service may emit a corrected event under the id of the one that was refused.
                item.state = State::Dead(
                    "the event arrived again with different content, which replaced the earlier content"
                        .into(),
                );
            }
            marked.insert(&item.event.id);
        }
        let others = known.filter(|event| !marked.contains(&event.id));
        others.map(|event| content(event).subject.clone()).collect()
    }

    /// Stores the dead and waiting items in order, as far as there is room.
    pub(crate) async fn store(&mut self, items: &mut [Item]) -> Result<(), Error> {
        let is_new = |item: &&mut Item| matches!(item.state, State::Dead(_) | State::Waiting);
        for size in [LETTERS_PER_CALL, 1] {
            let mut new: Vec<_> = items.iter_mut().filter(is_new).collect();
            for chunk in new.chunks_mut(size) {
                if !self
                    .update(chunk.iter().map(|item| letter(item)).collect(), Vec::new())
                    .await?
                {
                    break;
                }
                chunk.iter_mut().for_each(|item| item.state = State::Stored);
            }
        }
        Ok(())
    }

    /// If an outbox relay and a feed relay share a consumer name, neither may deliver the other's letters.
    async fn own(&self) -> Result<Vec<DeadLetter>, Error> {
        let mut letters = self
            .feed
            .dead_letters(&self.options.consumer, CALL_TIMEOUT)
            .await?;
        letters.retain(|letter| {
            letter.event.as_ref().is_some_and(|event| event.position > 0) == self.reads_feed
        });
        Ok(letters)
    }

    async fn list(&mut self) -> Result<(), Error> {
        self.known = self.own().await?;
        self.listed = Some(Instant::now());
        self.options.counters.lock().dead_letters = self.known.len();
        Ok(())
    }

    /// Returns false if the store is full.
    async fn update(&mut self, put: Vec<DeadLetter>, delivered: Vec<String>) -> Result<bool, Error> {
        if put.is_empty() && delivered.is_empty() {
            return Ok(true);
        }
        self.listed = None;
        let request = UpdateDeadLettersRequest {
            consumer: self.options.consumer.clone(),
            subscription: self.subscription,
            put,
            delivered,
        };
        match self.feed.update_dead_letters(&request, CALL_TIMEOUT).await {
            Err(covenant_client::Error::Refused(refusal)) if matches!(&refusal.kind, RefusalKind::ResourceExhausted { bound, .. } if STORE_BOUNDS.contains(&&**bound)) =>
            {
                return Ok(false);
            }
            result => result?,
        }
        for letter in &request.put {
            let event = letter.event.as_ref().map_or("", |event| &event.id);
            self.options.crash.reach(ConsumerPoint::LetterStored, event);
            if letter.state() == DeadLetterState::Dead {
                tracing::error!(
                    event,
                    why = letter.reason,
                    "stored as a dead letter; see `covenant event dead list`"
                );
            }
        }
        Ok(true)
    }
}

fn item(letter: &DeadLetter) -> Item {
    let state = match letter.state() {
        DeadLetterState::Retry if letter.reason.starts_with(MALFORMED) => State::Dead(letter.reason.clone()),
        DeadLetterState::Retry => State::Retry,
        DeadLetterState::Waiting => State::Unsent,
        DeadLetterState::Dead | DeadLetterState::Unspecified => State::Stored,
    };
    let event = letter.event.clone().unwrap_or_default();
    Item { event, state }
}

fn letter(item: &Item) -> DeadLetter {
    let (state, reason) = match &item.state {
        State::Dead(why) => (DeadLetterState::Dead, why.as_str()),
        _ => (
            DeadLetterState::Waiting,
            "an earlier event of this subject is a dead letter",
        ),
    };
    DeadLetter {
        event: Some(item.event.clone()),
        state: state.into(),
        reason: reason.to_owned(),
        since: None,
    }
}
