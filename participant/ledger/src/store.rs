//! Opens a ledger on a journal, keeps its live and durable states in step, and writes checkpoints.
//!
//! The *live* state has everything that was appended; new work is validated and held there. The *durable* state has only
//! what is on disk, and serves all reads and checkpoints. Each change is one record, so a branch's effect, its entry
//! and COMMITTED are atomic. The wall clock decides only when reservations expire.
//!
//! Opening replays the checkpoint and the records after it, so the holds are back before any new work is taken. It
//! refuses corruption whose effect is unknown (section 2), appends INCARNATION, and returns when that is durable.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::thread::{self, JoinHandle};
use std::time::{SystemTime, UNIX_EPOCH};

use covenant_fault::CrashPlan;
use covenant_journal::{Image, Journal, Opened, Options as JournalOptions, Replay, Replayed, Room, Stats};
use covenant_rules::{Incarnation, Lineage, Lsn, Name, UnixMillis};

use crate::crash::Armed;
use crate::durable::DurableState;
use crate::error::Error;
use crate::live::{Appended, Live, TOMBSTONES_PER_MARK};
use crate::log::JournalLog;
use crate::step_index::StepIndex;

/// Records since the last checkpoint after which the next one is written.
pub const CHECKPOINT_RECORDS: u64 = 50_000;
/// Bytes of log since the last checkpoint after which the next one is written: 64 MiB.
pub const CHECKPOINT_BYTES: u64 = 64 * 1024 * 1024;
/// When this many records are waiting, a change also updates the durable state.
const CATCH_UP_RECORDS: usize = 256;
/// The role in the data directory's format file.
const ROLE: &str = "ledger";

/// Where wall times come from, for display and for the expiry of reservations.
pub type Clock = Arc<dyn Fn() -> UnixMillis + Send + Sync>;

/// How to open a ledger.
#[derive(Clone)]
pub struct Options {
    /// The name under which the ledger joins. A directory keeps the first name it is opened with, and refuses any
    /// other. `None`, the default, skips the check.
    pub name: Option<Name>,
    /// Crash points of the resource; empty by default.
    pub crash: CrashPlan,
    /// Wall time; the system's by default.
    pub clock: Clock,
    /// Records after which a checkpoint is written; [`CHECKPOINT_RECORDS`] by default, at least 1.
    pub checkpoint_records: u64,
    /// The journal's options. Its probe is replaced if `crash` is not empty.
    pub journal: JournalOptions,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            name: None,
            crash: CrashPlan::default(),
            clock: Arc::new(system_time),
            checkpoint_records: CHECKPOINT_RECORDS,
            journal: JournalOptions::new(ROLE),
        }
    }
}

fn system_time() -> UnixMillis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixMillis::try_from(since.as_millis()).unwrap_or(UnixMillis::MAX)
}

/// An open ledger; clones are cheap and share it.
#[derive(Clone)]
pub struct Ledger {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) lineage: Lineage,
    pub(crate) incarnation: Incarnation,
    journal: Journal,
    clock: Clock,
    checkpoint_records: u64,
    live: Mutex<Live>,
    durable: Mutex<DurableState>,
    checkpoint_thread: Mutex<Option<JoinHandle<()>>>,
    pub(crate) steps: Mutex<StepIndex>,
}

impl Ledger {
    /// Opens the ledger in a data directory, creating the directory if needed.
    ///
    /// # Errors
    /// The journal's errors for a bad directory, corrupt bytes or a lost tail; [`Error::Record`],
    /// [`Error::Unreadable`], [`Error::NoLineage`] and [`Error::Entry`] for corruption that cannot be quarantined;
    /// [`Error::OtherName`].
    pub async fn open(directory: &Path, options: Options) -> Result<Self, Error> {
        let (directory, room) = (directory.to_owned(), Room::of(directory));
        Self::open_with(options, Some(room), move |options| {
            Journal::open(&directory, options)
        })
        .await
    }

    /// Opens the ledger that an image holds, for example a `MemoryImage`.
    ///
    /// # Errors
    /// As [`Ledger::open`].
    pub async fn open_image(image: Arc<dyn Image>, options: Options) -> Result<Self, Error> {
        Self::open_with(options, None, move |options| Journal::open_image(image, options)).await
    }

    async fn open_with(
        options: Options,
        room: Option<Room>,
        open: impl FnOnce(JournalOptions) -> Result<Opened, covenant_journal::Error> + Send + 'static,
    ) -> Result<Self, Error> {
        // Opening blocks on the disk; the thread ends with the process if the open hangs.
        let opening = tokio::task::spawn_blocking(move || Inner::open(options, room, open));
        let (inner, start) = opening.await.map_err(|_| Error::OpenEnded)??;
        inner.wait_durable(start).await;
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// The lineage of the ledger's log.
    #[must_use]
    pub fn lineage(&self) -> Lineage {
        self.inner.lineage
    }

    /// What was written to the log since the open.
    #[must_use]
    pub(crate) fn log_stats(&self) -> Stats {
        self.inner.journal.stats()
    }

    /// The incarnation of this start.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.inner.incarnation
    }

    /// Queues a checkpoint of what is durable. Returns false if one is running or nothing is new.
    ///
    /// Checkpoints are automatic; call this in tests, or to shorten the next start.
    ///
    /// # Errors
    /// The journal's error if it has stopped; [`Error::Record`].
    pub fn checkpoint(&self) -> Result<bool, Error> {
        let mut durable = self.inner.durable()?;
        self.inner.checkpoint(&mut durable)
    }

    /// The underlying journal.
    #[must_use]
    pub fn journal(&self) -> &Journal {
        &self.inner.journal
    }

    /// Forces pending records and unlocks the directory, blocking until done. Nothing may be called afterwards.
    ///
    /// # Errors
    /// The journal's error.
    pub fn close(&self) -> Result<(), Error> {
        if let Ok(mut live) = self.inner.live.lock() {
            live.log.hand_over();
        }
        let thread = lock(&self.inner.checkpoint_thread).take();
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            tracing::warn!("the thread that wrote a checkpoint panicked");
        }
        Ok(self.inner.journal.close()?)
    }
}

/// # Panics
/// If the lock is poisoned, since the state can no longer be trusted.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(|_| panicked_before())
}

fn panicked_before() -> ! {
    panic!("a change of the ledger panicked before; start the process again");
}

impl Inner {
    fn open(
        options: Options,
        room: Option<Room>,
        open: impl FnOnce(JournalOptions) -> Result<Opened, covenant_journal::Error>,
    ) -> Result<(Self, Lsn), Error> {
        let armed = Armed::new(options.crash);
        let mut journal_options = options.journal;
        if let Some(armed) = &armed {
            journal_options.probe = Some(armed.probe());
        }
        let opened = open(journal_options)?;
        // After a lost tail, the books would lack effects that the coordinator was told are durable.
        opened.refuse_lost_tail()?;
        let Opened {
            journal,
            replay,
            archive,
            ..
        } = opened;
        let log = JournalLog::new(journal.clone(), archive.clone(), armed, room);
        let mut live = Live::new(log, TOMBSTONES_PER_MARK);
        live.index_archive()?;
        let waiting = replay_into(&mut live, replay)?;
        let replayed = live.appended();
        let now = (options.clock)();
        let durable = DurableState::new(live.state.clone(), replayed, archive, waiting);
        let new = Lineage(uuid::Uuid::new_v4().as_u128());
        let lineage = live.identify(new, options.name, now)?;
        let bits = getrandom::u64().map_err(Error::Random)?;
        let (incarnation, start) = live.start(bits)?;
        live.log.hand_over();
        let inner = Self {
            lineage,
            incarnation,
            journal,
            clock: options.clock,
            checkpoint_records: options.checkpoint_records.max(1),
            live: Mutex::new(live),
            durable: Mutex::new(durable),
            checkpoint_thread: Mutex::new(None),
            steps: Mutex::default(),
        };
        Ok((inner, start))
    }

    pub(crate) fn now(&self) -> UnixMillis {
        (self.clock)()
    }

    /// Completes when the record is durable; reads that begin after it see it.
    pub(crate) async fn wait_durable(&self, lsn: Lsn) {
        self.journal.wait_durable(lsn).await;
    }

    /// Runs `work` on the live state, hands its records to the journal, and updates the durable state if many
    /// records are waiting.
    pub(crate) fn change<T>(self: &Arc<Self>, work: impl FnOnce(&mut Live) -> T) -> T {
        let (result, waiting) = {
            let mut live = self.live();
            let result = work(&mut live);
            live.log.hand_over();
            (result, live.pending.len())
        };
        if waiting >= CATCH_UP_RECORDS {
            self.catch_up_if_free();
        }
        result
    }

    /// Locks the live state. Records appended this way reach the journal at the next [`Inner::change`].
    pub(crate) fn live(&self) -> MutexGuard<'_, Live> {
        lock(&self.live)
    }

    /// Locks the durable state and brings it up to date with everything durable.
    pub(crate) fn durable(self: &Arc<Self>) -> Result<MutexGuard<'_, DurableState>, Error> {
        let mut durable = lock(&self.durable);
        self.catch_up(&mut durable)?;
        self.start_checkpoint_if_due(&durable);
        Ok(durable)
    }

    /// Applies the newly forced records to the durable state. Lock order: always durable before live.
    fn catch_up(&self, durable: &mut DurableState) -> Result<(), Error> {
        let durable_lsn = self.journal.durable_lsn();
        let ready: Vec<Appended> = {
            let mut live = self.live();
            let count = live
                .pending
                .partition_point(|appended| appended.lsn <= durable_lsn);
            live.pending.drain(..count).collect()
        };
        for appended in ready {
            durable.take(appended)?;
        }
        Ok(())
    }

    /// Catches up unless the lock is taken; a reader or checkpoint that holds it catches up anyway.
    fn catch_up_if_free(self: &Arc<Self>) {
        let mut durable = match self.durable.try_lock() {
            Ok(durable) => durable,
            Err(TryLockError::WouldBlock) => return,
            Err(TryLockError::Poisoned(_)) => panicked_before(),
        };
        if let Err(error) = self.catch_up(&mut durable) {
            // The live state accepted the same records, so the states disagree and serving more would be wrong.
            panic!("a durable record cannot be applied: {error}");
        }
        self.start_checkpoint_if_due(&durable);
    }

    /// Builds a checkpoint on a thread of its own: encoding all accounts would hold up the callers.
    fn start_checkpoint_if_due(self: &Arc<Self>, durable: &DurableState) {
        let status = *self.journal.checkpoints().borrow();
        let due = durable.lsn >= status.lsn + self.checkpoint_records
            || (durable.lsn > status.lsn && self.journal.log_bytes() >= CHECKPOINT_BYTES);
        if !due || status.running.is_some() {
            return;
        }
        let mut running = lock(&self.checkpoint_thread);
        if running.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return;
        }
        let inner = Arc::clone(self);
        let write = move || {
            // `Inner::durable` could start a successor, which a close that is waiting for this thread would miss.
            let mut durable = lock(&inner.durable);
            let queued = (inner.catch_up(&mut durable)).and_then(|()| inner.checkpoint(&mut durable));
            if let Err(error) = queued {
                tracing::warn!(%error, "no checkpoint was written; the log stays as it is");
            }
        };
        match thread::Builder::new()
            .name("ledger-checkpoint".to_owned())
            .spawn(write)
        {
            Ok(thread) => *running = Some(thread),
            Err(error) => {
                tracing::warn!(%error, "cannot start the thread for a checkpoint; the log stays as it is")
            }
        }
    }

    fn checkpoint(&self, durable: &mut DurableState) -> Result<bool, Error> {
        let status = *self.journal.checkpoints().borrow();
        if status.running.is_some() || durable.lsn > self.journal.durable_lsn() || durable.lsn == status.lsn {
            return Ok(false);
        }
        match self
            .journal
            .start_checkpoint(durable.checkpoint(), Default::default())
        {
            Ok(()) => Ok(true),
            Err(covenant_journal::Error::CheckpointBusy { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

/// Replays every record into the live state, and returns the entries that they made.
fn replay_into(live: &mut Live, replay: Replay) -> Result<VecDeque<Vec<u8>>, Error> {
    let mut waiting = VecDeque::new();
    for replayed in replay {
        let Replayed { lsns, record } = replayed?;
        let lsn = lsns.as_ref().map(|lsns| *lsns.start());
        let entry = live.replay(lsn, &record)?;
        waiting.extend(entry);
    }
    live.replayed()?;
    for quarantined in &live.state.quarantined {
        let xid = quarantined.xid.map(|xid| xid.to_string());
        tracing::warn!(
            lsn = quarantined.lsn,
            xid,
            why = &*quarantined.why,
            "a corrupt record is quarantined"
        );
    }
    Ok(waiting)
}
