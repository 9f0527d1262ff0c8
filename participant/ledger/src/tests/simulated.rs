//! The ledger without a journal: what it appends gives the same books again, with and without a checkpoint.

use super::support::*;
use crate::simulated::{Checkpoint, Shown, SimulatedLedger, StoredRecord};

const TOMBSTONES_PER_MARK: usize = 4;

fn asked(seq: u64) -> Branch {
    branch(seq, "alice-10")
}

fn recover(checkpoint: &Checkpoint, log: &[StoredRecord]) -> SimulatedLedger {
    SimulatedLedger::replay(checkpoint, log, TOMBSTONES_PER_MARK).unwrap()
}

#[test]
fn a_simulated_ledger_is_rebuilt_from_what_it_appended_whether_checkpointed_or_not() {
    let mut ledger = recover(&Checkpoint::default(), &[]);
    let (recovered, start) = ledger.start(Lineage(1), 5, 0).unwrap();
    assert_eq!((recovered.identity.incarnation.counter, start), (1, 2));
    ledger.open_account(&"alice=100:THB".parse().unwrap(), 0).unwrap();
    assert_eq!(ledger.vote(&asked(1), 0).unwrap(), (Vote::Yes, 4));
    assert_eq!(ledger.vote(&asked(2), 0).unwrap(), (Vote::Yes, 5));
    assert_eq!(ledger.commit(xid(1), 0).unwrap(), 6);
    let log = ledger.take_appended();
    let whole = recover(&Checkpoint::default(), &log);
    let first_half = recover(&Checkpoint::default(), &log[..4]).checkpoint(&Checkpoint::default());
    assert_eq!(first_half.lsn, 4);
    let halves = recover(&first_half, &log[4..]);
    for again in [&whole, &halves] {
        assert_eq!(again.books(), ledger.books());
        assert_eq!(again.prepared().map(|(xid, _)| xid).collect::<Vec<_>>(), [xid(2)]);
    }
    // P2 finds the effect of the first attempt in the log and in a checkpoint's entries.
    let all = recover(&Checkpoint::default(), &log).checkpoint(&Checkpoint::default());
    for mut again in [whole, recover(&all, &[])] {
        let another = Branch {
            xid: xid(3),
            ..asked(1)
        };
        assert!(matches!(again.vote(&another, 0).unwrap(), (Vote::No(_), 0)));
    }
}

#[test]
fn tombstones_of_earlier_starts_count_towards_a_low_water_mark_record() {
    let mut ledger = recover(&Checkpoint::default(), &[]);
    ledger.start(Lineage(1), 5, 0).unwrap();
    ledger.open_account(&"alice=100:THB".parse().unwrap(), 0).unwrap();
    for seq in 1..=TOMBSTONES_PER_MARK as u64 {
        ledger.vote(&asked(seq), 0).unwrap();
        ledger.commit(xid(seq), 0).unwrap();
    }
    let mut again = recover(&Checkpoint::default(), &ledger.take_appended());
    let floor = Floor { counter: 1, seq: 99 };
    again.raise_floor(COORDINATOR, floor).unwrap();
    let appended = again.take_appended();
    let shown: Vec<_> = appended.iter().map(StoredRecord::shown).collect();
    assert_eq!(shown, [Shown::Floor(COORDINATOR, floor)]);
    assert_eq!(again.branches(), 0);
}
