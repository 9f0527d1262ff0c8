//! Keeps released names working.

use covenant_histogram::{BUCKETS, Histogram};

use crate::checkpoint::{ArchiveUpdates, Checkpoint, FeedUpdate};
use crate::error::Error;
use crate::journal::{Histograms, Journal};

/// The former name of [`Histogram`].
#[deprecated(note = "use `Histogram`")]
pub type Spread = Histogram;

/// The former name of [`BUCKETS`].
#[deprecated(note = "use `BUCKETS`")]
pub const SPREAD_PLACES: usize = BUCKETS;

/// The former name of [`Histograms`].
#[deprecated(note = "use `Histograms`")]
pub type Spreads = Histograms;

impl Journal {
    /// The former name of [`Journal::histograms`].
    #[deprecated(note = "use `histograms`")]
    pub fn spreads(&self) -> Histograms {
        self.histograms()
    }

    /// Calls [`Journal::start_checkpoint`] without updates.
    #[deprecated(note = "use `start_checkpoint`")]
    pub fn checkpoint(&self, checkpoint: Checkpoint) -> Result<(), Error> {
        self.start_checkpoint(checkpoint, ArchiveUpdates::default())
    }

    /// Calls [`Journal::start_checkpoint`] with an update of the feed.
    #[deprecated(note = "use `start_checkpoint`")]
    pub fn checkpoint_with_feed(&self, checkpoint: Checkpoint, feed: FeedUpdate) -> Result<(), Error> {
        let sagas = FeedUpdate::default();
        self.start_checkpoint(checkpoint, ArchiveUpdates { feed, sagas })
    }

    /// Calls [`Journal::start_checkpoint`] with updates of the feed and of the ended sagas.
    #[deprecated(note = "use `start_checkpoint`")]
    pub fn checkpoint_with_sagas(
        &self,
        checkpoint: Checkpoint,
        feed: FeedUpdate,
        sagas: FeedUpdate,
    ) -> Result<(), Error> {
        self.start_checkpoint(checkpoint, ArchiveUpdates { feed, sagas })
    }
}
