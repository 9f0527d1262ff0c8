//! Tests a log that ends exactly at the end of one of sled's segments.
//!
//! A start's snapshot then points at the next segment, which does not exist yet. The segment before the last one has been freed, so the
//! log cannot be read without that snapshot.

use std::fs;
use std::path::Path;

use crate::common::*;
use covenant_journal::{Force, Journal, Opened};

/// sled starts no message within this many bytes of a segment's end.
const LEFT_MAX: usize = 32;

/// Payload sizes: a large record takes many chunks, the other two take one.
const LARGE: usize = 20_000;
const MIDDLE: usize = 1_500;
const SMALL: usize = 200;
/// Approximate bytes that sled adds to a one-chunk record. For the last records it is measured.
const OVERHEAD: usize = 131;

/// The remaining room at which filling switches to small records, and then to middle ones. sled rewrites a page once in
/// nine changes, with an unpredictable size, so the last records are written just after a rewrite.
const AFTER_LARGE: usize = 100_000;
const AFTER_SMALL: usize = 6 * MIDDLE;

/// Maximum attempts to fill a segment, and starts per attempt.
const ATTEMPTS: usize = 5;
const STARTS: usize = 40;

/// The numbers of the log's segments, and the used length of the last one. The rest of it is zeros, because a start
/// cleared it.
fn log_end(path: &Path) -> (Vec<usize>, usize) {
    let db = fs::read(path.join("db")).unwrap();
    let segments = segments(&db);
    let at = segments.last().unwrap().1;
    let last = &db[at..db.len().min(at + SEGMENT_BYTES)];
    let end = last.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let number = |(lsn, _): &(i64, usize)| usize::try_from(*lsn).unwrap() / SEGMENT_BYTES;
    (segments.iter().map(number).collect(), end)
}

fn snapshots(path: &Path) -> Vec<String> {
    let names = fs::read_dir(path)
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    let names = names.map(|name| name.into_string().unwrap());
    names.filter(|name| name.starts_with("snap.")).collect()
}

fn append(journal: &Journal, bytes: usize) {
    let lsn = journal.append(&one(journal.next_lsn(), bytes, Force::Now));
    block_on(journal.wait_durable(lsn));
}

/// A journal whose last segment has room, and whose previous segment was freed.
fn with_a_dead_segment(store: &Store) -> Opened {
    for _ in 0..STARTS {
        let opened = store.open();
        let (numbers, end) = log_end(&store.path);
        let last = *numbers.last().unwrap();
        if last > 0 && !numbers.contains(&(last - 1)) && end + AFTER_LARGE < SEGMENT_BYTES {
            return opened;
        }
        for _ in 0..5 {
            append(&opened.journal, LARGE);
        }
        let lsn = opened.journal.durable_lsn();
        let records = numbered([lsn]);
        checkpoint(&opened.journal, up_to(lsn, records, vec![]));
    }
    panic!("no segment before the last one died");
}

/// Fills the last segment until exactly `left` bytes remain. Returns false if it missed that.
fn fill(journal: &Journal, path: &Path, left: usize) -> bool {
    let (numbers, mut end) = log_end(path);
    let (mut rewritten, mut overhead) = (false, OVERHEAD);
    loop {
        let bytes = match SEGMENT_BYTES - left - end {
            0 => return true,
            AFTER_LARGE.. => LARGE,
            to_go if to_go > AFTER_SMALL || !rewritten => SMALL,
            to_go if to_go > 2 * MIDDLE => MIDDLE,
            to_go if to_go > MIDDLE => to_go / 2 - overhead,
            to_go if to_go > overhead => to_go - overhead,
            _ => return false,
        };
        append(journal, bytes);
        let (now, new_end) = log_end(path);
        if now != numbers || new_end > SEGMENT_BYTES - left {
            return false;
        }
        let added = new_end - end;
        rewritten = (rewritten && bytes != SMALL) || (bytes == SMALL && added > 2 * (SMALL + OVERHEAD));
        if !rewritten || bytes != SMALL {
            overhead = added.saturating_sub(bytes).min(2 * OVERHEAD);
        }
        end = new_end;
    }
}

/// A log that ends at a segment's end, as left by a killed process and by a clean stop.
struct Corner {
    killed: Store,
    stopped: Store,
    /// The numbers of its records.
    records: Vec<u64>,
    /// The name of the snapshot that sled makes of it.
    snapshot: String,
}

impl Corner {
    fn new(left: usize) -> Self {
        for _ in 0..ATTEMPTS {
            let stopped = Store::on_disk();
            let opened = with_a_dead_segment(&stopped);
            if !fill(&opened.journal, &stopped.path, left) {
                continue;
            }
            let records = (opened.replay.checkpoint_lsn()..=opened.journal.durable_lsn()).collect();
            let killed = stopped.copy();
            drop(opened);
            let (numbers, end) = log_end(&killed.path);
            assert_eq!(end, SEGMENT_BYTES - left);
            let next = (numbers.last().unwrap() + 1) * SEGMENT_BYTES;
            let snapshot = format!("snap.{next:016X}");
            assert_ne!(snapshots(&killed.path), [snapshot.as_str()]);
            return Self {
                killed,
                stopped,
                records,
                snapshot,
            };
        }
        panic!("no segment was filled");
    }

    fn is_all_in(&self, opened: Opened) {
        assert_eq!(opened.lost_tail, None);
        assert_eq!(numbers(opened.replay), self.records);
    }

    /// The directory after a start that was killed before it appended anything.
    fn started(&self) -> Store {
        let starting = self.killed.copy();
        let opened = starting.open();
        let started = starting.copy();
        self.is_all_in(opened);
        assert_eq!(snapshots(&started.path), [self.snapshot.as_str()]);
        assert_eq!(log_end(&started.path), log_end(&self.killed.path));
        started
    }
}

#[test]
fn a_log_that_ends_with_a_segment_opens_however_often_nothing_is_written() {
    for left in [0, LEFT_MAX] {
        let corner = Corner::new(left);
        let started = corner.started();
        for store in [&corner.stopped, &started] {
            for _ in 0..3 {
                corner.is_all_in(store.open());
                assert_eq!(snapshots(&store.path), [corner.snapshot.as_str()]);
            }
            let opened = store.open();
            append(&opened.journal, SMALL);
            drop(opened);
            for _ in 0..2 {
                let found = numbers(store.open().replay);
                assert_eq!(found.len(), corner.records.len() + 1);
            }
        }
    }
}

/// Covers four cases: the dead segments are cleared or not, and the older snapshot is gone or back, since its removal
/// is not synced.
#[test]
fn a_start_that_was_cut_short_after_its_snapshot_begins_again_from_it() {
    let corner = Corner::new(LEFT_MAX / 2);
    let started = corner.started();
    for (cleared, older_is_back) in [(false, false), (false, true), (true, false), (true, true)] {
        let store = started.copy();
        let mut again = Vec::new();
        if !cleared {
            again.push("db".to_owned());
        }
        if older_is_back {
            again.extend(snapshots(&corner.killed.path));
        }
        for name in again {
            fs::copy(corner.killed.path.join(&name), store.path.join(&name)).unwrap();
        }
        let opened = store.open();
        assert_eq!(opened.report.snapshots_removed, u32::from(older_is_back));
        corner.is_all_in(opened);
        assert_eq!(snapshots(&store.path), [corner.snapshot.as_str()]);
    }
}
