//! The settings of a journal, and its hooks for fatal failures and crash tests.

use std::sync::Arc;
use std::time::Duration;

use crate::image::ImageError;

/// How to open a journal.
#[derive(Clone)]
pub struct Options {
    /// The directory's owner, for example `coordinator`. A directory of another role is refused.
    pub role: String,
    /// Timeout for one round of writing and forcing; default 30 s.
    pub force_timeout: Duration,
    /// Timeout for opening sled and scanning it once; default 60 s.
    pub open_timeout: Duration,
    /// Called once when the journal cannot go on; default: an error line on the log, then `abort()`.
    pub on_fatal: OnFatal,
    /// A hook for crash tests; default none.
    pub probe: Option<Probe>,
}

impl Options {
    /// The defaults, for this role.
    pub fn new(role: &str) -> Self {
        Self {
            role: role.to_owned(),
            force_timeout: Duration::from_secs(30),
            open_timeout: Duration::from_secs(60),
            on_fatal: Arc::new(abort_process),
            probe: None,
        }
    }
}

/// Why a journal cannot go on; the result of what was being forced is unknown.
#[derive(Debug, thiserror::Error)]
pub enum FatalCause {
    /// Writing to the image failed.
    #[error(
        "writing the journal failed: {0}; the process must exit, and the next start recovers from the log"
    )]
    Write(#[source] ImageError),
    /// The force failed.
    #[error(
        "fsync of the journal failed: {0}; the process must exit, and the next start recovers from the log"
    )]
    Force(#[source] ImageError),
    /// Writing and forcing took longer than the bound.
    #[error(
        "fsync of the journal took longer than {timeout:?}; the process must exit, and the next start \
         recovers from the log; check the disk"
    )]
    TimedOut {
        /// The bound, `Options::force_timeout`.
        timeout: Duration,
    },
    /// The committer panicked.
    #[error(
        "the journal's committer panicked ({why}); the process must exit, and the next start \
         recovers from the log"
    )]
    Panicked {
        /// The panic's message.
        why: String,
    },
}

/// Where a probe is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Stage {
    /// At open: the log file is synced and out of the page cache, nothing was read. LSNs are 0.
    StartSynced,
    /// At open: about half of the records were replayed; called once, if there is any record. LSNs: those
    /// of the record that comes next (0 for one of the checkpoint).
    ReplayMid,
    /// These records are written to the file but not yet durable.
    Written,
    /// These records are durable, but no waiter has been notified.
    Forced,
    /// Between two slices of a checkpoint; both LSNs are the checkpoint's.
    CheckpointMid,
}

/// A hook for crash tests: stage, first LSN, last LSN. It runs on the thread that it interrupts.
pub type Probe = Arc<dyn Fn(Stage, u64, u64) + Send + Sync>;

/// What to do when the journal cannot go on.
pub(crate) type OnFatal = Arc<dyn Fn(FatalCause) + Send + Sync>;

/// The default of `Options::on_fatal`.
fn abort_process(cause: FatalCause) {
    tracing::error!(%cause, "the journal cannot continue");
    std::process::abort();
}
