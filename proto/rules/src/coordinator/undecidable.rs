//! What participants hold and nobody here can decide: they are told UNKNOWN, and a person is needed (section 5).
//!
//! Most often the log of their coordinator was lost, and this one has taken its place. No rule looks at it.

use alloc::collections::BTreeMap;

use super::Coordinator;
use crate::{Limits, Millis, Name, Xid};

/// The most attempts of one participant that are noted: as many branches as it can keep.
const MAX_NOTED: usize = Limits::DEFAULT.max_participant_branches;

/// The attempts about which a participant was told UNKNOWN, or reported in vain.
#[derive(Clone, Debug, Default)]
pub(super) struct Undecidable {
    last_mentioned: BTreeMap<Xid, Millis>,
    swept_at: Millis,
}

impl Undecidable {
    /// How many there are.
    pub(super) fn count(&self, now: Millis, is_joined: bool) -> usize {
        let spoken_of = self.last_mentioned.values();
        spoken_of.filter(|at| !is_joined || is_fresh(**at, now)).count()
    }

    /// Who is joined and speaks no more of an attempt is done with it.
    pub(super) fn drop_stale(&mut self, now: Millis) {
        self.swept_at = now;
        self.last_mentioned.retain(|_, at| is_fresh(*at, now));
    }
}

/// Participants speak by back-off of their own, whatever this coordinator's is.
fn is_fresh(spoken_at: Millis, now: Millis) -> bool {
    now.saturating_sub(spoken_at) <= 2 * Limits::DEFAULT.retry_cap_ms
}

impl Coordinator {
    /// A participant spoke of an attempt: is it one that nobody here can decide?
    pub(super) fn note_undecidable(&mut self, participant: &Name, xid: Xid, is_so: bool) {
        let Some(known) = self.participants.get_mut(participant) else {
            return;
        };
        let noted = &mut known.undecidable.0;
        if !is_so {
            noted.last_mentioned.remove(&xid);
            return;
        }
        if !is_fresh(noted.swept_at, self.now) {
            noted.drop_stale(self.now);
        }
        if noted.last_mentioned.len() < MAX_NOTED || noted.last_mentioned.contains_key(&xid) {
            noted.last_mentioned.insert(xid, self.now);
        }
    }
}
