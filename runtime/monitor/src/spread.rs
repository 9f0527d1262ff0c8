//! A histogram with power-of-two buckets.

/// The number of buckets.
pub const PLACES: usize = 24;

/// A histogram with power-of-two buckets. It has one owner, so counting a value costs two additions and no lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Spread {
    /// Bucket i counts values above 2^(i-1) and at most 2^i. The first bucket also counts 0, and the last all larger
    /// values.
    pub counts: [u64; PLACES],
    /// The sum of all values.
    pub sum: u64,
}

impl Spread {
    /// Counts one value.
    pub fn add(&mut self, value: u64) {
        let place = value.saturating_sub(1).checked_ilog2().map_or(0, |log| log + 1);
        self.counts[(place as usize).min(PLACES - 1)] += 1;
        self.sum = self.sum.saturating_add(value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_is_counted_at_the_first_power_of_two_that_is_not_below_it() {
        let places = [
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
        for (value, place) in places {
            let mut spread = Spread::default();
            spread.add(value);
            assert_eq!(spread.counts[place], 1, "{value}: {spread:?}");
            assert_eq!(spread.sum, value);
        }
    }
}
