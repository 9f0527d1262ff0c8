//! The times that are noted for a transaction and its branches. Operators see them, and no rule reads them.

use alloc::vec::Vec;
use core::num::NonZero;

use crate::{Millis, Noted};

/// How many of a branch's latest repeated deliveries keep their time.
pub(crate) const MAX_NOTED_RETRIES: usize = 16;

/// An optional time in 8 bytes, because each transaction has a dozen of them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct At(Option<NonZero<u64>>);

impl At {
    pub(super) fn some(at: Millis) -> Self {
        Self(NonZero::new(at.saturating_add(1)))
    }

    pub(super) fn get(self) -> Option<Millis> {
        self.0.map(|above| above.get() - 1)
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TransactionTimes {
    pub(super) executed: At,
    pub(super) decided: At,
    pub(super) durable: At,
    pub(super) ended: At,
}

#[derive(Clone, Debug, Default)]
pub(super) struct BranchTimes {
    pub(super) asked: At,
    pub(super) voted: At,
    pub(super) told: At,
    pub(super) told_again: Vec<Millis>,
    pub(super) acknowledged: At,
}

impl Noted<BranchTimes> {
    /// PREPARE was sent.
    pub(super) fn asked(&mut self, now: Millis) {
        if self.0.asked.get().is_none() {
            self.0.asked = At::some(now);
        }
    }

    /// Its vote was counted.
    pub(super) fn voted(&mut self, now: Millis) {
        self.0.voted = At::some(now);
    }

    /// COMMIT was sent, for the first time or again.
    pub(super) fn told(&mut self, now: Millis) {
        if self.0.told.get().is_none() {
            self.0.told = At::some(now);
            return;
        }
        if self.0.told_again.len() == MAX_NOTED_RETRIES {
            self.0.told_again.remove(0);
        }
        self.0.told_again.push(now);
    }

    /// The branch is resolved.
    pub(super) fn acknowledged(&mut self, now: Millis) {
        self.0.acknowledged = At::some(now);
    }
}

impl Noted<Option<Millis>> {
    /// Adds a branch's time from PREPARE to vote to the moving average, kept in sixteenths of a millisecond.
    pub(super) fn smooth(&mut self, Noted(times): &Noted<BranchTimes>) {
        if let (Some(asked), Some(voted)) = (times.asked.get(), times.voted.get()) {
            let took = (voted - asked) * 16;
            self.0 = Some(self.0.map_or(took, |before| (before * 7 + took) / 8));
        }
    }
}
