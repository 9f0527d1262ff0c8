//! Tracks what each participant acknowledged, to refuse one that comes back with an older state (section 8).
//!
//! ACK leaves after COMMITTED is forced, and a participant keeps that until its floor has passed the attempt. So its
//! Hello always lies above all that it acknowledged. One below was restored from a backup, or is an older copy: what
//! committed since is missing in it, and nobody would send it again. What it had not acknowledged is sent again, and
//! found by LOST_STATE (C12).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::{Coordinator, Fold};
use crate::{Floor, Hello, Lineage, Name, Record, Xid};

/// The most lineages of one name of which this is remembered; each is a data directory of its own.
const MAX_REMEMBERED: usize = 16;

/// Of each lineage of one name, what lies above every attempt whose COMMIT it acknowledged.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Acknowledged(BTreeMap<Lineage, Floor>);

impl Hash for Acknowledged {
    /// Nothing: only older states of a participant meet it, and an exploration without them would visit every state
    /// several times for it.
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Acknowledged {
    /// What lies above all that this lineage acknowledged; zero for nothing.
    #[must_use]
    pub fn of(&self, lineage: Lineage) -> Floor {
        self.0.get(&lineage).copied().unwrap_or_default()
    }

    /// All lineages that acknowledged anything.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Lineage, Floor)> {
        self.0.iter().map(|(lineage, above)| (*lineage, *above))
    }

    /// Of too many lineages the one is dropped that stopped first.
    pub(super) fn raise(&mut self, lineage: Lineage, above: Floor) {
        if above == Floor::default() {
            return;
        }
        let known = self.0.entry(lineage).or_default();
        *known = above.max(*known);
        if self.0.len() > MAX_REMEMBERED {
            let others = self.0.iter().filter(|(other, _)| **other != lineage);
            if let Some(first) = others.min_by_key(|(_, above)| **above).map(|(other, _)| *other) {
                self.0.remove(&first);
            }
        }
    }
}

impl Fold {
    /// END: whoever voted YES acknowledged, but for branches that an operator's FORGET resolved.
    pub(super) fn all_acknowledged(&mut self, xid: Xid) {
        let Some(open) = self.open.get(&xid).filter(|_| self.lineage == Some(xid.lineage)) else {
            return;
        };
        let branches = open.outcome.branches.iter();
        let mut retired = Vec::new();
        for branch in branches.filter(|branch| branch.voted_yes() && branch.forgotten.is_none()) {
            // In a checkpoint participants come after it, and say it themselves.
            match (self.participants.get_mut(&branch.participant), branch.lineage) {
                // Whoever joins next under the name is taken as he is.
                (Some(holder), _) if holder.is_nobody() => retired.push(branch.participant.clone()),
                (Some(holder), Some(voter)) => holder.acknowledged.raise(voter, Floor::above(xid)),
                (Some(_), None) | (None, _) => {}
            }
        }
        for name in retired {
            self.drop_retired(&name);
        }
    }

    /// Who holds which name, for a checkpoint. The last record of a name says it; those before it, what others acknowledged.
    pub(super) fn participant_records(&self, records: &mut Vec<Record>) {
        for (name, holder) in &self.participants {
            let acknowledged = &holder.acknowledged;
            let others = acknowledged
                .iter()
                .filter(|(lineage, _)| *lineage != holder.lineage);
            let last = (holder.lineage, acknowledged.of(holder.lineage));
            records.extend(
                others
                    .chain([last])
                    .map(|(lineage, acknowledged)| Record::Participant {
                        name: name.clone(),
                        lineage,
                        acknowledged,
                    }),
            );
        }
    }
}

impl Coordinator {
    /// ACK of a branch that was not resolved. It counts at once: this process sends no COMMIT again.
    pub(super) fn acknowledged(&mut self, participant: &Name, lineage: Lineage, xid: Xid) {
        if xid.lineage == self.lineage
            && let Some(known) = self.participants.get_mut(participant)
        {
            known.acknowledged.raise(lineage, Floor::above(xid));
        }
    }

    /// Whether this participant acknowledged what it does not know any more.
    pub(super) fn is_rolled_back(&self, hello: &Hello) -> bool {
        let known = self.participants.get(&hello.name);
        let acknowledged = known.map_or(Floor::default(), |known| known.acknowledged.of(hello.lineage));
        let mut seen = hello.positions.iter();
        let seen = seen.find(|seen| seen.lineage == self.lineage);
        seen.map_or(Floor::default(), |seen| seen.promised) < acknowledged
    }
}
