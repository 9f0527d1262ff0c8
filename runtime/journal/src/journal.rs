//! The handle of an open journal: append, wait, checkpoint, close.
//!
//! Clones share one journal, and dropping the last one closes it. Only `backup` and `close` block on the disk.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use covenant_base::histogram::Histogram;
use tokio::sync::watch;

use crate::archive::ArchiveReader;
use crate::backup::Backup;
use crate::chain::{ChainEnd, ChainReader};
use crate::checkpoint::{ArchiveUpdates, Checkpoint};
use crate::committer::{Committer, Shared, watch_rounds};
use crate::envelope::Records;
use crate::error::Error;
use crate::image::{Image, Space};
use crate::limits::MAX_BACKLOG_BYTES;
use crate::manifest::{CheckpointStatus, Manifest};

/// Number of a record: from 1, without gaps.
pub type Lsn = u64;

/// Counters since the journal was opened. Only `log_bytes` can fall.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// Forces that succeeded.
    pub forces: u64,
    /// Entries written.
    pub entries: u64,
    /// Records written.
    pub records: u64,
    /// Bytes of the entries written.
    pub bytes: u64,
    /// Bytes of the entries above the last checkpoint, which the next replay reads.
    pub log_bytes: u64,
}

/// Histograms of the duration and size of forces since the journal was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Histograms {
    /// Duration of each force (flush and sync), in microseconds.
    pub force_us: Histogram,
    /// Records in each forced group.
    pub batch_records: Histogram,
}

struct Threads {
    committer: JoinHandle<()>,
    watchdog: JoinHandle<()>,
    /// Disconnects when the committer has ended and dropped the image.
    ended: mpsc::Receiver<()>,
}

struct Inner {
    shared: Arc<Shared>,
    image: Arc<dyn Image>,
    archive: ArchiveReader,
    chain: ChainReader,
    threads: Mutex<Option<Threads>>,
}

/// An open journal; see the module's documentation.
#[derive(Clone)]
pub struct Journal {
    inner: Arc<Inner>,
}

impl Journal {
    pub(crate) fn start(
        shared: Shared,
        image: Arc<dyn Image>,
        manifest: Manifest,
        end: ChainEnd,
    ) -> Result<Self, Error> {
        let shared = Arc::new(shared);
        let archive = ArchiveReader::new(Arc::clone(&image), Space::Archive, Arc::clone(&shared.bounds[0]));
        let chain = ChainReader::new(Arc::clone(&image), Arc::clone(&shared.links));
        let (alive, watched) = mpsc::channel::<()>();
        let (running, ended) = mpsc::channel::<()>();
        let committer = Committer::new(Arc::clone(&shared), Arc::clone(&image), manifest, end);
        let committer = spawn("journal", move || {
            let _signals = (alive, running);
            committer.run();
        })?;
        let for_watchdog = Arc::clone(&shared);
        let watchdog = spawn("journal-watchdog", move || watch_rounds(&for_watchdog, &watched))?;
        let threads = Mutex::new(Some(Threads {
            committer,
            watchdog,
            ended,
        }));
        Ok(Self {
            inner: Arc::new(Inner {
                shared,
                image,
                archive,
                chain,
                threads,
            }),
        })
    }

    /// Queues the records, in order, and returns the LSN of the last one. For an empty run it returns the last LSN
    /// appended before.
    ///
    /// It never waits for the disk and never refuses: callers must shed work while [`Journal::is_backlogged`]. After
    /// `close` or a fatal failure it still returns an LSN, but the records are dropped and never become durable.
    pub fn append(&self, records: &Records) -> Lsn {
        let shared = &self.inner.shared;
        let mut queue = shared.lock_queue();
        if queue.stopped.is_some() {
            return queue.next_lsn() + records.len() as u64 - 1;
        }
        shared
            .backlog_bytes
            .fetch_add(records.encoded_bytes(), Ordering::AcqRel);
        let news = queue.append(records);
        let last = queue.next_lsn() - 1;
        let wake = news && queue.asleep;
        drop(queue);
        if wake {
            shared.wake.notify_one();
        }
        last
    }

    /// The LSN that the next record will get.
    pub fn next_lsn(&self) -> Lsn {
        self.inner.shared.lock_queue().next_lsn()
    }

    /// Watches the position: the LSN of the last durable record, 0 for none. A receiver may skip intermediate values.
    pub fn durable(&self) -> watch::Receiver<Lsn> {
        self.inner.shared.durable.subscribe()
    }

    /// The position now.
    pub fn durable_lsn(&self) -> Lsn {
        self.inner.shared.waiters.durable()
    }

    /// Completes when record `lsn` is durable, at once if it already is. Otherwise it never completes after a fatal
    /// failure, or for a record not appended before `close`. The wait is registered by the call, not by the first poll.
    pub fn wait_durable(&self, lsn: Lsn) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.inner.shared.waiters.wait(lsn)
    }

    /// Bytes of records appended and not yet durable.
    pub fn backlog_bytes(&self) -> usize {
        self.inner.shared.backlog_bytes.load(Ordering::Acquire)
    }

    /// Whether the backlog exceeds [`MAX_BACKLOG_BYTES`], in which case callers shed work.
    pub fn is_backlogged(&self) -> bool {
        self.backlog_bytes() > MAX_BACKLOG_BYTES
    }

    /// Queues a checkpoint, which applies `updates` in the same atomic step. Only one runs at a time.
    /// [`Journal::checkpoints`] reports when it is durable and when it is done.
    ///
    /// A failure to write it is fatal and goes to `Options::on_fatal`. A close interrupts it, and the next open finds
    /// either the old or the new checkpoint complete.
    ///
    /// # Errors
    /// [`Error::CheckpointBusy`] while one runs, [`Error::Stopped`] after close or a fatal failure.
    ///
    /// # Panics
    /// If its LSN is not durable (*a checkpoint summarises durable records*) or is below the current checkpoint's,
    /// or if it drops archive items that do not exist.
    pub fn start_checkpoint(&self, checkpoint: Checkpoint, updates: ArchiveUpdates) -> Result<(), Error> {
        let durable = self.durable_lsn();
        let shared = &self.inner.shared;
        assert!(
            checkpoint.lsn <= durable,
            "checkpoint {} lies above {durable}, the durable end",
            checkpoint.lsn
        );
        let mut busy = None;
        shared.checkpoints.send_if_modified(|status| {
            // Checked here so that the faulty caller panics, not the committer.
            assert!(
                checkpoint.lsn >= status.lsn,
                "checkpoint {} lies below {}",
                checkpoint.lsn,
                status.lsn
            );
            let archive_end = status.archive_end + checkpoint.archive.len() as u64;
            assert!(
                checkpoint.archive_drop_before <= archive_end,
                "the archive ends at {archive_end}"
            );
            busy = status.running;
            status.running = Some(busy.unwrap_or(checkpoint.lsn));
            busy.is_none()
        });
        if let Some(lsn) = busy {
            return Err(Error::CheckpointBusy { lsn });
        }
        let mut queue = shared.lock_queue();
        if let Some(why) = queue.stopped.clone() {
            drop(queue);
            shared.checkpoints.send_modify(|status| status.running = None);
            return Err(Error::Stopped { why });
        }
        queue.checkpoint = Some((checkpoint, updates));
        drop(queue);
        shared.wake.notify_one();
        Ok(())
    }

    /// Watches checkpoints: `lsn` rises when one is durable, and `running` becomes `None` when its cleanup is done.
    pub fn checkpoints(&self) -> watch::Receiver<CheckpointStatus> {
        self.inner.shared.checkpoints.subscribe()
    }

    /// Begins a backup of everything that is durable now. Blocks while the checkpoint and the log are read.
    ///
    /// # Errors
    /// [`Error::BackupBusy`], [`Error::Image`].
    pub fn backup(&self) -> Result<Backup, Error> {
        Backup::begin(&self.inner.shared, &self.inner.image)
    }

    /// The archive's reader.
    pub fn archive(&self) -> ArchiveReader {
        self.inner.archive.clone()
    }

    /// A reader of the feed.
    pub fn feed(&self) -> ArchiveReader {
        let bounds = Arc::clone(&self.inner.shared.bounds[1]);
        ArchiveReader::new(Arc::clone(&self.inner.image), Space::Feed, bounds)
    }

    /// A reader of the ended sagas.
    pub fn sagas(&self) -> ArchiveReader {
        let bounds = Arc::clone(&self.inner.shared.bounds[2]);
        ArchiveReader::new(Arc::clone(&self.inner.image), Space::Sagas, bounds)
    }

    /// Raises the directory to this format before the next record is written.
    pub fn use_format(&self, format: u32) {
        self.inner.shared.format.fetch_max(format, Ordering::Release);
    }

    /// Whether its directory was removed or replaced. Callers must then refuse new work, and say [`crate::gone_text`].
    pub fn is_gone(&self) -> bool {
        self.inner.image.is_gone()
    }

    /// The chain's reader.
    pub fn chain(&self) -> ChainReader {
        self.inner.chain.clone()
    }

    /// Counters since the journal was opened.
    pub fn stats(&self) -> Stats {
        let counters = &self.inner.shared.counters;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Stats {
            forces: read(&counters.forces),
            entries: read(&counters.entries),
            records: read(&counters.records),
            bytes: read(&counters.bytes),
            log_bytes: read(&counters.log_bytes),
        }
    }

    /// Histograms of the duration and size of forces since the journal was opened.
    pub fn histograms(&self) -> Histograms {
        let counters = &self.inner.shared.counters;
        Histograms {
            force_us: counters.force_us.read(),
            batch_records: counters.batch_records.read(),
        }
    }

    /// How long the committer has been writing and forcing the current group; `None` while it waits for work.
    pub fn round_under_way(&self) -> Option<Duration> {
        self.inner.shared.round_under_way()
    }

    /// Bytes of the entries above the last checkpoint. Callers use it to decide when to write the next one.
    pub fn log_bytes(&self) -> u64 {
        self.stats().log_bytes
    }

    /// Forces the queued records and stops the threads. Blocks for at most `Options::force_timeout`.
    ///
    /// The image and the directory's lock are released only when every handle, [`ArchiveReader`], [`ChainReader`], scan
    /// and replay has been dropped.
    ///
    /// # Errors
    /// [`Error::CloseTimedOut`]; [`Error::Stopped`] if a fatal failure came first.
    pub fn close(&self) -> Result<(), Error> {
        self.inner.close()
    }
}

impl Inner {
    fn close(&self) -> Result<(), Error> {
        let mut threads = self.threads.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(running) = threads.take() {
            self.shared.lock_queue().closing = true;
            self.shared.wake.notify_one();
            let timeout = self.shared.options.force_timeout;
            if running.ended.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout) {
                return Err(Error::CloseTimedOut { timeout });
            }
            // A panic of the committer was already reported to `on_fatal`.
            let _ = running.committer.join();
            let _ = running.watchdog.join();
        }
        drop(threads);
        match self.shared.failed_why() {
            Some(why) => Err(Error::Stopped { why }),
            None => Ok(()),
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::warn!(%error, "the journal did not close cleanly");
        }
    }
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, Error> {
    thread::Builder::new()
        .name(name.to_owned())
        .spawn(run)
        .map_err(Error::io("start a thread for", std::path::Path::new(name)))
}
