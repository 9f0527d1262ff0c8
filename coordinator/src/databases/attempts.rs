//! Remembers who took part in the attempts that inventories have read.
//!
//! After a start, every agent asks for the commits since its mark. Without this, each would have all of them read again.

use std::hash::BuildHasher;

use covenant_rules::{Name, Xid};
use foldhash::HashMap;

/// The most attempts that are remembered, at about 100 bytes each.
const MAX_REMEMBERED: usize = 1_000_000;

/// They are forgotten when no inventory has asked for so many seconds.
const KEPT_S: u32 = 30;

#[derive(Default)]
pub(crate) struct Attempts {
    /// The bits of each attempt's participants.
    bits: HashMap<Xid, u64>,
    unused_s: u32,
}

impl Attempts {
    fn bits_of(&self, name: &Name) -> u64 {
        let hash = self.bits.hasher().hash_one(name);
        [0, 6, 12]
            .iter()
            .fold(0, |bits, shift| bits | 1 << (hash >> shift & 63))
    }

    /// Notes all who can have committed in this attempt.
    pub(crate) fn note<'a>(&mut self, xid: Xid, participants: impl Iterator<Item = &'a Name>) {
        if self.bits.len() < MAX_REMEMBERED {
            let bits = participants.fold(0, |bits, name| bits | self.bits_of(name));
            self.bits.insert(xid, bits);
        }
    }

    /// Leaves out attempts in which this database has certainly not committed.
    pub(crate) fn keep_possible(&mut self, name: &Name, attempts: &mut Vec<Xid>) {
        let own = self.bits_of(name);
        attempts.retain(|xid| self.bits.get(xid).is_none_or(|bits| bits & own == own));
        self.unused_s = 0;
    }

    /// A second has passed.
    pub(crate) fn tick(&mut self) {
        self.unused_s += 1;
        if self.unused_s > KEPT_S {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use covenant_rules::{Incarnation, Lineage};

    use super::*;

    #[test]
    fn a_database_gets_its_own_attempts_the_unread_ones_and_few_others() {
        let (mut known, name) = (Attempts::default(), |at| Name::new(&format!("db{at}")).unwrap());
        let xid = |seq| Xid {
            lineage: Lineage(1),
            incarnation: Incarnation { counter: 1, bits: 0 },
            seq,
        };
        for seq in 0..500 {
            known.note(xid(seq), [name(seq), name(seq + 1)].iter());
        }
        let mut read = 0;
        for at in 1..500 {
            let mut attempts = Vec::from_iter((0..=500).map(xid));
            known.keep_possible(&name(at), &mut attempts);
            assert!([at - 1, at, 500].iter().all(|seq| attempts.contains(&xid(*seq))));
            read += attempts.len();
        }
        assert!(read < 500 * 10, "{read}");
    }
}
