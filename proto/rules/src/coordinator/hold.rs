//! Holds commit decisions back while a reader opens its snapshots (N1 to N3, N6).
//!
//! A hold is a drain that delays instead of refusing, and that ends by itself. It is not stored, so no restart and no
//! takeover can inherit one.

use alloc::vec::Vec;

use super::{Coordinator, Effect, SessionId, State};
use crate::{Millis, Name, Xid};

/// The longest hold.
pub const MAX_HOLD_MS: Millis = 5_000;

/// The shortest time between two holds.
const MIN_GAP_MS: Millis = 10;

/// Why a hold is not given, or did not last.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum NoHold {
    /// Another hold is in force, or ended too recently.
    Busy,
    /// The log may have lost decisions.
    Suspect,
    /// This participant has no session, or has lost it during the hold.
    Away(Name),
    /// This participant has a hazard, or a manual decision that may differ from the outcome.
    Heuristic(Name),
    /// An operator has paused a commit that this participant lacks.
    Paused(Name),
    /// Its time ran out.
    Expired,
    /// It is not the latest hold of this start.
    Unknown,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Hold {
    id: u64,
    began: Millis,
    until: Millis,
    sessions: Vec<(Name, SessionId)>,
    /// The transactions that have all their votes, in the order in which they got them.
    waiting: Vec<Xid>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Holds {
    current: Option<Hold>,
    /// How the last hold ended, so that a repeated release gets the same answer.
    last: Option<(u64, Result<(), NoHold>)>,
    free_at: Millis,
}

impl Holds {
    pub(super) fn deadline(&self) -> Option<Millis> {
        self.current.as_ref().map(|hold| hold.until)
    }

    /// N2: returns whether this transaction must wait for its decision, and notes it then.
    pub(super) fn delays(&mut self, xid: Xid) -> bool {
        self.current.as_mut().map(|hold| hold.waiting.push(xid)).is_some()
    }
}

impl Coordinator {
    /// N1: checks whether a hold for these participants could begin at `now`.
    ///
    /// # Errors
    /// What prevents it. [`NoHold::Busy`] passes by itself.
    pub fn may_hold(&self, now: Millis, names: &[Name]) -> Result<(), NoHold> {
        if self.holds.current.is_some() || now < self.holds.free_at {
            return Err(NoHold::Busy);
        }
        if self.is_suspect() {
            return Err(NoHold::Suspect);
        }
        self.check_heuristics(|name| names.contains(name))?;
        for name in names {
            let known = self.participants.get(name);
            let joined = known.filter(|known| known.full_session().is_some());
            let owed = &joined.ok_or_else(|| NoHold::Away(name.clone()))?.owed;
            if self.durable.paused.keys().any(|xid| owed.contains_key(xid)) {
                return Err(NoHold::Paused(name.clone()));
            }
        }
        Ok(())
    }

    fn check_heuristics(&self, is_held: impl Fn(&Name) -> bool) -> Result<(), NoHold> {
        let mut all = self.durable.heuristics.iter();
        let open =
            all.find(|((_, name), one)| is_held(name) && one.forget.is_none() && one.damage != Some(false));
        open.map_or(Ok(()), |((_, name), _)| Err(NoHold::Heuristic(name.clone())))
    }

    /// Begins a hold that ends after `limit_ms` at the latest, or after [`MAX_HOLD_MS`]. `id` must be random.
    ///
    /// # Errors
    /// As [`Coordinator::may_hold`].
    pub fn begin_hold(
        &mut self,
        now: Millis,
        id: u64,
        names: &[Name],
        limit_ms: Millis,
    ) -> Result<(), NoHold> {
        self.advance_to(now);
        self.may_hold(now, names)?;
        let session = |name: &Name| Some((name.clone(), self.full_session(name)?.0));
        self.holds.current = Some(Hold {
            id,
            began: now,
            until: now + limit_ms.min(MAX_HOLD_MS),
            sessions: names.iter().filter_map(session).collect(),
            waiting: Vec::new(),
        });
        Ok(())
    }

    /// The id of the hold that is in force.
    #[must_use]
    pub fn hold(&self) -> Option<u64> {
        self.holds.current.as_ref().map(|hold| hold.id)
    }

    /// N3: the decided commits that the hold's participants have yet to acknowledge. None is added during the hold.
    pub fn hold_awaits(&self) -> impl Iterator<Item = (Xid, &Name)> {
        let names = self.holds.current.iter().flat_map(|hold| &hold.sessions);
        let known = names.filter_map(|(name, _)| self.participants.get_key_value(name));
        let owed = known.flat_map(|(name, known)| known.owed.iter().map(move |(xid, ())| (xid, name)));
        owed.filter(|(xid, _)| {
            self.transactions
                .get(xid)
                .is_some_and(|one| one.state != State::Preparing)
        })
    }

    /// N6: ends a hold, and says whether it has lasted until its first release. The effects are as those of a step.
    pub fn release_hold(&mut self, now: Millis, id: u64) -> (Result<(), NoHold>, Vec<Effect>) {
        self.advance_to(now);
        self.review_hold();
        if let Some(hold) = self.holds.current.as_ref().filter(|hold| hold.id == id) {
            self.end_hold(self.check_heuristics(|name| hold.sessions.iter().any(|(held, _)| held == name)));
        }
        let last = self.holds.last.clone().filter(|(last, _)| *last == id);
        let result = last.map_or(Err(NoHold::Unknown), |(_, result)| result);
        (result, core::mem::take(&mut self.effects))
    }

    /// Ends the hold as soon as it can no longer give a whole snapshot.
    pub(super) fn review_hold(&mut self) {
        let Some(hold) = &self.holds.current else {
            return;
        };
        let has_left =
            |(name, then): &&(Name, SessionId)| self.full_session(name).is_none_or(|(now, _)| now != *then);
        let why = match hold.sessions.iter().find(has_left) {
            Some((name, _)) => NoHold::Away(name.clone()),
            None if self.is_suspect() => NoHold::Suspect,
            None if self.now >= hold.until => NoHold::Expired,
            None => return,
        };
        self.end_hold(Err(why));
    }

    fn end_hold(&mut self, result: Result<(), NoHold>) {
        let Some(hold) = self.holds.current.take() else {
            return;
        };
        self.holds.last = Some((hold.id, result));
        // Commits run for at least half of the time, however many readers there are.
        self.holds.free_at = self.now + (self.now.min(hold.until) - hold.began).max(MIN_GAP_MS);
        for xid in hold.waiting {
            self.decide_if_all_voted(xid);
            self.changed(xid);
        }
    }
}
