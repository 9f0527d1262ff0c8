//! The coordinator's log loses its end, though that was forced: damage that looks like a torn write, or an older copy
//! of the log put back (section 5).
//!
//! Mostly the data directory knows how far the log was forced, and the next start is SUSPECT at once. Where the
//! directory says nothing, a participant's position finds the loss when it joins; callers are let in after that. Section 5
//! says that such a copy is not always found out: here it always can be, because every participant knows of a position
//! well beyond its end, and no start of the coordinator goes with it, whose counter the next one would repeat.

use covenant_ledger::simulated::SimulatedLedger;
use covenant_rules::{Lineage, Lsn, Record};

use crate::cluster::{Cluster, Happening};
use crate::node::Node;
use crate::seen::Seen;
use crate::setup::Death;

/// The records that make a log one: LINEAGE and its first INCARNATION. Without them a start is refused.
const FIRST_RECORDS: Lsn = 2;
/// Starts, and what else is appended before a participant joins, do not reach the positions that are known.
const BEFORE_A_JOIN: Lsn = 8;

impl Cluster {
    /// So many forced records, fewer if that is all there are, are gone from the end of the coordinator's log, which
    /// starts again without them. Not `noted`: the data directory does not know, and at least so many go that every
    /// participant knows of some. Nothing happens where that cannot be.
    pub fn lose_coordinators_tail(&mut self, records: Lsn, noted: bool) {
        let disk = &self.coordinator.disk;
        let start = |record: &Record| matches!(record, Record::Incarnation(_));
        let last_start = disk.records.iter().rposition(start).map_or(0, |at| at as Lsn + 1);
        let kept = match (disk.base, noted) {
            (0, true) => FIRST_RECORDS,
            (base, true) => base,
            (base, false) => base + last_start,
        };
        let forced = disk.forced;
        let mut end = forced.saturating_sub(records).max(kept);
        if !noted {
            let known = (0..self.participants.len()).map(|who| self.position_known_to(who));
            end = end.min(known.min().unwrap_or(0).saturating_sub(BEFORE_A_JOIN));
        }
        if end < kept || end >= forced {
            return;
        }
        let node = Node::Coordinator;
        self.kill(node, Death::Process);
        trace!(self, node, "its log ends at {end}, and {forced} was forced");
        self.see(&Seen::TailLost { noted });
        self.coordinator.disk.forced = end;
        self.take_back(node, 0, true);
        self.coordinator.lost_tail = Some(forced).filter(|_| noted);
        self.after(5_000, Happening::Restart(node));
    }

    /// The highest position of the coordinator's log that a participant's disk would still tell after a crash.
    fn position_known_to(&self, who: usize) -> Lsn {
        let (own, of) = (&self.participants[who], self.history.lineage());
        let replayed =
            SimulatedLedger::replay(&own.checkpoint, own.disk.durable(), self.setup.floor_tombstones);
        let Ok(mut ledger) = replayed else {
            return 0;
        };
        let positions = match ledger.start(Lineage(0), 0, 0) {
            Ok((recovered, _)) => recovered.positions,
            Err(_) => return 0,
        };
        let of_this_log = positions.iter().filter(|(lineage, _)| Some(*lineage) == of);
        of_this_log.map(|(_, position)| *position).max().unwrap_or(0)
    }
}
