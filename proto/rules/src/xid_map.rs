//! An ordered map keyed by xid, with constant-time access to the latest attempts.
//!
//! A coordinator numbers the attempts of one start without gaps, and the running ones are mostly the latest. These are
//! kept in the *row*, a deque indexed by sequence number. Much older attempts, and those of earlier starts, are kept in
//! a B-tree. Iterating, comparing and hashing see one map.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use core::fmt;
use core::hash::{Hash, Hasher};
use core::ops::Bound;

use crate::{Incarnation, Lineage, Xid};

/// The most slots in the row per occupied slot, not counting [`SPARE_PLACES`]: 128 bytes per attempt.
const PLACES_PER_ATTEMPT: usize = 16;

/// The extra slots that the row may always have.
const SPARE_PLACES: usize = 64;

/// An ordered map from xid to `T`, with constant-time access to the latest attempts.
#[derive(Clone)]
pub struct XidMap<T> {
    /// The xid of the row's first slot; arbitrary while the row is empty.
    first: Xid,
    /// A slot for each sequence number from `first` on. The first slot is always occupied.
    row: VecDeque<Option<Box<T>>>,
    /// How many slots are occupied.
    taken: usize,
    /// All other entries. None has the incarnation of `first` with the same or a higher sequence number.
    others: BTreeMap<Xid, Box<T>>,
}

impl<T> XidMap<T> {
    /// An empty map.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            first: Xid {
                lineage: Lineage(0),
                incarnation: Incarnation { counter: 0, bits: 0 },
                seq: 0,
            },
            row: VecDeque::new(),
            taken: 0,
            others: BTreeMap::new(),
        }
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.taken + self.others.len()
    }

    /// Whether the map has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The value for an attempt.
    #[must_use]
    pub fn get(&self, xid: &Xid) -> Option<&T> {
        match self.place(xid) {
            Some(place) => self.row[place].as_deref(),
            None => self.others.get(xid).map(|kept| &**kept),
        }
    }

    /// The value for an attempt, mutably.
    pub fn get_mut(&mut self, xid: &Xid) -> Option<&mut T> {
        match self.place(xid) {
            Some(place) => self.row[place].as_deref_mut(),
            None => self.others.get_mut(xid).map(|kept| &mut **kept),
        }
    }

    /// Whether the map has an entry for an attempt.
    #[must_use]
    pub fn contains_key(&self, xid: &Xid) -> bool {
        self.get(xid).is_some()
    }

    /// Inserts a value, and returns the previous one.
    pub fn insert(&mut self, xid: Xid, kept: T) -> Option<Box<T>> {
        let kept = Box::new(kept);
        // Nearly always `xid` follows the row's last slot.
        let next = self.first.seq.checked_add(self.row.len() as u64);
        if !self.row.is_empty() && next == Some(xid.seq) && self.may_reach(&xid) {
            self.row.push_back(Some(kept));
            self.taken += 1;
            return None;
        }
        if self.place(&xid).is_none() && (self.others.contains_key(&xid) || !self.make_place(xid)) {
            return self.others.insert(xid, kept);
        }
        let place = self.place(&xid)?;
        let before = self.row[place].replace(kept);
        self.taken += usize::from(before.is_none());
        before
    }

    /// Removes an attempt, and returns its value.
    pub fn remove(&mut self, xid: &Xid) -> Option<Box<T>> {
        let Some(place) = self.place(xid) else {
            return self.others.remove(xid);
        };
        let kept = self.row[place].take()?;
        self.taken -= 1;
        self.drop_free_places();
        Some(kept)
    }

    /// All entries, in xid order.
    pub fn iter(&self) -> impl Iterator<Item = (Xid, &T)> {
        self.range(Bound::Unbounded)
    }

    /// All values, in xid order.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.iter().map(|(_, kept)| kept)
    }

    /// The entries from a lower bound on, in xid order.
    pub fn range(&self, from: Bound<Xid>) -> impl Iterator<Item = (Xid, &T)> {
        let first = self.first;
        let (place, behind) = match from {
            Bound::Included(xid) | Bound::Excluded(xid) if xid >= first => {
                (self.place(&xid).unwrap_or(self.row.len()), from)
            }
            Bound::Included(_) | Bound::Excluded(_) | Bound::Unbounded => (0, Bound::Included(first)),
        };
        let row = self.row.range(place..).enumerate();
        let row = row.filter_map(move |(at, kept)| {
            let seq = first.seq.wrapping_add((place + at) as u64);
            Some((Xid { seq, ..first }, kept.as_deref()?))
        });
        let others = |from| self.others.range((from, Bound::Unbounded));
        let others = |from| others(from).map(|(xid, kept)| (*xid, &**kept));
        let before = others(from).take_while(move |(xid, _)| *xid < first);
        let row = row.filter(move |(xid, _)| from != Bound::Excluded(*xid));
        before.chain(row).chain(others(behind))
    }

    /// The index of the attempt's slot, if the row covers it.
    fn place(&self, xid: &Xid) -> Option<usize> {
        let place = xid.seq.wrapping_sub(self.first.seq);
        let is_there = place < self.row.len() as u64 && self.is_of_the_row(xid);
        is_there.then_some(place as usize)
    }

    fn is_of_the_row(&self, xid: &Xid) -> bool {
        xid.incarnation == self.first.incarnation && xid.lineage == self.first.lineage
    }

    /// Extends the row to a new attempt. Returns `false` if the attempt must go into `others`.
    fn make_place(&mut self, xid: Xid) -> bool {
        if !self.row.is_empty() && xid < self.first {
            let more = self.first.seq.wrapping_sub(xid.seq);
            let may = self.is_of_the_row(&xid)
                && self.may_have(more.saturating_add(self.row.len() as u64))
                && !self.has_others_of_the_start_from(xid);
            if may {
                (0..more).for_each(|_| self.row.push_front(None));
                self.first = xid;
            }
            return may;
        }
        // Move entries that are too old, or of an earlier start, to `others`.
        while !self.row.is_empty() && !self.may_reach(&xid) {
            self.set_first_aside();
        }
        if self.row.is_empty() {
            if self.has_others_of_the_start_from(xid) {
                return false;
            }
            self.first = xid;
        }
        let places = xid.seq - self.first.seq + 1;
        self.row.resize_with(places as usize, || None);
        true
    }

    /// Whether the row may extend to an attempt after `first`.
    fn may_reach(&self, xid: &Xid) -> bool {
        self.is_of_the_row(xid) && self.may_have((xid.seq - self.first.seq).saturating_add(1))
    }

    /// Whether the row may have this many slots once one more is occupied.
    fn may_have(&self, places: u64) -> bool {
        places <= (SPARE_PLACES + PLACES_PER_ATTEMPT * (self.taken + 1)) as u64
    }

    fn has_others_of_the_start_from(&self, xid: Xid) -> bool {
        let last = Xid { seq: u64::MAX, ..xid };
        !self.others.is_empty() && self.others.range(xid..=last).next().is_some()
    }

    fn set_first_aside(&mut self) {
        if let Some(kept) = self.row.front_mut().and_then(Option::take) {
            self.taken -= 1;
            self.others.insert(self.first, kept);
        }
        self.drop_free_places();
    }

    fn drop_free_places(&mut self) {
        while let Some(None) = self.row.front() {
            self.row.pop_front();
            self.first.seq = self.first.seq.wrapping_add(1);
        }
    }
}

impl<T> Default for XidMap<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: PartialEq> PartialEq for XidMap<T> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl<T: Eq> Eq for XidMap<T> {}

impl<T: Hash> Hash for XidMap<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len().hash(state);
        self.iter().for_each(|kept| kept.hash(state));
    }
}

impl<T: fmt::Debug> fmt::Debug for XidMap<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    fn xid(start: u64, seq: u64) -> Xid {
        Xid {
            lineage: Lineage(u128::from(start / 2)),
            incarnation: Incarnation {
                counter: start % 2,
                bits: 7,
            },
            seq,
        }
    }

    /// Mostly the next numbers of one start, as machines see them; sometimes far away, or of another start.
    fn attempts() -> impl Strategy<Value = Vec<(bool, Xid)>> {
        let near = (0..40_u64, 0..12_u64).prop_map(|(step, back)| (2, step * 8 - (step * 8).min(back)));
        let far = (0..5_u64, prop_oneof![0..400_u64, Just(u64::MAX), Just(1 << 40)]);
        let xid = prop_oneof![8 => near, 1 => far].prop_map(|(start, seq)| xid(start, seq));
        prop::collection::vec((prop::bool::weighted(0.6), xid), 0..300)
    }

    proptest! {
        #[test]
        fn it_is_the_ordered_map_that_it_stands_for(steps in attempts(), from in (0..5_u64, 0..400_u64)) {
            let (mut map, mut plain) = (XidMap::new(), BTreeMap::new());
            for (number, (insert, xid)) in steps.into_iter().enumerate() {
                if insert {
                    prop_assert_eq!(map.insert(xid, number).map(|kept| *kept), plain.insert(xid, number));
                } else {
                    prop_assert_eq!(map.remove(&xid).map(|kept| *kept), plain.remove(&xid));
                }
                prop_assert_eq!(map.get(&xid), plain.get(&xid));
                prop_assert_eq!(map.len(), plain.len());
                prop_assert!(map.row.len() <= SPARE_PLACES + PLACES_PER_ATTEMPT * 300);
                prop_assert!(map.row.front().is_none_or(Option::is_some));
            }
            let all: Vec<_> = plain.iter().map(|(xid, number)| (*xid, number)).collect();
            prop_assert_eq!(map.iter().collect::<Vec<_>>(), all);
            let from = xid(from.0, from.1);
            for from in [Bound::Included(from), Bound::Excluded(from)] {
                let range = plain.range((from, Bound::Unbounded));
                let range: Vec<_> = range.map(|(xid, number)| (*xid, number)).collect();
                prop_assert_eq!(map.range(from).collect::<Vec<_>>(), range);
            }
            // The same content, inserted in another order, is equal.
            let mut again = XidMap::new();
            plain.iter().rev().for_each(|(xid, number)| drop(again.insert(*xid, *number)));
            prop_assert_eq!(&again, &map);
        }
    }

    #[test]
    fn the_last_number_has_none_after_it() {
        let mut map = XidMap::new();
        map.insert(xid(0, u64::MAX), 1);
        map.insert(xid(0, 0), 0);
        assert_eq!(map.values().collect::<Vec<_>>(), [&0, &1]);
    }

    #[test]
    fn one_that_stays_behind_does_not_keep_the_places_of_all_after_it() {
        let mut map = XidMap::new();
        map.insert(xid(0, 0), 0);
        for seq in 1..100_000 {
            map.insert(xid(0, seq), seq);
            if seq > 10 {
                map.remove(&xid(0, seq - 10));
            }
            assert!(
                map.row.len() <= SPARE_PLACES + PLACES_PER_ATTEMPT * 12,
                "{}",
                map.row.len()
            );
        }
        assert_eq!((map.get(&xid(0, 0)), map.len()), (Some(&0), 11));
    }
}
