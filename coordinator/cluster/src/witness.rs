//! Remembers what this process has seen of a log in PostgreSQL, so that it can tell whether the log is still whole.

use std::time::Instant;

use crate::log::{Cursor, Owner, State};
use crate::store::{Change, Place};

/// What this process has seen of the log.
#[derive(Default)]
pub(crate) struct Witness {
    /// The token of its last leadership.
    owned: Option<u64>,
    /// The highest term that it has seen.
    term: u64,
    /// Where its replica was last at the end of a log that had not moved, if replication was synchronous then.
    pub(crate) followed: Option<Place>,
    /// Whether it has ever been there, synchronous or not.
    pub(crate) has_followed: bool,
    /// The revision of the owner's key at the last read, unless the database has been away since.
    owner_revision: Option<i64>,
    /// Whether it has seen the owner write since the database was last away.
    pub(crate) is_warm: bool,
    /// The start of the server at the last read. A process that was frozen has seen no error during a restore.
    started: String,
    /// The place to which the log has moved, and when that was first seen.
    pub(crate) moved: Option<(Place, Instant)>,
    /// What an operator has accepted, and the entry for the audit log.
    pub(crate) accepted: Option<(Accident, Vec<u8>)>,
}

impl Witness {
    /// The database did not answer. It may come back from a snapshot.
    pub(crate) fn lose_sight(&mut self) {
        (self.owner_revision, self.is_warm) = (None, false);
    }

    pub(crate) fn own(&mut self, owner: &Owner) {
        *self = Self {
            owned: Some(owner.token),
            term: owner.term,
            ..Self::default()
        };
    }

    /// It has read this state, however far its replica is.
    pub(crate) fn see(&mut self, state: &State) {
        self.term = self.term.max(state.owner.as_ref().map_or(0, |owner| owner.term));
        if state.change().is_none() && !state.is_synchronous {
            self.followed = None;
        }
    }

    /// The replica is at the end of this state's log, which has not moved.
    pub(crate) fn follow(&mut self, state: &State) {
        (self.moved, self.has_followed) = (None, true);
        self.followed = state.place.clone().filter(|_| state.is_synchronous);
    }

    /// A standby's replica is at the end of this state's log.
    pub(crate) fn catch_up(&mut self, state: &State) {
        if let Some(place) = state.place.as_ref().filter(|_| state.change().is_some()) {
            let since = self.moved.take().filter(|(to, _)| to == place);
            self.moved = since.or_else(|| Some((place.clone(), Instant::now())));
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
    pub(crate) fn was_last_owner(&self, last: &Owner) -> bool {
        self.owned == Some(last.token) && last.term >= self.term
    }

    /// H12: whether this process knows that a failover has kept every decision.
    /// Its replica is at the log's end, and `is_borrowed` if it got there only by reading the moved log.
    pub(crate) fn vouches(&self, state: &State, last: &Owner, is_borrowed: bool) -> bool {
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
pub(crate) struct Accident(Option<Place>, Option<Cursor>, i64, bool);

impl Accident {
    pub(crate) fn of(state: &State) -> Self {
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
            witness.catch_up(&State {
                started: started.to_owned(),
                owner_revision,
                ..State::default()
            });
            witness.is_warm
        });
        assert_eq!(seen, [false, true, false, false, true]);
    }
}
