//! Runs the committer, the only thread that writes. Each round writes a queued group, forces it, and then notifies
//! waiters.
//!
//! *Record before release*: `durable` rises and waiters complete only after flush and sync succeeded and the end mark
//! was written, so the loss of a record that was reported durable can be detected. A force that fails or times out has
//! an unknown result: `on_fatal` is called once, and no waiter completes afterwards.
//!
//! While one group is forced the next one fills. A running checkpoint adds at most one bounded slice to each round, and
//! gets its own rounds while no group is queued.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use covenant_base::histogram::AtomicHistogram;
use tokio::sync::watch;

use crate::archive::Bounds;
use crate::chain::ChainEnd;
use crate::checkpoint::{Job, Progress};
use crate::entry::{self, LogKey};
use crate::format::FORMAT;
use crate::image::{Batch, Image, ImageError, Space};
use crate::limits::FORCES_PER_VERIFY;
use crate::manifest::{CheckpointStatus, Manifest};
use crate::options::{FatalCause, Options, Stage};
use crate::queue::{Due, Group, Queue};
use crate::replay::Survey;
use crate::sled_image::panic_message;
use crate::waiters::Waiters;

/// Counters since the journal was opened.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) forces: AtomicU64,
    pub(crate) entries: AtomicU64,
    pub(crate) records: AtomicU64,
    pub(crate) bytes: AtomicU64,
    pub(crate) log_bytes: AtomicU64,
    pub(crate) force_us: AtomicHistogram,
    pub(crate) batch_records: AtomicHistogram,
}

/// What the handle, the committer and the watchdog share.
pub(crate) struct Shared {
    pub(crate) queue: Mutex<Queue>,
    pub(crate) wake: Condvar,
    pub(crate) waiters: Waiters,
    pub(crate) durable: watch::Sender<u64>,
    pub(crate) checkpoints: watch::Sender<CheckpointStatus>,
    pub(crate) backlog_bytes: AtomicUsize,
    pub(crate) counters: Counters,
    /// In the order of [`Manifest::archives`].
    pub(crate) bounds: [Arc<Bounds>; 3],
    /// The format that the next records need.
    pub(crate) format: AtomicU32,
    /// How many links of the chain are durable.
    pub(crate) links: Arc<AtomicU64>,
    pub(crate) options: Options,
    pub(crate) backup_runs: AtomicBool,
    fatal: AtomicBool,
    epoch: Instant,
    /// Milliseconds from `epoch` to the start of the current round, plus 1; 0 between rounds.
    round_began_ms: AtomicU64,
}

fn publish(bounds: &[Arc<Bounds>; 3], manifest: &Manifest) {
    for (bounds, (_, items)) in bounds.iter().zip(manifest.archives()) {
        bounds.publish(items.start, items.end);
    }
}

impl Shared {
    pub(crate) fn new(survey: &Survey, links: u64, options: Options) -> Self {
        let Survey {
            manifest,
            last_lsn,
            log_bytes,
        } = *survey;
        let bounds = Default::default();
        publish(&bounds, &manifest);
        let counters = Counters {
            log_bytes: AtomicU64::new(log_bytes),
            ..Counters::default()
        };
        Self {
            queue: Mutex::new(Queue::new(last_lsn, links)),
            wake: Condvar::new(),
            waiters: Waiters::new(last_lsn),
            durable: watch::Sender::new(last_lsn),
            checkpoints: watch::Sender::new(manifest.status(None)),
            backlog_bytes: AtomicUsize::new(0),
            counters,
            bounds,
            format: AtomicU32::new(FORMAT),
            links: Arc::new(AtomicU64::new(links)),
            options,
            backup_runs: AtomicBool::new(false),
            fatal: AtomicBool::new(false),
            epoch: Instant::now(),
            round_began_ms: AtomicU64::new(0),
        }
    }

    pub(crate) fn lock_queue(&self) -> MutexGuard<'_, Queue> {
        // A panic under this lock is fatal anyway, and `fail` must still be able to stop the queue.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn probe(&self, stage: Stage, first: u64, last: u64) {
        if let Some(probe) = &self.options.probe {
            probe(stage, first, last);
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// How long the round under way has taken.
    pub(crate) fn round_under_way(&self) -> Option<Duration> {
        let began_ms = self.round_began_ms.load(Ordering::Acquire).checked_sub(1)?;
        Some(Duration::from_millis(self.now_ms().saturating_sub(began_ms)))
    }

    /// Why the journal failed, if it did.
    pub(crate) fn failed_why(&self) -> Option<String> {
        if self.fatal.load(Ordering::Acquire) {
            self.lock_queue().stopped.clone()
        } else {
            None
        }
    }

    /// Stops the journal permanently and calls `on_fatal`, at most once.
    pub(crate) fn fail(&self, cause: FatalCause) {
        if self.fatal.swap(true, Ordering::AcqRel) {
            return;
        }
        self.waiters.freeze();
        self.lock_queue().stop(&cause.to_string());
        (self.options.on_fatal)(cause);
    }
}

/// Fails the journal if a round exceeds `force_timeout`. Returns when the committer ends and drops its sender.
pub(crate) fn watch_rounds(shared: &Shared, committer: &Receiver<()>) {
    let pause = (shared.options.force_timeout / 8).max(Duration::from_millis(1));
    while committer.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        if shared
            .round_under_way()
            .is_some_and(|round| round > shared.options.force_timeout)
        {
            shared.fail(FatalCause::TimedOut {
                timeout: shared.options.force_timeout,
            });
            return;
        }
    }
}

/// The committer's thread.
pub(crate) struct Committer {
    shared: Arc<Shared>,
    image: Arc<dyn Image>,
    manifest: Manifest,
    chain: ChainEnd,
    job: Option<Job>,
    scratch: Vec<u8>,
}

impl Committer {
    pub(crate) fn new(
        shared: Arc<Shared>,
        image: Arc<dyn Image>,
        manifest: Manifest,
        chain: ChainEnd,
    ) -> Self {
        Self {
            shared,
            image,
            manifest,
            chain,
            job: None,
            scratch: Vec::new(),
        }
    }

    /// Runs until the journal closes or cannot go on.
    pub(crate) fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        match catch_unwind(AssertUnwindSafe(|| self.rounds())) {
            Ok(Ok(())) => {}
            Ok(Err(cause)) => shared.fail(cause),
            Err(panic) => shared.fail(FatalCause::Panicked {
                why: panic_message(&*panic),
            }),
        }
    }

    fn rounds(&mut self) -> Result<(), FatalCause> {
        while let Some(group) = self.next_round() {
            let began_ms = self.shared.now_ms() + 1;
            self.shared.round_began_ms.store(began_ms, Ordering::Release);
            let result = self.round(group);
            self.shared.round_began_ms.store(0, Ordering::Release);
            result?;
        }
        self.image.verify().map_err(FatalCause::Force)?;
        self.image.force_end().map_err(FatalCause::Force)
    }

    /// Waits for work. Returns a group, `Some(None)` for a round with only a checkpoint slice, or `None` to stop.
    fn next_round(&mut self) -> Option<Option<Group>> {
        let shared = Arc::clone(&self.shared);
        let mut queue = shared.lock_queue();
        loop {
            if queue.stopped.is_some() {
                return None;
            }
            if let Some((work, updates)) = queue.checkpoint.take() {
                self.job = Some(Job::new(&self.manifest, work, updates));
            }
            // A close may interrupt a checkpoint: either the old or the new one stays complete.
            let ride = self.job.is_some() && !queue.closing;
            let wait = match queue.due(ride) {
                Due::Group(group) => return Some(Some(group)),
                Due::Stop => {
                    queue.stop("it was closed");
                    return None;
                }
                Due::Wait(_) if ride => return Some(None),
                Due::Wait(wait) => wait,
            };
            queue.asleep = true;
            queue = match wait {
                None => shared.wake.wait(queue).unwrap_or_else(PoisonError::into_inner),
                Some(wait) => {
                    let woken = shared.wake.wait_timeout(queue, wait);
                    woken.unwrap_or_else(PoisonError::into_inner).0
                }
            };
            queue.asleep = false;
        }
    }

    fn round(&mut self, group: Option<Group>) -> Result<(), FatalCause> {
        let shared = Arc::clone(&self.shared);
        let format = shared.format.load(Ordering::Acquire);
        self.image.raise_format(format).map_err(FatalCause::Write)?;
        let span = group.as_ref().map(|group| (group.first, group.last()));
        if let Some(group) = &group {
            shared.counters.batch_records.add(group.lens.len() as u64);
            self.write(group).map_err(FatalCause::Write)?;
        }
        let sliced = match &mut self.job {
            Some(job) => {
                let freed = job.step(&*self.image).map_err(FatalCause::Write)?;
                shared.counters.log_bytes.fetch_sub(freed, Ordering::Relaxed);
                Some(job.lsn())
            }
            None => None,
        };
        let began = Instant::now();
        self.image.flush().map_err(FatalCause::Force)?;
        if let Some((first, last)) = span {
            shared.probe(Stage::Written, first, last);
        }
        self.image.sync().map_err(FatalCause::Force)?;
        let took_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        shared.counters.force_us.add(took_us);
        let forces = shared.counters.forces.fetch_add(1, Ordering::Relaxed);
        if forces.is_multiple_of(FORCES_PER_VERIFY) {
            self.image.verify().map_err(FatalCause::Force)?;
        }
        if let Some((first, last)) = span {
            self.note_end(last).map_err(FatalCause::Force)?;
            shared.probe(Stage::Forced, first, last);
        }
        if let Some(group) = group {
            self.publish(group);
        }
        self.after_slice()?;
        if let Some(lsn) = sliced {
            shared.probe(Stage::CheckpointMid, lsn, lsn);
        }
        Ok(())
    }

    /// Writes a group as one-chunk entries where the records are small enough, because one chunk needs no sled batch. A
    /// crash keeps a prefix of the entries, none of which was reported durable.
    fn write(&mut self, group: &Group) -> Result<(), ImageError> {
        let (mut first, mut body, mut lens) = (group.first, &group.bytes[..], &group.lens[..]);
        while !lens.is_empty() {
            // Chain items must be in one atomic batch with their records.
            let count = if group.kept.is_empty() {
                entry::fit_one_chunk(lens)
            } else {
                lens.len()
            };
            let (these, later) = lens.split_at(count);
            let (records, rest) = body.split_at(these.iter().map(|len| usize::from(*len)).sum());
            self.write_entry(first, records, these, &group.kept)?;
            (first, body, lens) = (first + count as u64, rest, later);
        }
        Ok(())
    }

    fn write_entry(
        &mut self,
        first: u64,
        records: &[u8],
        lens: &[u16],
        kept: &[Vec<u8>],
    ) -> Result<(), ImageError> {
        entry::encode(&mut self.scratch, records, lens);
        let count = lens.len() as u16;
        let key = LogKey { first, count };
        let links: Vec<_> = kept.iter().map(|item| self.chain.link(item)).collect();
        let mut batch = Batch::new();
        entry::put_chunks(&mut batch, Space::Log, &self.scratch, |part| key.key(part));
        for (key, link) in &links {
            entry::put_chunks(&mut batch, Space::Chain, link, |part| key.key(part));
        }
        self.image.apply(&batch)?;
        let counters = &self.shared.counters;
        counters.entries.fetch_add(1, Ordering::Relaxed);
        counters.records.fetch_add(u64::from(count), Ordering::Relaxed);
        counters
            .bytes
            .fetch_add(self.scratch.len() as u64, Ordering::Relaxed);
        counters
            .log_bytes
            .fetch_add(self.scratch.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Overwrites the end mark. A lowered mark is forced at once; otherwise a power cut could bring back the old mark,
    /// and an accepted loss would be reported again.
    fn note_end(&self, lsn: u64) -> Result<(), ImageError> {
        let falls = self.image.noted_end().is_some_and(|noted| noted > lsn);
        self.image.note_end(lsn)?;
        if falls { self.image.force_end() } else { Ok(()) }
    }

    fn publish(&self, group: Group) {
        let last = group.last();
        let bytes = group.bytes.len();
        self.shared.links.store(self.chain.next, Ordering::Release);
        self.shared.lock_queue().forced(group, self.chain.next);
        self.shared.backlog_bytes.fetch_sub(bytes, Ordering::AcqRel);
        if let Some(woken) = self.shared.waiters.take(last) {
            self.shared.durable.send_replace(last);
            woken.complete();
        }
    }

    fn after_slice(&mut self) -> Result<(), FatalCause> {
        let Some(job) = &mut self.job else {
            return Ok(());
        };
        let lsn = job.lsn();
        let backup_runs = self.shared.backup_runs.load(Ordering::SeqCst);
        match job.forced(&*self.image, backup_runs).map_err(FatalCause::Write)? {
            Progress::Running => {}
            Progress::Switched(manifest) => {
                self.image.force_end().map_err(FatalCause::Force)?;
                self.manifest = manifest;
                publish(&self.shared.bounds, &manifest);
                self.shared.checkpoints.send_replace(manifest.status(Some(lsn)));
            }
            Progress::Done => {
                self.image.verify().map_err(FatalCause::Force)?;
                self.job = None;
                self.shared.checkpoints.send_replace(self.manifest.status(None));
            }
        }
        Ok(())
    }
}
