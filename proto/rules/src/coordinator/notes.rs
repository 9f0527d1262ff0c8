//! Keeps the timeline of each transaction for operators, in memory only.
//!
//! No rule looks at a [`Noted`](crate::Noted) value.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::attempt::{Branch, Transaction};
use super::times::At;
use super::{Coordinator, State};
use crate::{Millis, Name, TraceContext, UnixMillis, Xid};

/// One entry of a transaction's timeline.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Moment {
    /// The caller's Execute was taken.
    Executed,
    /// PREPARE was first sent to this participant.
    Asked(Name),
    /// The vote of this participant was counted.
    Voted(Name),
    /// The decision was made; its record was handed to the log.
    Decided,
    /// The decision became durable.
    Durable,
    /// COMMIT was sent to this participant for the first time.
    Told(Name),
    /// COMMIT was sent to this participant again.
    ToldAgain(Name),
    /// The branch of this participant was resolved.
    Acknowledged(Name),
    /// All branches are resolved.
    Ended,
}

/// The known times of one transaction.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Timeline {
    /// The entries, oldest first.
    pub moments: Vec<(UnixMillis, Moment)>,
    /// Some times are missing: they precede this start of the coordinator, or are no longer kept.
    pub is_partial: bool,
    /// When COMMIT is next sent to the joined branches, or the deadline while votes are awaited.
    pub next: Option<UnixMillis>,
}

impl Transaction {
    /// The decision time or, without a durable decision, `created`.
    pub(super) fn since(&self) -> UnixMillis {
        match self.state {
            State::Preparing | State::Deciding | State::Aborting => self.created,
            State::Committing | State::Committed | State::Aborted => self.decided,
        }
    }
}

/// The most recently ended transactions, and the count of all that ended.
#[derive(Clone, Debug, Default)]
pub(super) struct Ended(VecDeque<(Xid, Box<Transaction>)>, u64);

/// The durations of an ended transaction, as far as this start saw them.
#[derive(Clone, Copy, Debug)]
pub struct Took<'a>(&'a Transaction);

impl Took<'_> {
    /// From its Execute until its decision was durable.
    #[must_use]
    pub fn decision_ms(&self) -> Option<Millis> {
        let times = &self.0.times.0;
        Some(times.durable.get()? - times.executed.get()?)
    }

    /// From the YES of each branch until its participant acknowledged COMMIT.
    pub fn holds_ms(&self) -> impl Iterator<Item = Millis> + '_ {
        let branches = self.0.branches.iter().map(|branch| &branch.times.0);
        branches.filter_map(|times| Some(times.acknowledged.get()? - times.voted.get()?))
    }
}

impl Coordinator {
    /// The caller's trace context of a running attempt.
    #[must_use]
    pub fn trace(&self, xid: Xid) -> Option<&Arc<TraceContext>> {
        self.transactions.get(&xid)?.trace.0.as_ref()
    }

    /// Keeps the times of an ended transaction until `max_timelines` others have ended.
    pub(super) fn note_end(&mut self, xid: Xid, mut transaction: Box<Transaction>) {
        let max = self.limits.max_timelines;
        if max == 0 {
            return;
        }
        transaction.times.0.ended = At::some(self.now);
        self.ended.0.1 += 1;
        let ended = &mut self.ended.0.0;
        if ended.len() == max {
            ended.pop_front();
        }
        ended.push_back((xid, transaction));
    }

    /// How many transactions ended since this start; always 0 if `max_timelines` is 0.
    #[must_use]
    pub fn ended(&self) -> u64 {
        self.ended.0.1
    }

    /// The durations of the last `max_timelines` ended transactions, newest first.
    pub fn last_ended(&self) -> impl Iterator<Item = Took<'_>> {
        self.ended
            .0
            .0
            .iter()
            .rev()
            .map(|(_, transaction)| Took(transaction))
    }

    /// The times of an attempt; partial and empty if none are known.
    #[must_use]
    pub fn timeline(&self, xid: Xid) -> Timeline {
        let ended = || {
            let mut ended = self.ended.0.0.iter().rev();
            ended
                .find(|(of, _)| *of == xid)
                .map(|(_, transaction)| &**transaction)
        };
        let Some(transaction) = self.transactions.get(&xid).or_else(ended) else {
            return Timeline {
                is_partial: true,
                ..Timeline::default()
            };
        };
        let times = &transaction.times.0;
        let of_all = [
            (times.executed.get(), Moment::Executed),
            (times.decided.get(), Moment::Decided),
            (times.durable.get(), Moment::Durable),
            (
                times
                    .ended
                    .get()
                    .filter(|_| transaction.state == State::Committed),
                Moment::Ended,
            ),
        ];
        let mut moments: Vec<(Millis, Moment)> = of_all
            .into_iter()
            .chain(transaction.branches.iter().flat_map(moments))
            .filter_map(|(at, moment)| Some((at?, moment)))
            .collect();
        moments.sort();
        let wall = |at: Millis| u64::try_from(self.shown_offset.0.saturating_add_unsigned(at)).unwrap_or(0);
        Timeline {
            moments: moments
                .into_iter()
                .map(|(at, moment)| (wall(at), moment))
                .collect(),
            is_partial: times.executed.get().is_none(),
            next: transaction.timer.map(wall),
        }
    }
}

fn moments(branch: &Branch) -> impl Iterator<Item = (Option<Millis>, Moment)> + '_ {
    let (times, name) = (&branch.times.0, &branch.participant);
    let again = times.told_again.iter();
    [
        (times.asked.get(), Moment::Asked(name.clone())),
        (times.voted.get(), Moment::Voted(name.clone())),
        (times.told.get(), Moment::Told(name.clone())),
        (times.acknowledged.get(), Moment::Acknowledged(name.clone())),
    ]
    .into_iter()
    .chain(again.map(|at| (Some(*at), Moment::ToldAgain(name.clone()))))
}
