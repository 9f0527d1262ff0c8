//! Works out how long money was held, and how much of that time a crash caused.

use std::ops::Range;

use covenant_client::UnixMillis;
use covenant_kit::object::Object;

use super::cluster::Node;

/// The time of one branch from PREPARED to its end.
pub(super) struct Hold {
    pub(super) id: String,
    pub(super) ledger: Node,
    /// COMMITTED or ABORTED.
    pub(super) ended: &'static str,
    pub(super) time: Range<UnixMillis>,
}

/// The time a ledger was cut off from the coordinator: from the crash of either until the ledger rejoined.
pub(super) struct Outage {
    pub(super) ledger: Node,
    pub(super) dead: Node,
    pub(super) time: Range<UnixMillis>,
}

impl Hold {
    /// Describes the hold as an object and as text. It counts as blocked from the first outage that overlaps it.
    pub(super) fn report(&self, outages: &[Outage]) -> (Object, String) {
        let (id, ledger, ended) = (&self.id, self.ledger.name(), self.ended);
        let Range { start, end } = self.time;
        let mut own = outages.iter().filter(|outage| outage.ledger == self.ledger);
        let met = own.find(|outage| start < outage.time.end && outage.time.start < end);
        let blocked = met.map_or(0, |outage| end.saturating_sub(start.max(outage.time.start)));
        let (held, dead) = (end.saturating_sub(start), met.map(|outage| outage.dead.name()));
        let mut text = format!("{id:<5} {ledger}: {ended:<9} held {held} ms");
        text.extend(dead.map(|dead| format!(", of which {blocked} ms blocked by the crash of {dead}")));
        let object = Object::default()
            .with("transaction_id", id)
            .with("ledger", ledger)
            .with("ended", ended)
            .with("held_ms", held)
            .with("blocked_ms", blocked)
            .with("blocked_by", dead);
        (object, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_is_blocked_from_its_own_ledgers_outage_to_its_end() {
        let (ledger, dead, time) = (Node::LedgerB, Node::Coordinator, 1_000..1_640);
        let outages = [Outage { ledger, dead, time }];
        for (ledger, time, blocked) in [
            (ledger, 900..1_712, 712),
            (ledger, 1_600..1_700, 100),
            (ledger, 100..200, 0),
            (Node::LedgerA, 900..1_712, 0),
        ] {
            let hold = Hold {
                id: "T".to_owned(),
                ledger,
                ended: "COMMITTED",
                time,
            };
            assert_eq!(serde_json::json!(hold.report(&outages).0)["blocked_ms"], blocked);
        }
    }
}
