//! A timer queue, grouped by millisecond because many timers share one.

use alloc::collections::{BTreeMap, VecDeque, btree_map};

use crate::Millis;

/// A set of things with their times, in the order of both. A queue for each time: after a start all doubts may have one.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Agenda<T>(BTreeMap<Millis, VecDeque<T>>);

impl<T: Ord> Agenda<T> {
    pub(crate) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// When the first of them is due.
    pub(crate) fn next(&self) -> Option<Millis> {
        self.0.first_key_value().map(|(at, _)| *at)
    }

    /// Mostly it comes behind all others of its time.
    pub(crate) fn insert(&mut self, at: Millis, due: T) {
        let together = self.0.entry(at).or_default();
        if together.back().is_none_or(|last| *last < due) {
            together.push_back(due);
        } else if let Err(place) = together.binary_search(&due) {
            together.insert(place, due);
        }
    }

    /// Mostly it is the first one of its time.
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

    /// Takes out the first one, if it is due by now.
    pub(crate) fn pop_due(&mut self, now: Millis) -> Option<T> {
        let mut first = self.0.first_entry().filter(|first| *first.key() <= now)?;
        let due = first.get_mut().pop_front();
        if first.get().is_empty() {
            first.remove();
        }
        due
    }

    /// Forgets all of them.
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
        let mut agenda = Agenda::new();
        for (at, due) in [(5, 'c'), (3, 'b'), (5, 'a'), (3, 'd'), (5, 'a'), (9, 'e')] {
            agenda.insert(at, due);
        }
        agenda.remove(3, &'d');
        agenda.remove(3, &'x');
        agenda.remove(4, &'b');
        assert_eq!(agenda.next(), Some(3));
        let due = core::iter::from_fn(|| agenda.pop_due(5));
        assert_eq!(due.collect::<Vec<_>>(), ['b', 'a', 'c']);
        assert_eq!(agenda.next(), Some(9));
        agenda.clear();
        assert_eq!(agenda.next(), None);
    }
}
