//! Opens a journal, in the order that section 2 requires.
//!
//! 1. Lock the directory, sync the log file, drop it from the page cache, and pick a snapshot (`directory`, `tail`).
//! 2. Open sled under a watchdog, because corrupt bytes can make it panic or spin for ever.
//! 3. Scan the checkpoint, the log and the archive, and refuse a gap before anything is changed.
//! 4. Delete the stale keys that a crash left.
//!
//! [`Replay`] then returns the records. The caller decides which of them make a lineage or an incarnation, and must
//! append and force its incarnation before it acts.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;

use crate::archive::ArchiveReader;
use crate::chain::ChainEnd;
use crate::committer::Shared;
use crate::directory::{self, Directory, StartReport};
use crate::end_mark::LostTail;
use crate::error::Error;
use crate::image::{Image, ImageError};
use crate::journal::Journal;
use crate::options::{Options, Stage};
use crate::replay::{Replay, Survey};
use crate::sled_image::{OPEN_THREAD, SledImage};
use crate::sweep::Sweep;
use crate::tail::TailCopy;

/// An opened journal and what it holds.
pub struct Opened {
    /// The handle.
    pub journal: Journal,
    /// Whether it holds no record at all.
    pub created: bool,
    /// The records, to be read before the first append that depends on them.
    pub replay: Replay,
    /// The archive.
    pub archive: ArchiveReader,
    /// What the start did on disk; all zero for an image in memory.
    pub report: StartReport,
    /// Forced records that are known to be missing from the end of the log.
    ///
    /// Every open reports the loss until a new force overwrites the end mark. So a caller that continues must first
    /// append a record about the loss, and wait until it is durable. A caller that cannot continue calls
    /// [`Opened::refuse_lost_tail`].
    pub lost_tail: Option<LostTail>,
}

impl Opened {
    /// # Errors
    /// [`Error::TailLost`] if records that were forced are gone.
    pub fn refuse_lost_tail(&self) -> Result<(), Error> {
        self.lost_tail.map_or(Ok(()), |lost| Err(Error::TailLost(lost)))
    }
}

impl Journal {
    /// Opens the journal of a data directory, creating it if there is none.
    ///
    /// After [`Error::OpenHung`] a thread of this process may spin and keep the lock: end the process.
    ///
    /// # Errors
    /// Any error of [`Error`] about directories or corrupt data.
    pub fn open(path: &Path, options: Options) -> Result<Opened, Error> {
        let directory = directory::prepare(path, &options.role)?;
        let tail = TailCopy::read(&directory.log_file).map_err(Error::io("read", path))?;
        let opened = open_directory(directory, options);
        if opened
            .as_ref()
            .map_or_else(Error::is_damage, |opened| opened.lost_tail.is_some())
        {
            let forced = crate::end_mark::noted_in(path, directory::END).ok().flatten();
            tail.save(path, forced.unwrap_or(0));
        }
        opened
    }

    /// Opens the journal that an image holds, for example a `MemoryImage`.
    ///
    /// # Errors
    /// [`Error::Gap`], [`Error::CheckpointIncomplete`], [`Error::Corrupted`], [`Error::Image`], and the watchdog's
    /// `OpenHung` and `OpenPanicked`.
    pub fn open_image(image: Arc<dyn Image>, options: Options) -> Result<Opened, Error> {
        let (image, survey) = watched("the image".to_owned(), &options, move || {
            let survey = survey_and_sweep(&image)?;
            Ok((image, survey))
        })?;
        start(image, survey, options, StartReport::default())
    }
}

/// Opens the store of a data directory, creating it if there is none, without reading or changing its journal.
///
/// # Errors
/// As [`Journal::open`].
pub fn open_store(path: &Path, options: &Options) -> Result<Arc<dyn Image>, Error> {
    store(directory::prepare(path, &options.role)?, options)
}

/// As `open_store`, for a copy that `copy_stopped` made.
///
/// # Errors
/// As `open_copy`.
pub fn open_copied_store(path: &Path, options: &Options) -> Result<Arc<dyn Image>, Error> {
    store(directory::prepare_copy(path, &options.role)?, options)
}

fn store(directory: Directory, options: &Options) -> Result<Arc<dyn Image>, Error> {
    let what = directory.path.display().to_string();
    Ok(Arc::new(watched(what, options, || SledImage::open(directory))?))
}

/// Opens the journal of a prepared directory.
pub(crate) fn open_directory(directory: Directory, options: Options) -> Result<Opened, Error> {
    let report = directory.report;
    let what = directory.path.display().to_string();
    let (image, survey) = watched(what, &options, move || {
        let (begun, log) = (directory::has_begun(&directory.path), directory.path.clone());
        let image: Arc<dyn Image> = Arc::new(SledImage::open(directory)?);
        let survey = survey_and_sweep(&image)?;
        if begun && survey.last_lsn == 0 && survey.manifest.generation == 0 {
            return Err(Error::Corrupted {
                what: log.display().to_string(),
                why: "no record can be read, although records were written to disk here".to_owned(),
            });
        }
        Ok((image, survey))
    })?;
    start(image, survey, options, report)
}

/// Calls the first probe, then runs `open` on its own thread for at most `open_timeout`.
fn watched<T: Send + 'static>(
    what: String,
    options: &Options,
    open: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    if let Some(probe) = &options.probe {
        probe(Stage::StartSynced, 0, 0);
    }
    let (sender, receiver) = mpsc::channel();
    let thread = thread::Builder::new()
        .name(OPEN_THREAD.to_owned())
        .spawn(move || {
            // The receiver is dropped only after its timeout, when the result is no longer needed.
            let _ = sender.send(open());
        })
        .map_err(Error::io("start a thread for", Path::new(&what)))?;
    match receiver.recv_timeout(options.open_timeout) {
        Ok(result) => result,
        Err(mpsc::RecvTimeoutError::Timeout) => Err(Error::OpenHung {
            what,
            timeout: options.open_timeout,
        }),
        Err(mpsc::RecvTimeoutError::Disconnected) => {
            let why = thread.join().err().map_or_else(
                || "without a message".to_owned(),
                |panic| crate::sled_image::panic_message(&*panic),
            );
            Err(Error::OpenPanicked { what, why })
        }
    }
}

fn survey_and_sweep(image: &Arc<dyn Image>) -> Result<Survey, Error> {
    image.verify()?;
    let survey = Survey::of(image)?;
    if sweep(&**image, &survey)? > 0 {
        image.flush()?;
        image.sync()?;
    }
    Ok(survey)
}

/// Deletes the stale keys that a crash left, and returns their count.
fn sweep(image: &dyn Image, survey: &Survey) -> Result<usize, ImageError> {
    let mut sweep = Sweep::new(image, &survey.manifest, false)?;
    let mut keys = 0;
    loop {
        let swept = sweep.step(image)?;
        keys += swept.keys;
        if swept.ended {
            return Ok(keys);
        }
    }
}

fn start(
    image: Arc<dyn Image>,
    survey: Survey,
    options: Options,
    report: StartReport,
) -> Result<Opened, Error> {
    let replay = Replay::new(Arc::clone(&image), &survey, options.probe.clone());
    let lost_tail = LostTail::of(survey.last_lsn, image.noted_end());
    let created = replay.total() == 0 && survey.last_lsn == 0;
    let chain = ChainEnd::of(&*image)?;
    let shared = Shared::new(&survey, chain.next, options);
    let journal = Journal::start(shared, image, survey.manifest, chain)?;
    let archive = journal.archive();
    Ok(Opened {
        journal,
        created,
        replay,
        archive,
        report,
        lost_tail,
    })
}
