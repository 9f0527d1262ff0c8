//! A timer queue, grouped by millisecond because many timers share one.

use alloc::collections::{BTreeMap, VecDeque, btree_map};

use crate::Millis;

/// A set of timers, ordered by due time and then by value. Each time has its own queue, because after a start all
/// branches in doubt may share one time.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct TimerQueue<T>(BTreeMap<Millis, VecDeque<T>>);

impl<T: Ord> TimerQueue<T> {
    pub(crate) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// The earliest due time.
    pub(crate) fn next(&self) -> Option<Millis> {
        self.0.first_key_value().map(|(at, _)| *at)
    }

    /// Usually the timer sorts after all others of its time.
    pub(crate) fn insert(&mut self, at: Millis, due: T) {
        let together = self.0.entry(at).or_default();
        if together.back().is_none_or(|last| *last < due) {
            together.push_back(due);
        } else if let Err(place) = together.binary_search(&due) {
            together.insert(place, due);
        }
    }

    /// Usually the timer is the first of its time.
    pub(crate) fn remove(&mut self, at: Millis, due: &T) {
        let btree_map::Entry::Occupied(mut together) = self.0.entry(at) else {
            return;
        };
        if together.get().front() == Some(due) {
            together.get_mut().pop_front();
        } else if let Ok(place) = together.get().binary_search(due) {
            together.get_mut().remove(place);
        }
        if together.get().is_empty() {
            together.remove();
        }
    }

    /// Removes and returns the earliest timer, if it is due at `now`.
    pub(crate) fn pop_due(&mut self, now: Millis) -> Option<T> {
        let mut first = self.0.first_entry().filter(|first| *first.key() <= now)?;
        let due = first.get_mut().pop_front();
        if first.get().is_empty() {
            first.remove();
        }
        due
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn what_is_due_comes_in_the_order_of_its_time_and_then_of_itself() {
        let mut timers = TimerQueue::new();
        for (at, due) in [(5, 'c'), (3, 'b'), (5, 'a'), (3, 'd'), (5, 'a'), (9, 'e')] {
            timers.insert(at, due);
        }
        timers.remove(3, &'d');
        timers.remove(3, &'x');
        timers.remove(4, &'b');
        assert_eq!(timers.next(), Some(3));
        let due = core::iter::from_fn(|| timers.pop_due(5));
        assert_eq!(due.collect::<Vec<_>>(), ['b', 'a', 'c']);
        assert_eq!(timers.next(), Some(9));
        timers.clear();
        assert_eq!(timers.next(), None);
    }
}
