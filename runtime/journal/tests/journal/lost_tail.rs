//! A corrupt log file never loses forced records silently: an open has them all, reports the loss, or fails.
//!
//! After a power cut the end mark may be older than the log; a loss after that mark is not detected.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::*;
use covenant_journal::{Error, Force, Image, Journal, LostTail, MemoryImage, Opened, Options, Space, Stage};

/// Positions to corrupt in each of the last segments.
const PARTS: usize = 40;
const RECORDS: u64 = 3_000;
/// Items that each of the two checkpoints adds to the archive.
const ITEMS: usize = 50;
const RECORD_BYTES: usize = 700;

fn item(number: u64) -> Vec<u8> {
    vec![number as u8; 1_000]
}

fn lost(ends_at: u64, forced: u64) -> Option<LostTail> {
    Some(LostTail { ends_at, forced })
}

/// A directory as a process that died leaves it.
fn killed() -> Store {
    let living = Store::on_disk();
    let opened = living.open();
    let journal = &opened.journal;
    for numbers in [1..=500, 501..=RECORDS - 500, RECORDS - 499..=RECORDS] {
        let last = *numbers.end();
        for number in numbers {
            let lsn = journal.append(&one(number, RECORD_BYTES, Force::Now));
            if number % 10 == 0 {
                block_on(journal.wait_durable(lsn));
            }
        }
        if last < RECORDS {
            let items = (opened.archive.end()..).take(ITEMS).map(item).collect();
            checkpoint(journal, up_to(last, numbered(1..=last), items));
        }
    }
    living.copy()
}

/// The byte ranges of the log's last segments, without trailing zeros.
fn last_segments(db: &[u8], count: usize) -> Vec<std::ops::Range<usize>> {
    segments(db)
        .iter()
        .rev()
        .take(count)
        .map(|(_, at)| {
            let end = db.len().min(at + SEGMENT_BYTES);
            let used = db[*at..end].iter().rposition(|byte| *byte != 0).unwrap();
            *at..at + used + 1
        })
        .collect()
}

/// What became of the records: all there or marked as corrupt, a loss that was reported, or a refusal.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Found {
    Everything,
    Corruption,
    Loss,
    Refusal,
}

fn found(opened: Result<Opened, Error>) -> Found {
    let opened = match opened {
        Err(error) => {
            assert!(error.to_string().len() > 20, "{error}");
            return Found::Refusal;
        }
        Ok(opened) => opened,
    };
    if let Some(LostTail { ends_at, forced }) = opened.lost_tail {
        assert_eq!(forced, RECORDS);
        assert_eq!(opened.journal.durable_lsn(), ends_at);
        fails(opened.refuse_lost_tail(), "TailLost");
        return Found::Loss;
    }
    let mut next = 1;
    let mut corruption = false;
    for replayed in opened.replay {
        match replayed.unwrap().record {
            Ok(envelope) => {
                assert_eq!(number_of(&envelope), next);
                next += 1;
            }
            Err(corrupt) => {
                corruption = true;
                next += corrupt.records;
            }
        }
    }
    assert_eq!(next, RECORDS + 1, "records are gone and nobody said so");
    let items: Vec<_> = opened.archive.scan(0).collect();
    assert!(items.iter().flatten().all(|(n, bytes)| *bytes == item(*n)));
    corruption |= items.iter().any(Result::is_err);
    assert!(corruption || items.len() == 2 * ITEMS, "{} items", items.len());
    if corruption {
        Found::Corruption
    } else {
        Found::Everything
    }
}

#[test]
fn a_flipped_bit_near_the_end_of_the_log_loses_nothing_in_silence() {
    let killed = killed();
    assert_eq!(corrupted(&killed, |_| ()), Found::Everything);
    let db = fs::read(killed.path.join("db")).unwrap();
    let mut seen = BTreeSet::new();
    for segment in last_segments(&db, 3) {
        for part in 0..PARTS {
            let at = segment.start + (segment.len() - 1) * part / (PARTS - 1);
            seen.insert(corrupted(&killed, |db| db[at] ^= 1 << (part % 8)));
        }
    }
    assert!(seen.contains(&Found::Loss), "no tail was lost: {seen:?}");
}

/// The same for a zeroed page and a truncated file, all over the log.
#[test]
fn flipped_bytes_end_in_an_error_or_in_what_is_right() {
    let killed = killed();
    let length = fs::read(killed.path.join("db")).unwrap().len();
    for part in 0..16 {
        let at = length * part / 16 + 31;
        corrupted(&killed, |db| db[at..][..4].iter_mut().for_each(|b| *b ^= 0xA5));
        if part % 4 == 0 {
            corrupted(&killed, |db| db[at & !4095..][..4096].fill(0));
            corrupted(&killed, |db| db.truncate(at - 24));
        }
    }
}

/// Applies `corruption` to the log file in a copy of the directory, and opens the copy.
fn corrupted(killed: &Store, corruption: impl Fn(&mut Vec<u8>)) -> Found {
    let store = killed.copy();
    let mut db = fs::read(store.path.join("db")).unwrap();
    corruption(&mut db);
    fs::write(store.path.join("db"), db).unwrap();
    let options = Options {
        open_timeout: Duration::from_secs(5),
        ..options()
    };
    found(Journal::open(&store.path, options))
}

/// The mark is a file of its own, so it is newer than the log that was put back.
#[test]
fn a_log_file_from_an_older_copy_is_no_whole_log() {
    let store = Store::on_disk();
    force_all(&store.open().journal, 1..=5);
    let older = fs::read(store.path.join("db")).unwrap();
    force_all(&store.open().journal, 6..=9);
    fs::write(store.path.join("db"), older).unwrap();
    for _ in 0..2 {
        assert_eq!(store.open().lost_tail, lost(5, 9), "every open says so");
    }
    // Appending accepts the loss.
    force_all(&store.open().journal, [6]);
    let opened = store.open();
    assert_eq!(opened.lost_tail, None);
    assert_eq!(numbers(opened.replay), (1..=6).collect::<Vec<_>>());
}

#[test]
fn a_mark_that_is_missing_or_corrupt_is_unknown_and_written_anew() {
    for ruin in [
        None,
        Some(Vec::new()),
        Some(vec![0; 20]),
        Some(b"0123456789abcdefghijk".to_vec()),
    ] {
        let store = Store::on_disk();
        force_all(&store.open().journal, 1..=3);
        let (end, db) = (store.path.join("end"), store.path.join("db"));
        let older = fs::read(&db).unwrap();
        match &ruin {
            None => fs::remove_file(&end).unwrap(),
            Some(bytes) => fs::write(&end, bytes).unwrap(),
        }
        let opened = store.open();
        assert_eq!(opened.lost_tail, None);
        force_all(&opened.journal, [4]);
        drop(opened);
        fs::write(&db, older).unwrap();
        let found = store.open().lost_tail;
        assert_eq!(found, lost(3, 4), "{ruin:?}");
    }
}

fn a_log_that_ends_below_what_was_forced_says_so(store: &Store) {
    let opened = store.open();
    for number in 1..=4 {
        force_all(&opened.journal, [number]);
    }
    drop(opened);
    assert_eq!(store.open().lost_tail, None);
    store.alter(Space::Log, 3, None);
    let opened = store.open();
    assert_eq!(opened.lost_tail, lost(3, 4));
    fails(opened.refuse_lost_tail(), "records 4 to 4 are lost");
    fails(opened.refuse_lost_tail(), "restore from a backup");
}

on_both!(a_log_that_ends_below_what_was_forced_says_so);

/// The LSN in the directory's end mark, whose layout is magic, LSN, checksum.
fn mark(directory: &Path) -> u64 {
    let bytes = fs::read(directory.join("end")).unwrap();
    bytes
        .get(8..16)
        .map_or(0, |lsn| u64::from_le_bytes(lsn.try_into().unwrap()))
}

#[test]
fn the_mark_is_written_after_the_force_and_before_anybody_is_told() {
    let store = Store::on_disk();
    let (path, ends) = (store.path.clone(), Arc::new(Mutex::new(Vec::new())));
    let seen = Arc::clone(&ends);
    let options = probed(move |stage, _, last| match stage {
        Stage::Written => assert!(mark(&path) < last, "the mark is ahead of the force of {last}"),
        Stage::Forced => seen.lock().unwrap().push((mark(&path), last)),
        Stage::StartSynced | Stage::ReplayMid | Stage::CheckpointMid => {}
    });
    let opened = store.open_with(options).unwrap();
    for number in 1..=20 {
        force_all(&opened.journal, [number]);
        assert_eq!(mark(&store.path), number, "record {number} was told durable");
    }
    let ends = ends.lock().unwrap();
    assert_eq!(ends.len(), 20);
    assert!(ends.iter().all(|(mark, last)| mark == last), "{ends:?}");
}

#[test]
fn the_mark_is_forced_at_checkpoints_at_a_clean_stop_and_where_it_falls() {
    let image = MemoryImage::new();
    let store = Store::of(&image);
    let opened = store.open();
    force_all(&opened.journal, 1..=3);
    assert_eq!((image.noted_end(), image.forced_end()), (Some(3), None));
    let work = up_to(2, numbered(1..=2), vec![]);
    checkpoint(&opened.journal, work);
    assert_eq!(image.forced_end(), Some(3));
    force_all(&opened.journal, 4..=5);
    assert_eq!(image.forced_end(), Some(3));
    drop(opened);
    assert_eq!(image.forced_end(), Some(5));
    // A loss that the caller accepts by appending.
    image.note_end(9).unwrap();
    let opened = store.open();
    assert_eq!(opened.lost_tail, lost(5, 9));
    force_all(&opened.journal, [6]);
    assert_eq!((image.noted_end(), image.forced_end()), (Some(6), Some(6)));
}
