//! An index from a transaction id to its attempts; nearly every id has at most one.

use alloc::collections::{BTreeMap, BTreeSet, btree_map};

use crate::{Incarnation, Lineage, TransactionId, Xid};

/// A set of (id, attempt) pairs, keyed by a digest of the id: integer keys are more compact and compare faster than
/// strings.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct ById(BTreeMap<u64, OfDigest>);

/// The attempts whose ids share a digest. Callers choose the ids and can make any number collide, so colliding ids are
/// kept in a sorted set.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum OfDigest {
    One(TransactionId, Xid),
    /// At least two.
    More(BTreeSet<(TransactionId, Xid)>),
}

impl ById {
    pub(crate) fn insert(&mut self, id: TransactionId, xid: Xid) {
        self.insert_as(digest(&id), id, xid);
    }

    fn insert_as(&mut self, digest: u64, id: TransactionId, xid: Xid) {
        let mut known = match self.0.entry(digest) {
            btree_map::Entry::Vacant(place) => {
                place.insert(OfDigest::One(id, xid));
                return;
            }
            btree_map::Entry::Occupied(known) => known,
        };
        match known.get_mut() {
            OfDigest::One(one, its) if *one == id && *its == xid => {}
            OfDigest::One(one, its) => {
                let both = BTreeSet::from([(one.clone(), *its), (id, xid)]);
                known.insert(OfDigest::More(both));
            }
            OfDigest::More(more) => {
                more.insert((id, xid));
            }
        }
    }

    pub(crate) fn remove(&mut self, id: &TransactionId, xid: Xid) {
        let btree_map::Entry::Occupied(mut known) = self.0.entry(digest(id)) else {
            return;
        };
        match known.get_mut() {
            OfDigest::One(one, its) => {
                if one == id && *its == xid {
                    known.remove();
                }
            }
            OfDigest::More(more) => {
                more.remove(&(id.clone(), xid));
                if more.len() == 1
                    && let Some((id, xid)) = more.pop_first()
                {
                    known.insert(OfDigest::One(id, xid));
                }
            }
        }
    }

    /// The attempts of an id, in the order of their xids.
    pub(crate) fn attempts(&self, id: &TransactionId) -> impl Iterator<Item = Xid> {
        let (one, more) = match self.0.get(&digest(id)) {
            None => (None, None),
            Some(OfDigest::One(one, xid)) => ((one == id).then_some(*xid), None),
            Some(OfDigest::More(more)) => (None, Some(more.range((id.clone(), FIRST_XID)..))),
        };
        let more = more.into_iter().flatten();
        let more = more.take_while(move |(other, _)| other == id);
        one.into_iter().chain(more.map(|(_, xid)| *xid))
    }
}

/// Sorts before every attempt.
const FIRST_XID: Xid = Xid {
    lineage: Lineage(0),
    incarnation: Incarnation { counter: 0, bits: 0 },
    seq: 0,
};

fn digest(id: &TransactionId) -> u64 {
    let (words, rest) = id.as_str().as_bytes().as_chunks::<8>();
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    let words = words.iter().chain([&last]).copied().map(u64::from_le_bytes);
    words.fold(0, |digest: u64, word| {
        (digest.rotate_left(5) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::vec::Vec;

    #[test]
    fn each_id_has_its_own_attempts_in_order() {
        let id = |number: u64| TransactionId::new(&format!("transfer-{number}")).expect("an id");
        let xid = |seq| Xid { seq, ..FIRST_XID };
        let mut ids = ById::default();
        for seq in (0..300).rev() {
            ids.insert(id(seq % 100), xid(seq));
        }
        ids.remove(&id(7), xid(107));
        let attempts = |number| ids.attempts(&id(number)).map(|xid| xid.seq).collect::<Vec<_>>();
        assert_eq!(attempts(7), [7, 207]);
        assert_eq!(attempts(8), [8, 108, 208]);
        assert_eq!(attempts(100), []);
    }

    #[test]
    fn ids_that_were_made_to_have_one_digest_are_told_apart() {
        // Simulates a collision by inserting both ids under one digest.
        let [one, other] = ["a", "b"].map(|text| TransactionId::new(text).expect("an id"));
        let xid = |seq| Xid { seq, ..FIRST_XID };
        let mut ids = ById::default();
        for (seq, id) in [(1, &one), (2, &other), (3, &one)] {
            ids.insert_as(digest(&one), id.clone(), xid(seq));
        }
        assert_eq!(ids.attempts(&one).collect::<Vec<_>>(), [xid(1), xid(3)]);
        ids.remove(&one, xid(1));
        ids.remove(&one, xid(3));
        assert_eq!(ids.attempts(&one).collect::<Vec<_>>(), []);
        // Equality depends on the content, not on the history.
        let mut alone = ById::default();
        alone.insert_as(digest(&one), other, xid(2));
        assert_eq!(ids, alone);
    }
}
