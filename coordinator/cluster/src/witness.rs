//! Remembers what this process has seen of a log in PostgreSQL, so that it can tell whether the log is still whole.
//!
//! It is a pure state machine for H12 and H13: it has no clock and makes no request. [`Witness::step`] is its only input.

use std::time::{Duration, Instant};

use crate::log::{Cursor, Owner, State, Unchecked};
use crate::store::{Change, Place};

/// What this process has seen of the log.
#[derive(Default)]
pub(crate) struct Witness {
    /// The token of its last leadership.
    owned: Option<u64>,
    /// The highest term that it has seen.
    term: u64,
    /// Where its replica was last at the end of a log that had not moved, if replication was synchronous then.
    followed: Option<Place>,
    /// Whether it has ever been there, synchronous or not.
    has_followed: bool,
    /// The revision of the owner's key at the last read, unless the database has been away since.
    owner_revision: Option<i64>,
    /// Whether it has seen the owner write since the database was last away.
    is_warm: bool,
    /// The start of the server at the last read. A process that was frozen has seen no error during a restore.
    started: String,
    /// The place to which the log has moved, and when that was first seen.
    moved: Option<(Place, Instant)>,
    /// What an operator has accepted, and the entry for the audit log.
    accepted: Option<(Accident, Vec<u8>)>,
}

/// What happens to this process.
pub(crate) enum Event<'a> {
    /// The database did not answer. It may come back from a snapshot.
    LostSight,
    /// It has read this state, however far its replica is.
    Read(&'a State),
    /// Its replica is too far behind, and is replaced.
    FellBehind,
    /// As a standby, it has brought its replica to the end of this state's log, at this time.
    CaughtUp(Instant, &'a State),
    /// It has taken the log.
    Took(&'a Owner),
    /// As the owner, it has got this state for a heartbeat.
    Renewed(&'a State),
    /// An operator has accepted the log in this state, with this entry for the audit log.
    Accepted(&'a State, Vec<u8>),
    /// It has begun what the operator accepted.
    UsedAcceptance,
}

/// H12: whether the log may be taken where it is now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Take,
    Wait,
    /// Nobody knows whether the log is whole after this change.
    AskOperator(Change),
}

impl Witness {
    pub(crate) fn step(&mut self, event: Event<'_>) {
        match event {
            Event::LostSight => self.lose_sight(),
            Event::Read(state) => self.see(state),
            Event::FellBehind => self.followed = None,
            Event::CaughtUp(now, state) => self.catch_up(now, state),
            Event::Took(owner) => self.own(owner),
            Event::Renewed(state) => self.follow(state),
            Event::Accepted(state, audit) => self.accepted = Some((Accident::of(state), audit)),
            Event::UsedAcceptance => self.accepted = None,
        }
    }

    /// Its replica is at the log's end, and `is_borrowed` if it got there only by reading the moved log.
    pub(crate) fn verdict(&self, now: Instant, state: &State, is_borrowed: bool) -> Verdict {
        let (Some(change), Some(last), Some((_, since))) = (state.change(), &state.owner, &self.moved) else {
            return Verdict::Take;
        };
        let (waited, lease) = (now - *since, Duration::from_millis(last.lease_ms));
        if self.vouches(state, last, is_borrowed) || self.acceptance(state).is_some() {
            // A member whose replica has more gets one lease to close the log.
            return if waited > lease {
                Verdict::Take
            } else {
                Verdict::Wait
            };
        }
        // The last owner may still take it.
        match change == Change::Timeline && self.has_followed && waited < 2 * lease {
            true => Verdict::Wait,
            false => Verdict::AskOperator(change),
        }
    }

    /// H13: what the next owner must know before it trusts the log's end; `None` if a running process vouches for that.
    pub(crate) fn unchecked_at_take(&self, state: &State) -> Option<Unchecked> {
        let was_owner = state.owner.as_ref().is_some_and(|last| self.was_last_owner(last));
        let is_known = state.change().is_none() && (self.is_warm || was_owner || state.end() == 0);
        if state.place.is_none() || is_known {
            return None;
        }
        let mut unchecked = state.unchecked.clone().unwrap_or_default();
        unchecked.audit = self.acceptance(state).or(unchecked.audit);
        Some(unchecked)
    }

    fn lose_sight(&mut self) {
        (self.owner_revision, self.is_warm) = (None, false);
    }

    fn own(&mut self, owner: &Owner) {
        *self = Self {
            owned: Some(owner.token),
            term: owner.term,
            ..Self::default()
        };
    }

    fn see(&mut self, state: &State) {
        self.term = self.term.max(state.owner.as_ref().map_or(0, |owner| owner.term));
        if state.change().is_none() && !state.is_synchronous {
            self.followed = None;
        }
    }

    /// The replica is at the end of this state's log, which has not moved.
    fn follow(&mut self, state: &State) {
        (self.moved, self.has_followed) = (None, true);
        self.followed = state.place.clone().filter(|_| state.is_synchronous);
    }

    fn catch_up(&mut self, now: Instant, state: &State) {
        if let Some(place) = state.place.as_ref().filter(|_| state.change().is_some()) {
            let since = self.moved.take().filter(|(to, _)| to == place);
            self.moved = since.or_else(|| Some((place.clone(), now)));
            return self.lose_sight();
        }
        self.follow(state);
        if self.started != state.started {
            self.started.clone_from(&state.started);
            self.lose_sight();
        }
        let before = self.owner_revision.replace(state.owner_revision);
        self.is_warm |= before.is_some_and(|before| before < state.owner_revision);
    }

    /// An owner's replica has everything that it has acted on. That says nothing about a successor.
    fn was_last_owner(&self, last: &Owner) -> bool {
        self.owned == Some(last.token) && last.term >= self.term
    }

    /// H12: whether this process knows that a failover has kept every decision.
    fn vouches(&self, state: &State, last: &Owner, is_borrowed: bool) -> bool {
        let has_release = last.released_to.is_some() && !is_borrowed && last.term >= self.term;
        let was_owner = self.was_last_owner(last) && last.released_to.is_none();
        let is_same = |(followed, recorded): (&Place, &Place)| followed.change_since(recorded).is_none();
        let both = self.followed.as_ref().zip(last.place.as_ref());
        let has_followed = both.is_some_and(is_same);
        let is_synchronous = has_followed && state.is_synchronous && last.term >= self.term;
        state.change() == Some(Change::Timeline) && (was_owner || is_synchronous || has_release)
    }

    pub(crate) fn acceptance(&self, state: &State) -> Option<Vec<u8>> {
        let accepted = self
            .accepted
            .clone()
            .filter(|(accident, _)| *accident == Accident::of(state));
        accepted.map(|(_, audit)| audit)
    }
}

/// An acceptance holds for exactly the log that the operator has seen.
#[derive(Clone, PartialEq)]
struct Accident(Option<Place>, Option<Cursor>, i64, bool);

impl Accident {
    fn of(state: &State) -> Self {
        Self(
            state.place.clone(),
            state.head,
            state.owner_revision,
            state.has_gone_back(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn h13_a_standby_that_slept_through_a_restart_must_see_the_owner_write_again() {
        let mut witness = Witness::default();
        let seen = [("1", 5), ("1", 6), ("2", 7), ("2", 7), ("2", 8)].map(|(started, owner_revision)| {
            witness.step(Event::CaughtUp(
                Instant::now(),
                &State {
                    started: started.to_owned(),
                    owner_revision,
                    ..State::default()
                },
            ));
            witness.is_warm
        });
        assert_eq!(seen, [false, true, false, false, true]);
    }

    #[test]
    fn h12_after_a_failover_only_a_process_that_knows_the_log_takes_it_and_only_after_a_lease() {
        let place = |timeline: &str| {
            Some(Place {
                hosts: vec!["db".into()],
                timeline: timeline.into(),
                ..Place::default()
            })
        };
        let owner = Owner {
            token: 7,
            lease_ms: 1_000,
            place: place("1"),
            ..Owner::default()
        };
        let state = |timeline, is_synchronous| State {
            owner: Some(owner.clone()),
            place: place(timeline),
            is_synchronous,
            ..State::default()
        };
        let (start, moved) = (Instant::now(), state("2", true));
        let verdicts = |before: Event<'_>| {
            let mut witness = Witness::default();
            witness.step(before);
            witness.step(Event::CaughtUp(start, &moved));
            [500, 1_500, 2_500].map(|ms| witness.verdict(start + Duration::from_millis(ms), &moved, false))
        };
        let (wait, take, ask) = (
            Verdict::Wait,
            Verdict::Take,
            Verdict::AskOperator(Change::Timeline),
        );
        assert_eq!(verdicts(Event::Took(&owner)), [wait, take, take]);
        assert_eq!(
            verdicts(Event::CaughtUp(start, &state("1", true))),
            [wait, take, take]
        );
        assert_eq!(verdicts(Event::Accepted(&moved, Vec::new())), [wait, take, take]);
        assert_eq!(
            verdicts(Event::CaughtUp(start, &state("1", false))),
            [wait, wait, ask]
        );
        assert_eq!(verdicts(Event::LostSight), [ask; 3]);
    }
}
