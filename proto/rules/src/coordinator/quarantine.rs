//! Says which inquiries (Q5) and calls (R3) get UNKNOWN because a stored record does not decode.
//!
//! Derived from the fold's quarantined records and from what the archive found damaged; a question costs a look-up,
//! however many there are. Nothing leaves here while the process lives: only an operator's RESOLVED decides for an
//! attempt, and it is looked at first.

use alloc::collections::{BTreeMap, BTreeSet};

use super::Fold;
use crate::{Quarantined, TransactionId, Xid};

/// See the module's documentation.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Quarantine {
    attempts: BTreeSet<Xid>,
    /// The attempts that are shown with each id; `None`: one is not shown.
    ids: BTreeMap<TransactionId, BTreeSet<Option<Xid>>>,
    /// One shows no attempt: it may be about any.
    without_attempt: bool,
    /// One shows no id: it may be about any.
    without_id: bool,
}

impl Quarantine {
    pub(super) fn insert(&mut self, quarantined: &Quarantined) {
        match quarantined.xid {
            Some(xid) => drop(self.attempts.insert(xid)),
            None => self.without_attempt = true,
        }
        match &quarantined.transaction_id {
            Some(id) => drop(self.ids.entry(id.clone()).or_default().insert(quarantined.xid)),
            None => self.without_id = true,
        }
    }

    /// Whether one shows this attempt.
    pub(super) fn shows_attempt(&self, xid: Xid) -> bool {
        self.attempts.contains(&xid)
    }

    /// Whether one shows this id.
    pub(super) fn shows_id(&self, id: &TransactionId) -> bool {
        self.ids.contains_key(id)
    }

    /// The attempts that are shown with this id; `None`: one is not shown.
    pub(super) fn attempts_of(&self, id: &TransactionId) -> impl Iterator<Item = Option<Xid>> {
        self.ids.get(id).into_iter().flatten().copied()
    }

    /// Whether one shows no attempt.
    pub(super) fn hides_an_attempt(&self) -> bool {
        self.without_attempt
    }

    /// Whether one shows no id.
    pub(super) fn hides_an_id(&self) -> bool {
        self.without_id
    }
}

impl Fold {
    /// The records that did not decode and still need an operator.
    pub fn waiting_quarantined(&self) -> impl Iterator<Item = &Quarantined> {
        let waits = |(at, one): &(usize, &Quarantined)| self.is_waiting(*at, one);
        self.quarantined
            .iter()
            .enumerate()
            .filter(waits)
            .map(|(_, one)| one)
    }

    /// Whether a record that did not decode still needs an operator; `at` is its place among them.
    #[must_use]
    pub fn is_waiting(&self, at: usize, quarantined: &Quarantined) -> bool {
        match quarantined.xid {
            Some(xid) => !self.resolved.contains_key(&xid),
            None => self.dismissed.as_ref().is_none_or(|(count, _)| at >= *count),
        }
    }
}
