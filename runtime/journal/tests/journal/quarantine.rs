//! A stored value that is missing or altered is refused or quarantined. `lost_tail` corrupts sled's own bytes.

use crate::common::*;
use covenant_journal::{Error, Force, Records, Space, limits};

on_both!(
    a_corrupt_archive_block_hides_only_its_items,
    corrupt_records_are_quarantined_and_a_gap_is_refused,
    a_missing_chunk_quarantines_its_entry,
    a_checkpoint_with_a_missing_slice_or_a_corrupt_switch_is_refused
);

fn a_corrupt_archive_block_hides_only_its_items(store: &Store) {
    /// Six items of this size fill a block.
    const ITEM_BYTES: usize = limits::CHUNK_BYTES * 2 / 13;
    let opened = store.open();
    let archive = (0..100_u8).map(|item| vec![item; ITEM_BYTES]).collect();
    checkpoint(&opened.journal, up_to(0, numbered([]), archive));
    drop(opened);
    store.alter(Space::Archive, 3, Some(50));
    store.alter(Space::Archive, 9, None);
    let reader = store.open().archive;
    let mut hidden = Vec::new();
    let mut seen = 0;
    for item in reader.scan(0) {
        match item {
            Ok((index, bytes)) => {
                assert_eq!(bytes, vec![index as u8; ITEM_BYTES]);
                assert_eq!(reader.get(index).unwrap(), Some(bytes));
                seen += 1;
            }
            Err(Error::ArchiveDamaged { first, last, .. }) => hidden.extend(first..=last),
            Err(other) => panic!("{other}"),
        }
    }
    assert_eq!(hidden, (18..24).chain(54..60).collect::<Vec<_>>());
    assert_eq!(seen, 88);
    let shown = |item: Result<(u64, Vec<u8>), Error>| format!("{item:?}");
    let mut read = Vec::new();
    let whole: Result<(), Error> = reader.read_all(<[u8]>::to_vec, |item| {
        read.push(shown(item));
        Ok(())
    });
    whole.unwrap();
    assert_eq!(read, reader.scan(0).map(shown).collect::<Vec<_>>());
    let mut taken = 0;
    let ended = reader.read_all(<[u8]>::len, |item| {
        taken += 1;
        item.map(drop)
    });
    assert!(
        matches!(ended, Err(Error::ArchiveDamaged { first: 18, .. })),
        "{ended:?}"
    );
    assert_eq!(taken, 19, "something came after an error");
    for index in hidden {
        fails(reader.get(index), "ArchiveDamaged");
    }
}

/// Replays the store, then appends 77. Returns each record's number or, for corruption, its LSNs and any readable id.
fn replayed(store: &Store) -> String {
    let opened = store.open();
    let shown = opened.replay.map(Result::unwrap).map(|one| match one.record {
        Ok(envelope) => number_of(&envelope).to_string(),
        Err(corrupt) => {
            let id = corrupt.head.and_then(|head| head.transaction_id);
            format!("{:?}({})", one.lsns.unwrap_or(0..=0), id.unwrap_or_default())
        }
    });
    let shown = Vec::from_iter(shown).join(" ");
    force_all(&opened.journal, [77]);
    shown
}

fn corrupt_records_are_quarantined_and_a_gap_is_refused(store: &Store) {
    let journal = store.open().journal;
    checkpoint(&journal, up_to(0, numbered([20, 21]), vec![]));
    for entry in [1..=2, 3..=4, 5..=8, 9..=9] {
        force(&journal, &numbered(entry));
    }
    drop(journal);
    store.alter(Space::Checkpoint, 0, Some(-1)); // a payload
    store.alter(Space::Log, 0, Some(-1)); // a payload
    store.alter(Space::Log, 1, Some(-50)); // the xid in a record's head
    store.alter(Space::Log, 2, Some(8)); // the header of an entry
    assert_eq!(replayed(store), "20 0..=0(T21) 1 2..=2(T2) 3 4..=4() 5..=8() 9");
    store.alter(Space::Log, 3, None);
    store.is_refused("Gap { expected: 9, found: 10 }");
}

fn a_missing_chunk_quarantines_its_entry(store: &Store) {
    for _ in 0..3 {
        force(
            &store.open().journal,
            &one(1, limits::CHUNK_BYTES * 5 / 2, Force::Now),
        );
    }
    force_all(&store.open().journal, [4]);
    // Each entry has three chunks, and loses a different one.
    for chunk in [8, 4, 0] {
        store.alter(Space::Log, chunk, None);
    }
    assert_eq!(replayed(store), "1..=1() 2..=2() 3..=3() 4");
}

fn a_checkpoint_with_a_missing_slice_or_a_corrupt_switch_is_refused(store: &Store) {
    let mut records = Records::new();
    (0..3).for_each(|_| push(&mut records, 5, 48_000, Force::Lazy));
    checkpoint(&store.open().journal, up_to(0, records, vec![]));
    for (at, (key, _)) in store.stored(Space::Checkpoint).iter().enumerate().rev() {
        if key.as_bytes()[8..12] == 1_u32.to_be_bytes() {
            store.alter(Space::Checkpoint, at, None);
        }
    }
    store.is_refused("CheckpointIncomplete");
    store.alter(Space::Meta, 0, Some(4));
    store.is_refused("Corrupted");
}
