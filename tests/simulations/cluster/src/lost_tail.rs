//! Removes forced records from the end of the coordinator's log, like damage that resembles a torn write, or an older
//! copy put back (section 5).
//!
//! Usually the data directory records how far the log was forced, and the next start is SUSPECT at once. Otherwise the
//! position that a joining participant reports reveals the loss, and callers are admitted only after that. Section 5
//! allows such a loss to go undetected. Here it is always detectable: every participant knows a position well beyond
//! the new end, and no INCARNATION record is lost, so no start repeats a counter.

use covenant_ledger::simulated::SimulatedLedger;
use covenant_rules::{Lineage, Lsn, Record};

use crate::cluster::{Cluster, Happening};
use crate::node::Node;
use crate::seen::Seen;
use crate::setup::Death;

/// LINEAGE and the first INCARNATION. A log without them is refused at start.
const FIRST_RECORDS: Lsn = 2;
/// Room for the records appended before a participant joins, so that they do not reach a position that it knows.
const BEFORE_A_JOIN: Lsn = 8;

impl Cluster {
    /// Removes up to `records` forced records from the end of the coordinator's log, and restarts the coordinator.
    /// Without `noted`, the data directory does not show the loss, and more records may be removed so that every
    /// participant can detect it. Does nothing if that is impossible.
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
        self.coordinator.lost_tail = noted.then_some(forced);
        self.after(5_000, Happening::Restart(node));
    }

    /// The highest position of the coordinator's log that a participant would still report after a crash.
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
