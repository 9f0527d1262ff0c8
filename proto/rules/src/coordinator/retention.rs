//! Decides when the outcomes of finished transactions expire (section 6).
//!
//! The archive outside holds the outcomes. This module only counts them per second of max(created, decided). When the
//! bound is reached, the *mark* (`retained_since`) jumps to the end of the first second that makes room for one more.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

use super::{Coordinator, Effect, Refusal, Timer};
use crate::{AbortReason, Limits, Millis, Outcome, Record, RetentionLimits, UnixMillis};

/// How many outcomes an archive holds, by the second of max(created, decided).
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Archived {
    /// For each second since the Unix epoch: the number of outcomes, and how many of them are fences.
    pub seconds: BTreeMap<u64, (u32, u32)>,
    /// The latest `decided` of all outcomes.
    pub last_decided: UnixMillis,
}

impl Archived {
    /// Counts one outcome.
    pub fn add(&mut self, retained_by: UnixMillis, decided: UnixMillis, fence: bool) {
        let (outcomes, fences) = self.seconds.entry(retained_by / 1_000).or_default();
        *outcomes += 1;
        *fences += u32::from(fence);
        self.last_decided = self.last_decided.max(decided);
    }

    /// Removes a counted outcome from the counts.
    pub fn remove(&mut self, outcome: &Outcome) {
        let second = outcome.retained_by() / 1_000;
        if let Some((outcomes @ 2.., fences)) = self.seconds.remove(&second) {
            let fence = u32::from(outcome.aborted == Some(AbortReason::Fence));
            self.seconds.insert(second, (outcomes - 1, fences - fence));
        }
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Retention {
    archived: Archived,
    total: u64,
    fences: u64,
    /// Fences whose ABORT is not durable yet.
    fences_begun: u64,
    /// The highest RETAINED that was appended.
    marked: UnixMillis,
    /// How many outcomes lie in whole seconds below `marked`. They expire when that RETAINED is durable.
    freeing: u64,
    max_outcomes: u64,
    max_fences: u64,
}

impl Retention {
    pub(super) fn new(archived: Archived, limits: &Limits) -> Self {
        let sum = |part: fn(&(u32, u32)) -> u32| archived.seconds.values().map(|s| u64::from(part(s))).sum();
        Self {
            total: sum(|second| second.0),
            fences: sum(|second| second.1),
            fences_begun: 0,
            archived,
            marked: 0,
            freeing: 0,
            max_outcomes: limits.max_retained_outcomes,
            max_fences: limits.max_fences,
        }
    }

    pub(super) fn add(&mut self, outcome: &Outcome) {
        let fence = outcome.aborted == Some(AbortReason::Fence);
        self.archived.add(outcome.retained_by(), outcome.decided, fence);
        self.total += 1;
        self.fences += u64::from(fence);
        self.freeing += u64::from(outcome.retained_by() / 1_000 < self.marked / 1_000);
    }

    pub(super) fn fence_begun(&mut self) {
        self.fences_begun += 1;
    }

    /// Drops the counts of whole seconds below `since`. The archive expires single outcomes, so the total may be too
    /// high by up to one second's outcomes.
    fn expire(&mut self, since: UnixMillis) {
        while let Some(entry) = self.archived.seconds.first_entry() {
            if (entry.key() + 1) * 1_000 > since {
                break;
            }
            let (outcomes, fences) = entry.remove();
            self.total -= u64::from(outcomes);
            self.fences -= u64::from(fences);
            self.freeing = self.freeing.saturating_sub(u64::from(outcomes));
        }
        self.marked = self.marked.max(since);
    }

    /// RETAINED was appended. The room that it frees counts at once, before it is durable.
    fn mark(&mut self, until: UnixMillis) {
        let below = self.archived.seconds.range(self.marked / 1_000..until / 1_000);
        self.freeing += below.map(|(_, n)| u64::from(n.0)).sum::<u64>();
        self.marked = until;
    }

    /// Whether one more outcome fits, counting the unfinished transactions.
    fn has_room(&self, unfinished: u64) -> bool {
        self.total - self.freeing + unfinished < self.max_outcomes
    }

    /// The earliest end of a second to which the mark must jump so that one more outcome fits.
    fn makes_room(&self, unfinished: u64) -> Option<UnixMillis> {
        let mut kept = self.total - self.freeing + unfinished;
        let mut seconds = self.archived.seconds.range(self.marked / 1_000..);
        seconds.find_map(|(second, (outcomes, _))| {
            kept -= u64::from(*outcomes);
            (kept < self.max_outcomes).then_some((second + 1) * 1_000)
        })
    }
}

impl Coordinator {
    /// Checks that one more outcome fits, and moves the mark ahead if that makes room.
    pub(super) fn admit_outcome(&mut self, fence: bool) -> Result<(), Refusal> {
        let fences = self.retention.fences + self.retention.fences_begun;
        if fence && fences >= self.retention.max_fences {
            return Err(Refusal::Exhausted {
                bound: "max_fences",
                value: self.retention.max_fences,
            });
        }
        let unfinished = self.unfinished();
        if self.retention.has_room(unfinished) {
            return Ok(());
        }
        // The earlier of two clocks: a wall clock set ahead must not empty the archive.
        let now = self.wall().min(self.started + self.now);
        let latest = now.saturating_sub(self.limits.max_deadline_ms + MARGIN_MS);
        // Do not wait for an earlier RETAINED to be durable. After a quiet time each second holds few outcomes, and one
        // jump per force would refuse nearly all of a sudden load.
        match self.retention.makes_room(unfinished) {
            Some(until) if until <= latest => {
                self.retention.mark(until);
                self.append(Record::Retained(until), true);
                Ok(())
            }
            Some(_) | None => Err(Refusal::Exhausted {
                bound: "max_retained_outcomes",
                value: self.retention.max_outcomes,
            }),
        }
    }

    /// How many transactions are not finished. A COMMITTING one is both running and open.
    fn unfinished(&self) -> u64 {
        (self.durable.open.len() + self.transactions.len() - self.committing) as u64
    }

    /// The current retention limits.
    #[must_use]
    pub fn retention(&self) -> RetentionLimits {
        self.limits.retention()
    }

    /// Changes the retention limits. Excess outcomes expire when the next transaction needs room, as usual.
    pub(super) fn retain(&mut self, asked: RetentionLimits) {
        let RetentionLimits {
            retention_ms,
            max_outcomes,
            max_fences,
        } = asked;
        self.limits.retention_ms = retention_ms;
        self.limits.max_retained_outcomes = max_outcomes;
        self.limits.max_fences = max_fences;
        self.retention.max_outcomes = max_outcomes;
        self.retention.max_fences = max_fences;
    }

    /// Hands a finished outcome to the archive.
    pub(super) fn archive(&mut self, outcome: Arc<Outcome>) {
        if outcome.aborted == Some(AbortReason::Fence) {
            self.retention.fences_begun = self.retention.fences_begun.saturating_sub(1);
        }
        if outcome.retained_by() < self.durable.retained_since {
            return; // It goes at once: the mark passed it while it was not finished.
        }
        self.retention.add(&outcome);
        self.effects.push(Effect::Archive(outcome));
    }

    /// At a start: stops counting archived outcomes below the mark.
    pub(super) fn forget_expired(&mut self) {
        self.retention.expire(self.durable.retained_since);
    }

    /// RETAINED is durable.
    pub(super) fn retained_durable(&mut self, since: UnixMillis) {
        self.retention.expire(since);
        self.effects.push(Effect::Expire(since));
    }

    pub(super) fn retention_due(&mut self) {
        self.timers
            .insert(self.now + self.limits.retention_check_ms, Timer::Retention);
        // The monotonic clock moves the mark: a wall clock set ahead must not empty the archive.
        let target = (self.started + self.now).saturating_sub(self.limits.retention_ms);
        let mut seconds = self
            .retention
            .archived
            .seconds
            .range(self.retention.marked / 1_000..);
        let due = seconds
            .next()
            .is_some_and(|(second, _)| (second + 1) * 1_000 <= target);
        if due {
            self.retention.mark(target);
            self.append(Record::Retained(target), true);
        }
    }
}

/// The bound may push the mark no closer to now than the longest deadline plus this margin (section 6).
const MARGIN_MS: Millis = 60_000;
