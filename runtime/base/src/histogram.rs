//! A histogram with power-of-two buckets, which the journal fills and the monitor serves.

use std::sync::atomic::{AtomicU64, Ordering};

/// The number of buckets.
pub const BUCKETS: usize = 24;

/// A histogram with power-of-two buckets. It has one owner, so counting a value costs two additions and no lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Histogram {
    /// Bucket i counts values above 2^(i-1) and at most 2^i. The first bucket also counts 0, and the last all larger
    /// values.
    pub counts: [u64; BUCKETS],
    /// The sum of all values.
    pub sum: u64,
}

impl Histogram {
    /// Counts one value.
    #[inline]
    pub fn add(&mut self, value: u64) {
        self.counts[bucket_of(value)] += 1;
        self.sum = self.sum.saturating_add(value);
    }
}

/// A [`Histogram`] that one thread fills while others read it, without a lock.
#[derive(Debug, Default)]
pub struct AtomicHistogram {
    counts: [AtomicU64; BUCKETS],
    sum: AtomicU64,
}

impl AtomicHistogram {
    /// Counts one value.
    #[inline]
    pub fn add(&self, value: u64) {
        self.counts[bucket_of(value)].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    /// The counts so far. A value that is being added may be in its bucket but not yet in the sum.
    pub fn read(&self) -> Histogram {
        Histogram {
            counts: std::array::from_fn(|bucket| self.counts[bucket].load(Ordering::Relaxed)),
            sum: self.sum.load(Ordering::Relaxed),
        }
    }
}

#[inline]
fn bucket_of(value: u64) -> usize {
    let bucket = value.saturating_sub(1).checked_ilog2().map_or(0, |log| log + 1);
    (bucket as usize).min(BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_is_counted_at_the_first_power_of_two_that_is_not_below_it() {
        let buckets = [
            (0, 0),
            (1, 0),
            (2, 1),
            (3, 2),
            (4, 2),
            (5, 3),
            (1 << 22, 22),
            ((1 << 22) + 1, 23),
            (u64::MAX, 23),
        ];
        for (value, bucket) in buckets {
            let mut histogram = Histogram::default();
            histogram.add(value);
            assert_eq!(histogram.counts[bucket], 1, "{value}: {histogram:?}");
            assert_eq!(histogram.sum, value);
            let shared = AtomicHistogram::default();
            shared.add(value);
            assert_eq!(shared.read(), histogram);
        }
    }
}
