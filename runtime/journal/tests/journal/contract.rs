//! Tests the journal's contract on disk and in memory: order, durability, checkpoints, archive.
//!
//! Crashes between batches are tested in `crash.rs`, and power cuts by replaying recorded writes (tests/soak/src/power).

use crate::common::*;
use covenant_journal::{ArchiveReader, Checkpoint, Force, Records, Space, limits};

on_both!(
    a_new_journal_is_empty_and_says_so,
    what_was_waited_for_is_durable,
    a_lazy_record_becomes_durable_by_itself,
    a_lazy_record_rides_on_the_next_force,
    reopen_goes_on_at_the_next_lsn,
    close_forces_what_waits_and_takes_no_more,
    records_of_every_size_come_back,
    a_large_append_is_cut_into_bounded_forces_and_entries,
    thousands_of_waiters_all_complete,
    a_checkpoint_replaces_the_log_below_it,
    a_checkpoint_may_end_inside_an_entry,
    archive_items_of_every_size_come_back,
    the_archive_drops_what_it_is_told_to,
);

fn reopened_numbers(store: &Store) -> Vec<u64> {
    numbers(store.open().replay)
}

fn a_new_journal_is_empty_and_says_so(store: &Store) {
    let opened = store.open();
    assert!(opened.created);
    assert_eq!(opened.journal.next_lsn(), 1);
    assert_eq!(opened.journal.durable_lsn(), 0);
    assert_eq!((opened.archive.start(), opened.archive.end()), (0, 0));
    assert_eq!(opened.replay.count(), 0);
}

fn what_was_waited_for_is_durable(store: &Store) {
    let journal = store.open().journal;
    let mut durable = journal.durable();
    for number in 1..=50 {
        let lsn = journal.append(&one(number, 0, Force::Now));
        assert_eq!(lsn, number);
        block_on(journal.wait_durable(lsn));
        assert!(journal.durable_lsn() >= lsn);
        block_on(async { durable.wait_for(|durable| *durable >= lsn).await.map(drop) }).unwrap();
    }
    assert_eq!(journal.backlog_bytes(), 0);
    let stats = journal.stats();
    assert_eq!(stats.records, 50);
    assert!(stats.forces >= stats.entries && stats.entries <= 50 && stats.bytes > 50 * 20);
}

fn a_lazy_record_becomes_durable_by_itself(store: &Store) {
    let journal = store.open().journal;
    let lsn = journal.append(&one(1, 0, Force::Lazy));
    block_on(journal.wait_durable(lsn));
    assert_eq!(journal.stats().entries, 1);
}

fn a_lazy_record_rides_on_the_next_force(store: &Store) {
    let journal = store.open().journal;
    let mut records = one(1, 0, Force::Lazy);
    push(&mut records, 2, 0, Force::Now);
    force(&journal, &records);
    assert_eq!(journal.stats().entries, 1);
    assert_eq!(journal.durable_lsn(), 2);
}

fn reopen_goes_on_at_the_next_lsn(store: &Store) {
    for round in 0..4 {
        let opened = store.open();
        assert_eq!(opened.journal.next_lsn(), round * 10 + 1);
        assert_eq!(opened.journal.durable_lsn(), round * 10);
        force_all(&opened.journal, round * 10 + 1..=round * 10 + 10);
    }
    assert_eq!(reopened_numbers(store), (1..=40).collect::<Vec<_>>());
}

fn close_forces_what_waits_and_takes_no_more(store: &Store) {
    let journal = store.open().journal;
    let last = journal.append(&numbered(1..=100));
    let waiter = journal.wait_durable(last);
    journal.close().unwrap();
    block_on(waiter);
    assert_eq!(journal.append(&one(101, 0, Force::Now)), 101);
    fails(
        journal.start_checkpoint(Checkpoint::default(), Default::default()),
        "Stopped",
    );
    journal.close().unwrap();
    drop(journal);
    assert_eq!(reopened_numbers(store), (1..=100).collect::<Vec<_>>());
}

/// Bytes that a record of `push` has besides its padding, for one-digit numbers.
const AROUND: usize = 8 + 40 + 2 + 8 + 8;

fn records_of_every_size_come_back(store: &Store) {
    let around_a_chunk = (limits::CHUNK_BYTES - 40..=limits::CHUNK_BYTES + 3).map(|size| size - AROUND);
    let largest = limits::MAX_RECORD_BYTES - AROUND;
    let mut sizes = vec![0, 1, largest - 1, largest];
    sizes.extend([4095, 4096, 4097].map(|size| size - AROUND));
    sizes.extend(around_a_chunk);
    let journal = store.open().journal;
    for size in &sizes {
        force(&journal, &one(5, *size, Force::Now));
    }
    let mut together = Records::new();
    sizes
        .iter()
        .for_each(|size| push(&mut together, 6, *size, Force::Now));
    force(&journal, &together);
    drop(journal);
    let found: Vec<usize> = store
        .open()
        .replay
        .map(|replayed| {
            let envelope = replayed.unwrap().record.unwrap();
            number_of(&envelope);
            envelope.payload.len() - 8
        })
        .collect();
    assert_eq!(found, [&sizes[..], &sizes[..]].concat());
}

fn a_large_append_is_cut_into_bounded_forces_and_entries(store: &Store) {
    let journal = store.open().journal;
    let records = numbered(1..=20_000);
    force(&journal, &records);
    let stats = journal.stats();
    for (what, counted, bytes) in [
        ("forces", stats.forces, limits::MAX_ENTRY_BYTES),
        ("entries", stats.entries, limits::CHUNK_BYTES),
    ] {
        let least = records.encoded_bytes().div_ceil(bytes) as u64;
        assert!(
            (least..=least + least / 8 + 1).contains(&counted),
            "{counted} {what}, {least} would do"
        );
    }
    drop(journal);
    for (_, chunk) in store.stored(Space::Log) {
        assert!(chunk.len() <= limits::CHUNK_BYTES);
    }
    assert_eq!(reopened_numbers(store).len(), 20_000);
}

fn thousands_of_waiters_all_complete(store: &Store) {
    let journal = store.open().journal;
    // They wait before the records are appended, in falling order.
    let waiters: Vec<_> = (1..=5_000).rev().map(|lsn| journal.wait_durable(lsn)).collect();
    journal.append(&numbered(1..=5_000));
    block_on(async {
        for waiter in waiters {
            waiter.await;
        }
    });
    assert_eq!(journal.durable_lsn(), 5_000);
}

fn a_checkpoint_replaces_the_log_below_it(store: &Store) {
    let journal = store.open().journal;
    force_all(&journal, 1..=2_000);
    let before = journal.log_bytes();
    checkpoint(&journal, up_to(2_000, numbered([1, 2, 3]), vec![]));
    assert!(
        before > 0 && journal.log_bytes() == 0,
        "{before} bytes, then {}",
        journal.log_bytes()
    );
    force_all(&journal, 2_001..=2_005);
    let log_bytes = journal.log_bytes();
    drop(journal);
    let opened = store.open();
    assert_eq!(opened.journal.log_bytes(), log_bytes);
    assert_eq!(opened.replay.checkpoint_lsn(), 2_000);
    assert_eq!(
        numbers(opened.replay),
        [1, 2, 3, 2_001, 2_002, 2_003, 2_004, 2_005]
    );
    drop((opened.journal, opened.archive));
    let first = store.stored(Space::Log).remove(0);
    assert!(
        first.0.as_bytes() >= &2_001_u64.to_be_bytes()[..],
        "{first:?} should be gone"
    );
}

fn a_checkpoint_may_end_inside_an_entry(store: &Store) {
    let journal = store.open().journal;
    force(&journal, &numbered(1..=10));
    checkpoint(&journal, up_to(4, numbered([100]), vec![]));
    drop(journal);
    assert_eq!(reopened_numbers(store), [100, 5, 6, 7, 8, 9, 10]);
    let journal = store.open().journal;
    assert_eq!(journal.next_lsn(), 11);
    checkpoint(&journal, up_to(10, numbered([]), vec![]));
    assert_eq!(journal.log_bytes(), 0);
    drop(journal);
    let opened = store.open();
    assert_eq!(opened.journal.next_lsn(), 11);
    assert!(!opened.created);
}

fn items() -> Vec<Vec<u8>> {
    let mut sizes = vec![0, 1, 80, 80, 80];
    sizes.extend([10, 9, 8, 7, 0].map(|less| limits::CHUNK_BYTES - less));
    sizes.extend([20_000, 5, 48 * 1024, 80]);
    (0..200_usize)
        .map(|item| vec![item as u8; sizes[item % sizes.len()]])
        .collect()
}

fn archived(reader: &ArchiveReader, from: u64) -> Vec<(u64, Vec<u8>)> {
    reader.scan(from).map(Result::unwrap).collect()
}

fn archive_items_of_every_size_come_back(store: &Store) {
    let items = items();
    let opened = store.open();
    let work = up_to(0, numbered([]), items.clone());
    checkpoint(&opened.journal, work);
    let expected: Vec<(u64, Vec<u8>)> = (0..).zip(items).collect();
    assert_eq!(archived(&opened.archive, 0), expected);
    drop(opened);
    let reader = store.open().archive;
    assert_eq!((reader.start(), reader.end()), (0, 200));
    for (index, item) in &expected {
        assert_eq!(reader.get(*index).unwrap().as_ref(), Some(item), "item {index}");
    }
    assert_eq!(reader.get(200).unwrap(), None);
    for from in [0, 1, 4, 11, 12, 13, 150, 199, 200, 1_000] {
        let rest = expected.get(from as usize..).unwrap_or_default();
        assert_eq!(archived(&reader, from), rest, "from {from}");
    }
}

fn the_archive_drops_what_it_is_told_to(store: &Store) {
    let opened = store.open();
    let (journal, reader) = (opened.journal, opened.archive);
    let item = |index: u64| format!("{index:0100}").into_bytes();
    let work = |archive, archive_drop_before| Checkpoint {
        archive,
        archive_drop_before,
        ..Checkpoint::default()
    };
    checkpoint(&journal, work((0..1_000).map(item).collect(), 0));
    checkpoint(&journal, work((1_000..1_100).map(item).collect(), 505));
    assert_eq!((reader.start(), reader.end()), (505, 1_100));
    assert_eq!(reader.get(504).unwrap(), None);
    assert_eq!(
        archived(&reader, 0),
        (505..1_100).map(|index| (index, item(index))).collect::<Vec<_>>()
    );
    drop((journal, reader, opened.replay));
    let first = store.stored(Space::Archive).remove(0);
    let first = u64::from_be_bytes(*first.0.as_bytes().first_chunk().unwrap());
    assert!(
        (480..=505).contains(&first),
        "block {first} should have been dropped or kept"
    );

    let opened = store.open();
    assert_eq!(opened.archive.get(505).unwrap(), Some(item(505)));
    checkpoint(&opened.journal, work(Vec::new(), 1_100));
    assert_eq!(archived(&opened.archive, 0), []);
    checkpoint(&opened.journal, work(vec![item(1_100)], 0));
    assert_eq!(archived(&opened.archive, 0), [(1_100, item(1_100))]);
}

#[test]
fn a_second_checkpoint_at_once_is_refused() {
    let store = Store::default();
    let journal = store.open().journal;
    store.memory.hang();
    journal
        .start_checkpoint(up_to(0, numbered([1]), vec![]), Default::default())
        .unwrap();
    fails(
        journal.start_checkpoint(Checkpoint::default(), Default::default()),
        "CheckpointBusy",
    );
    store.memory.resume();
}
