//! Limits the rate of retries for each participant or service, so that an outage causes no retry storm (G6).
//!
//! Each has a queue, which releases one due retry per interval, and one more for every retry that got a definite
//! answer. So it is slow during an outage, and empties quickly afterwards.

use std::collections::{BTreeMap, BTreeSet};

use covenant_rules::{Millis, UnixMillis};

use crate::SagaId;

/// The end of a run's backoff, the saga's id, and the run's index.
pub(crate) type Retry = (UnixMillis, SagaId, usize);

#[derive(Clone, Debug, Default)]
struct Queue {
    retries: BTreeSet<Retry>,
    /// Before this time, a retry is released only if `earned` is above 0.
    closed_until: UnixMillis,
    earned: usize,
}

impl Queue {
    /// When the queue next needs attention: to release a retry or, if it is empty, to be removed.
    fn due(&self) -> UnixMillis {
        match self.retries.first() {
            Some((at, ..)) if self.earned > 0 => *at,
            Some((at, ..)) => self.closed_until.max(*at),
            None => self.closed_until,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Budgets {
    queues: BTreeMap<String, Queue>,
    by_due: BTreeSet<(UnixMillis, String)>,
}

impl Budgets {
    fn edit<T>(&mut self, name: &str, change: impl FnOnce(&mut Queue) -> T) -> T {
        let queue = self.queues.entry(name.to_owned()).or_default();
        self.by_due.remove(&(queue.due(), name.to_owned()));
        let result = change(queue);
        queue.earned = queue.earned.min(queue.retries.len());
        self.by_due.insert((queue.due(), name.to_owned()));
        result
    }

    pub(crate) fn add(&mut self, name: &str, retry: Retry) {
        self.edit(name, |queue| queue.retries.insert(retry));
    }

    pub(crate) fn remove(&mut self, name: &str, retry: &Retry) {
        self.edit(name, |queue| queue.retries.remove(retry));
    }

    pub(crate) fn earn(&mut self, name: &str) {
        self.edit(name, |queue| queue.earned += 1);
    }

    /// Moves the queues' times back with the clock, so that they do not stay closed until it catches up.
    pub(crate) fn clock_set_back(&mut self, by: Millis) {
        for name in self.queues.keys().cloned().collect::<Vec<_>>() {
            self.edit(&name, |queue| {
                queue.closed_until = queue.closed_until.saturating_sub(by)
            });
        }
    }

    pub(crate) fn next_due(&self) -> Option<UnixMillis> {
        self.by_due.first().map(|(at, _)| *at)
    }

    pub(crate) fn take(&mut self, now: UnixMillis, interval: Millis) -> Option<Retry> {
        loop {
            let (_, name) = self.by_due.first().filter(|(at, _)| *at <= now)?.clone();
            if self.queues[&name].retries.is_empty() {
                self.by_due.pop_first();
                self.queues.remove(&name);
                continue;
            }
            return self.edit(&name, |queue| {
                match queue.earned.checked_sub(1) {
                    Some(left) => queue.earned = left,
                    None => queue.closed_until = now + interval,
                }
                queue.retries.pop_first()
            });
        }
    }
}
