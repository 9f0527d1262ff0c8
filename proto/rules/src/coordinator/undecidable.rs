//! Notes the branches that participants hold and this coordinator cannot decide, so an operator must (section 5).
//!
//! Usually their coordinator's log was lost, and this coordinator replaced it. No rule depends on these notes.

use alloc::collections::BTreeMap;
use core::ops::Bound;

use super::Coordinator;
use crate::{Limits, Millis, Name, Xid};

/// The most attempts noted per participant: as many branches as a participant can keep.
const MAX_NOTED: usize = Limits::DEFAULT.max_participant_branches;

/// Why an attempt is noted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    /// Its decision was in a log, or a part of one, that is lost (Q2, Q4).
    Lost,
    /// A quarantined record may hold its decision (Q5).
    Quarantined,
    /// It was decided by hand, and the report was dropped because it concerns another log.
    ForeignReport,
}

#[derive(Clone, Copy, Debug)]
struct Mentions {
    first: Millis,
    last: Millis,
    cause: Cause,
}

/// A prepared branch whose participant was told UNKNOWN.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UndecidableBranch {
    /// The attempt.
    pub xid: Xid,
    /// When the participant first asked, in the time that `step` is given.
    pub since: Millis,
    /// Whether a quarantined record may hold the decision.
    pub is_quarantined: bool,
}

/// The attempts for which a participant was told UNKNOWN, or whose report was dropped.
#[derive(Clone, Debug, Default)]
pub(super) struct Undecidable {
    mentioned: BTreeMap<Xid, Mentions>,
    swept_at: Millis,
}

impl Undecidable {
    /// The recently mentioned attempts after `after`, or all of them while the participant is disconnected.
    fn current(
        &self,
        after: Option<Xid>,
        now: Millis,
        is_joined: bool,
    ) -> impl Iterator<Item = (&Xid, &Mentions)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let all = self.mentioned.range((from, Bound::Unbounded));
        all.filter(move |(_, one)| !is_joined || is_fresh(one.last, now))
    }

    /// Counts the attempts that must be settled at the participant. A quarantined one is decided here instead.
    pub(super) fn count(&self, now: Millis, is_joined: bool) -> usize {
        let current = self.current(None, now, is_joined);
        current.filter(|(_, one)| one.cause != Cause::Quarantined).count()
    }

    /// Drops attempts not mentioned recently: a joined participant that stops mentioning one has finished it.
    pub(super) fn drop_stale(&mut self, now: Millis) {
        self.swept_at = now;
        self.mentioned.retain(|_, one| is_fresh(one.last, now));
    }
}

/// Uses the default backoff, because participants repeat by their own limits, not by this coordinator's.
fn is_fresh(spoken_at: Millis, now: Millis) -> bool {
    now.saturating_sub(spoken_at) <= 2 * Limits::DEFAULT.retry_cap_ms
}

impl Coordinator {
    /// The branches of a participant that wait for a decision which this log cannot give, sorted by attempt.
    pub fn undecidable_after<'a>(
        &'a self,
        participant: &Name,
        after: Option<Xid>,
    ) -> impl Iterator<Item = UndecidableBranch> + use<'a> {
        let known = self.participants.get(participant).into_iter();
        let current = known.flat_map(move |known| {
            known
                .undecidable
                .0
                .current(after, self.now, !known.sessions.is_empty())
        });
        current
            .filter(|(xid, one)| match one.cause {
                Cause::Lost => true,
                Cause::Quarantined => !self.durable.resolved.contains_key(*xid),
                Cause::ForeignReport => false,
            })
            .map(|(xid, one)| UndecidableBranch {
                xid: *xid,
                since: one.first,
                is_quarantined: one.cause == Cause::Quarantined,
            })
    }

    /// Notes that a participant mentioned an attempt. Without a cause, the attempt can be decided here.
    pub(super) fn note_undecidable(&mut self, participant: &Name, xid: Xid, cause: Option<Cause>) {
        let Some(known) = self.participants.get_mut(participant) else {
            return;
        };
        let (noted, last) = (&mut known.undecidable.0, self.now);
        let Some(cause) = cause else {
            noted.mentioned.remove(&xid);
            return;
        };
        if !is_fresh(noted.swept_at, last) {
            noted.drop_stale(last);
        }
        let first = noted.mentioned.get(&xid).map(|one| one.first);
        if noted.mentioned.len() < MAX_NOTED || first.is_some() {
            let first = first.unwrap_or(last);
            noted.mentioned.insert(xid, Mentions { first, last, cause });
        }
    }
}
