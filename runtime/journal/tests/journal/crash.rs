//! Crashes or fails the in-memory image at every batch, and checks that every record reported durable survives.
//!
//! It cannot show torn pages of a real file.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::common::*;
use covenant_journal::{
    Batch, Force, Image, ImageError, Journal, Key, MemoryImage, Options, Scan, Space, Stage, limits,
};
use proptest::prelude::*;

/// An image that saves, before each force, every state that a crash there could leave.
struct Camera {
    inner: MemoryImage,
    /// The last LSN that was reported durable.
    told: AtomicU64,
    shots: Mutex<Vec<(u64, MemoryImage)>>,
}

impl Image for Camera {
    fn apply(&self, batch: &Batch<'_>) -> Result<(), ImageError> {
        self.inner.apply(batch)
    }

    fn flush(&self) -> Result<(), ImageError> {
        self.inner.flush()
    }

    fn sync(&self) -> Result<(), ImageError> {
        let told = self.told.load(Ordering::SeqCst);
        let mut shots = self.shots.lock().unwrap();
        for keep in 0..=self.inner.unforced_batches() {
            shots.push((told, self.inner.crash(keep)));
        }
        self.inner.sync()
    }

    fn note_end(&self, lsn: u64) -> Result<(), ImageError> {
        self.inner.note_end(lsn)
    }

    fn force_end(&self) -> Result<(), ImageError> {
        self.inner.force_end()
    }

    fn noted_end(&self) -> Option<u64> {
        self.inner.noted_end()
    }

    fn get(&self, space: Space, key: &Key) -> Result<Option<Vec<u8>>, ImageError> {
        self.inner.get(space, key)
    }

    fn scan(&self, space: Space, from: &Key) -> Scan {
        self.inner.scan(space, from)
    }

    fn scan_back(&self, space: Space, to: &Key) -> Scan {
        self.inner.scan_back(space, to)
    }

    fn verify(&self) -> Result<(), ImageError> {
        self.inner.verify()
    }
}

fn item(index: u64) -> Vec<u8> {
    format!("{index:0150}").into_bytes()
}

/// Each round appends records and writes a checkpoint beside further appends. Returns every crash image on the way.
fn run((told, inner): (u64, MemoryImage), rounds: u64, appends: u64, items: u64) -> Vec<(u64, MemoryImage)> {
    let (told, shots) = (told.into(), Mutex::default());
    let camera = Arc::new(Camera { inner, told, shots });
    let opened = Journal::open_image(camera.clone(), options()).unwrap();
    let journal = opened.journal;
    let append = |count| {
        force_all(&journal, journal.next_lsn()..journal.next_lsn() + count);
        camera.told.store(journal.durable_lsn(), Ordering::SeqCst);
    };
    for round in 0..rounds {
        append(appends);
        let (lsn, end) = (journal.durable_lsn(), opened.archive.end());
        let mut work = up_to(lsn, numbered(1..=lsn), (end..end + items).map(item).collect());
        work.archive_drop_before = round * items / 2;
        // The feed gets one item for each record that leaves the log.
        let feed = covenant_journal::FeedUpdate {
            items: (journal.feed().end()..lsn).map(|n| item(n).into()).collect(),
            drop_before: lsn / 2,
        };
        let sagas = covenant_journal::FeedUpdate::default();
        journal
            .start_checkpoint(work, covenant_journal::ArchiveUpdates { feed, sagas })
            .unwrap();
        append(3);
        assert_eq!(checkpoint_done(&journal), lsn);
    }
    drop(journal);
    camera.shots.lock().unwrap().clone()
}

fn is_whole((told, image): (u64, MemoryImage)) {
    let store = Store::of(&image);
    let opened = store.open();
    assert_eq!(opened.lost_tail, None, "a crash loses nothing that was forced");
    let last = opened.journal.durable_lsn().max(told);
    let checkpointed = opened.replay.checkpoint_lsn();
    let feed = opened.journal.feed().scan(0).map(Result::unwrap);
    assert!(feed.eq((checkpointed / 2..checkpointed).map(|index| (index, item(index)))));
    assert_eq!(numbers(opened.replay), Vec::from_iter(1..=last));
    let (start, end) = (opened.archive.start(), opened.archive.end());
    let kept = opened.archive.scan(0).map(Result::unwrap);
    assert!(kept.eq((start..end).map(|index| (index, item(index)))));
    drop(opened.journal);
    // Nothing is left of an unfinished checkpoint. Keys begin with its generation, or with an item's number.
    let number = |(key, _): &(Key, _)| u64::from_be_bytes(*key.as_bytes().first_chunk().unwrap());
    let slices = store.stored(Space::Checkpoint);
    assert_eq!(slices.first().map(number), slices.last().map(number));
    assert!(store.stored(Space::Archive).last().map(number) < Some(end));
    assert!(store.stored(Space::Feed).last().map(number) < Some(checkpointed));
}

#[test]
fn every_crash_during_checkpoints_leaves_one_whole() {
    let shots = run(Default::default(), 4, 40, 900);
    // A round takes at least seven forces, each with a crash before and after its batch.
    assert!(shots.len() >= 4 * 7 * 2, "only {} crash images", shots.len());
    shots.into_iter().for_each(is_whole);
}

#[test]
fn a_crash_after_a_crash_leaves_one_whole() {
    for crashed in run(Default::default(), 2, 10, 500) {
        run(crashed, 1, 0, 5).into_iter().for_each(is_whole);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(12) })]

    #[test]
    fn any_mix_of_rounds_survives_every_crash(rounds in 1_u64..4, appends in 1_u64..30, items in 0_u64..60) {
        run(Default::default(), rounds, appends, items).into_iter().for_each(is_whole);
    }
}

/// Whether the future is still waiting.
fn waits(future: impl Future<Output = ()>) -> bool {
    let mut future = pin!(future);
    future.as_mut().poll(&mut Context::from_waker(Waker::noop())) == Poll::Pending
}

#[test]
fn nothing_completes_before_its_force() {
    let image = MemoryImage::new();
    let (written, reached) = mpsc::channel();
    let options = probed(move |stage, first, last| written.send((stage, first, last)).unwrap());
    let journal = Store::of(&image).open_with(options).unwrap().journal;
    assert_eq!(reached.recv_timeout(TIMEOUT).unwrap().0, Stage::StartSynced);
    image.hang();
    let lsn = journal.append(&one(1, 0, Force::Now));
    assert_eq!(reached.recv_timeout(TIMEOUT).unwrap(), (Stage::Written, 1, 1));
    let waiter = journal.wait_durable(lsn);
    let mut waiter = pin!(waiter);
    assert!(waits(waiter.as_mut()));
    assert_eq!(journal.durable_lsn(), 0);
    assert!(journal.backlog_bytes() > 0);
    // The next group fills meanwhile.
    assert_eq!(journal.append(&numbered(2..=4)), 4);
    let crashed = Journal::open_image(Arc::new(image.crash(0)), Options::new(ROLE)).unwrap();
    assert!(crashed.created);
    image.resume();
    block_on(waiter);
    assert_eq!(reached.recv_timeout(TIMEOUT).unwrap(), (Stage::Forced, 1, 1));
    block_on(journal.wait_durable(4));
    assert_eq!(reached.recv_timeout(TIMEOUT).unwrap(), (Stage::Written, 2, 4));
}

fn short_timeout() -> Options {
    Options {
        force_timeout: Duration::from_millis(200),
        ..options()
    }
}

/// A journal that reports fatal causes instead of ending the process.
fn surviving(mut options: Options) -> (MemoryImage, Journal, mpsc::Receiver<String>) {
    let (store, (sender, causes)) = (Store::default(), mpsc::channel());
    options.on_fatal = Arc::new(move |cause| drop(sender.send(format!("{cause:?}"))));
    let journal = store.open_with(options).unwrap().journal;
    (store.memory, journal, causes)
}

/// Injects a fault at record 3, and checks that it is reported once and that no waiter completes afterwards.
fn is_fatal(cause: &str, options: Options, break_it: fn(&MemoryImage)) {
    let (image, journal, causes) = surviving(options);
    force_all(&journal, [1, 2]);
    break_it(&image);
    let early = journal.wait_durable(journal.append(&one(3, 0, Force::Now)));
    let reported = causes.recv_timeout(TIMEOUT).unwrap();
    assert!(reported.starts_with(cause), "{reported}");
    image.resume();
    assert_eq!(journal.append(&one(4, 0, Force::Now)), 4);
    let late = journal.wait_durable(4);
    fails(journal.close(), "Stopped");
    assert!(waits(early) && waits(late));
    assert_eq!((journal.durable_lsn(), *journal.durable().borrow()), (2, 2));
    assert_eq!(causes.try_recv().ok(), None);
}

#[test]
fn a_failed_force_is_fatal_once_and_completes_nobody() {
    is_fatal("Force", options(), MemoryImage::fail_next_force);
}

#[test]
fn a_failed_write_is_fatal_once_and_completes_nobody() {
    is_fatal("Write", options(), MemoryImage::fail_next_apply);
}

#[test]
fn a_force_that_hangs_is_fatal_once_and_completes_nobody() {
    is_fatal("TimedOut", short_timeout(), MemoryImage::hang);
}

#[test]
fn a_panic_of_the_committer_is_fatal() {
    let panics = probed(|stage, first, _| assert!((stage, first) != (Stage::Forced, 3), "planted"));
    is_fatal("Panicked { why: \"planted", panics, |_| ());
}

/// A record appended between two slices is durable before the slice after the next.
#[test]
fn a_checkpoint_does_not_hold_back_forced_records() {
    let handle: Arc<Mutex<Option<Journal>>> = Arc::default();
    let durable_at_slices: Arc<Mutex<Vec<(u64, u64)>>> = Arc::default();
    let (appender, slices) = (Arc::clone(&handle), Arc::clone(&durable_at_slices));
    let options = probed(move |stage, _, _| {
        if let (Stage::CheckpointMid, Some(journal)) = (stage, &*appender.lock().unwrap()) {
            let durable = journal.durable_lsn();
            let appended = journal.append(&one(1, 0, Force::Now));
            slices.lock().unwrap().push((durable, appended));
        }
    });
    let journal = Store::default().open_with(options).unwrap().journal;
    force_all(&journal, [1]);
    *handle.lock().unwrap() = Some(journal.clone());
    checkpoint(&journal, up_to(1, numbered(1..=10_000), vec![]));
    drop(handle.lock().unwrap().take());
    let slices = durable_at_slices.lock().unwrap();
    assert!(slices.len() > 10, "only {} slices", slices.len());
    for pair in slices.windows(2) {
        assert!(
            pair[1].0 >= pair[0].1,
            "record {} waited for more than one slice",
            pair[0].1
        );
    }
}

#[test]
fn the_backlog_is_counted_and_does_not_refuse() {
    let image = MemoryImage::new();
    let journal = Store::of(&image).open().journal;
    image.hang();
    let large = one(1, 48_000, Force::Now);
    let mut last = 0;
    while !journal.is_backlogged() {
        last = journal.append(&large);
    }
    assert!(journal.backlog_bytes() > limits::MAX_BACKLOG_BYTES);
    image.resume();
    block_on(journal.wait_durable(last));
    assert_eq!(journal.backlog_bytes(), 0);
}

#[test]
fn close_ends_in_time_although_a_force_hangs() {
    let (image, journal, _) = surviving(short_timeout());
    image.hang();
    journal.append(&one(1, 0, Force::Now));
    fails(journal.close(), "CloseTimedOut");
    image.resume();
}

#[test]
fn probes_of_the_open_come_in_order() {
    let image = MemoryImage::new();
    force_all(&Store::of(&image).open().journal, 1..=9);
    let (sender, stages) = mpsc::channel();
    let options = probed(move |stage, first, _| sender.send((stage, first)).unwrap());
    let opened = Store::of(&image).open_with(options).unwrap();
    assert!(stages.try_iter().eq([(Stage::StartSynced, 0)]));
    assert_eq!(opened.replay.count(), 9);
    assert!(stages.try_iter().eq([(Stage::ReplayMid, 5)]));
}

#[test]
#[should_panic(expected = "lies above 1, the durable end")]
fn a_checkpoint_above_the_durable_end_panics() {
    let journal = Store::default().open().journal;
    force_all(&journal, [1]);
    let _ = journal.start_checkpoint(up_to(2, numbered([]), vec![]), Default::default());
}
