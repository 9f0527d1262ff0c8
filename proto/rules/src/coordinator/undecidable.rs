//! Counts the branches that participants hold and this coordinator cannot decide, so an operator must (section 5).
//!
//! Usually their coordinator's log was lost, and this coordinator replaced it. No rule depends on the count.

use alloc::collections::BTreeMap;

use super::Coordinator;
use crate::{Limits, Millis, Name, Xid};

/// The most attempts noted per participant: as many branches as a participant can keep.
const MAX_NOTED: usize = Limits::DEFAULT.max_participant_branches;

/// The attempts for which a participant was told UNKNOWN, or whose report was dropped.
#[derive(Clone, Debug, Default)]
pub(super) struct Undecidable {
    last_mentioned: BTreeMap<Xid, Millis>,
    swept_at: Millis,
}

impl Undecidable {
    /// Counts the recently mentioned attempts, or all of them while the participant is away.
    pub(super) fn count(&self, now: Millis, is_joined: bool) -> usize {
        let spoken_of = self.last_mentioned.values();
        spoken_of.filter(|at| !is_joined || is_fresh(**at, now)).count()
    }

    /// Drops attempts not mentioned recently: a joined participant that stops mentioning one has finished it.
    pub(super) fn drop_stale(&mut self, now: Millis) {
        self.swept_at = now;
        self.last_mentioned.retain(|_, at| is_fresh(*at, now));
    }
}

/// Uses the default back-off, because participants repeat by their own limits, not by this coordinator's.
fn is_fresh(spoken_at: Millis, now: Millis) -> bool {
    now.saturating_sub(spoken_at) <= 2 * Limits::DEFAULT.retry_cap_ms
}

impl Coordinator {
    /// Notes that a participant mentioned an attempt. `is_so` says whether the attempt is undecidable here.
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
