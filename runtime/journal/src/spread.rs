//! A lock-free histogram with power-of-two buckets, written by the committer and read by any thread.

use std::sync::atomic::{AtomicU64, Ordering};

/// The number of buckets.
pub const SPREAD_PLACES: usize = 24;

/// A histogram with power-of-two buckets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Spread {
    /// Bucket i counts values above 2^(i-1) and at most 2^i. The first bucket also counts 0, and the last all larger
    /// values.
    pub counts: [u64; SPREAD_PLACES],
    /// The sum of all values.
    pub sum: u64,
}

/// The atomic counters behind a [`Spread`].
#[derive(Debug, Default)]
pub(crate) struct Spreading {
    counts: [AtomicU64; SPREAD_PLACES],
    sum: AtomicU64,
}

impl Spreading {
    pub(crate) fn add(&self, value: u64) {
        let place = value.saturating_sub(1).checked_ilog2().map_or(0, |log| log + 1);
        self.counts[(place as usize).min(SPREAD_PLACES - 1)].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> Spread {
        Spread {
            counts: std::array::from_fn(|place| self.counts[place].load(Ordering::Relaxed)),
            sum: self.sum.load(Ordering::Relaxed),
        }
    }
}
