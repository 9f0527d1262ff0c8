//! Holds what the coordinator knows about one participant name: its holder, its sessions and its unresolved attempts.

use alloc::collections::BTreeMap;
use core::hash::{Hash, Hasher};

use super::Acknowledged;
use super::undecidable::Undecidable;
use crate::{Incarnation, Lineage, Millis, Noted, Xid, XidMap};

/// Identifies one participant stream. The driver assigns it and never reuses it.
pub type SessionId = u64;

/// The maximum number of lineages (data directories) per name whose highest start is remembered.
const MAX_REMEMBERED_LINEAGES: usize = 16;

/// The highest start of each lineage that joined under one name.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Starts(pub(super) BTreeMap<Lineage, Incarnation>);

impl Hash for Starts {
    /// Hashes nothing. The value matters only for copied data directories, which the model lacks, and hashing it would
    /// multiply the model's states.
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Starts {
    /// Whether this lineage joined before with a higher counter, or with the same counter and other bits.
    pub(super) fn show_a_copy(&self, lineage: Lineage, said: Incarnation) -> bool {
        let highest = self.0.get(&lineage);
        highest.is_some_and(|highest| said != *highest && said.counter <= highest.counter)
    }

    pub(super) fn of(&self, lineage: Lineage) -> Option<Incarnation> {
        self.0.get(&lineage).copied()
    }

    /// Notes a start that joined. At the bound, drops a lineage other than this one and the holder.
    pub(super) fn remember(&mut self, lineage: Lineage, incarnation: Incarnation, holder: Lineage) {
        self.0.insert(lineage, incarnation);
        if self.0.len() > MAX_REMEMBERED_LINEAGES {
            let mut others = self.0.keys().copied();
            if let Some(gone) = others.find(|other| *other != lineage && *other != holder) {
                self.0.remove(&gone);
            }
        }
    }
}

/// What the coordinator keeps for one participant name.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Member {
    /// The lineage that holds the name.
    pub(super) lineage: Lineage,
    /// Live sessions, by lineage.
    pub(super) sessions: BTreeMap<Lineage, SessionId>,
    /// When the wait for the holder ends, while another lineage is joined for decisions only.
    pub(super) holder_awaited: Option<Millis>,
    /// The highest start of each lineage that joined since the coordinator started. It outlives the session.
    pub(super) starts: Starts,
    /// What was acknowledged under this name.
    pub(super) acknowledged: Acknowledged,
    /// Attempts for which it may still get a PREPARE, or a COMMIT that it has not acknowledged.
    pub(super) owed: XidMap<()>,
    /// Bytes of the operations that undecided transactions hold for it.
    pub(super) operation_bytes: usize,
    /// From PREPARE to the vote, smoothed, in sixteenths of a millisecond.
    pub(super) round_trip: Noted<Option<Millis>>,
    /// A Hello under this name was refused as rolled back, and none has been accepted since.
    pub(super) rolled_back: Noted<bool>,
    /// The lineage that lost the name and should probably have it back.
    pub(super) exchange: Noted<Exchange>,
    /// The participant's branches that this coordinator cannot decide.
    pub(super) undecidable: Noted<Undecidable>,
}

impl Member {
    pub(super) fn new(lineage: Lineage) -> Self {
        Self {
            lineage,
            sessions: BTreeMap::new(),
            holder_awaited: None,
            starts: Starts::default(),
            acknowledged: Acknowledged::default(),
            owed: XidMap::new(),
            operation_bytes: 0,
            round_trip: Noted::default(),
            rolled_back: Noted::default(),
            exchange: Noted::default(),
            undecidable: Noted::default(),
        }
    }

    /// The session of the lineage that holds the name.
    pub(super) fn full_session(&self) -> Option<(SessionId, Lineage)> {
        let session = self.sessions.get(&self.lineage)?;
        Some((*session, self.lineage))
    }

    /// Whether an operator retired the name.
    pub(super) fn is_retired(&self) -> bool {
        self.lineage == Lineage::NOBODY
    }

    pub(super) fn is_resource(&self) -> bool {
        self.lineage == Lineage::RESOURCE
    }

    /// Forgets the name's history, so that the next lineage to join is accepted in any state.
    pub(super) fn retire(&mut self) {
        self.starts = Starts::default();
        self.acknowledged = Acknowledged::default();
        self.rolled_back = Noted::default();
        self.exchange = Noted::default();
    }

    /// Whether nothing is owed to it, and it has no session.
    pub(super) fn is_idle(&self) -> bool {
        self.owed.is_empty() && self.sessions.is_empty()
    }

    pub(super) fn lowest_owed(&self, lineage: Lineage) -> Option<Xid> {
        let mut owed = self.owed.iter().map(|(xid, ())| xid);
        owed.find(|xid| xid.lineage == lineage)
    }
}

/// How long operators are shown that a lineage lost its name after it had acknowledged transactions: one day.
const EXCHANGE_SHOWN_MS: Millis = 24 * 60 * 60 * 1_000;

/// The lineage that lost its name after it had acknowledged transactions, and when it lost it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Exchange(Option<(Lineage, Millis)>);

impl Exchange {
    pub(super) fn is_shown(self, now: Millis) -> bool {
        self.0.is_some_and(|(_, since)| now < since + EXCHANGE_SHOWN_MS)
    }

    /// Notes that `lineage` takes the name. `mistaken` is the previous holder, if it had acknowledged transactions.
    /// Only the first lineage to lose the name is remembered, even if several wrong ones follow.
    pub(super) fn taken(&mut self, lineage: Lineage, mistaken: Option<Lineage>, now: Millis) {
        if self.0.is_some_and(|(former, _)| former == lineage) {
            self.0 = None;
        } else if !self.is_shown(now) {
            self.0 = mistaken.map(|former| (former, now));
        }
    }
}
