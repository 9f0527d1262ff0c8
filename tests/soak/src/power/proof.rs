//! Records a load and checks its images in three ways: by opening the logs, by starting the real servers, and by
//! cutting the power again during that start.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use clap::builder::RangedU64ValueParser;
use serde::Serialize;
use tokio::task::block_in_place;

use super::cut::{Moments, Point, Report, cut_all, point};
use super::disk_model::Disk;
use super::events::{Change, Event};
use super::recording::{NODES, Recording};
use super::shim::{Fdatasync, Shim};
use super::{logs, recovered};
use crate::report::{Format, counted, progress};

/// What is recorded and how much of it is checked.
#[derive(Parser)]
#[command(about = "Cut the power of a cluster under load and check what is left")]
pub struct Options {
    /// Tests set this to `Lies`, to show that the proof can fail.
    #[arg(skip = Fdatasync::Works)]
    pub fdatasync: Fdatasync,
    /// The seed for the load and for every point.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Images whose three logs are opened and judged.
    #[arg(long, default_value_t = 3_000, value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    pub points: usize,
    /// Images on which the three servers are started; a 30th of the points if not given.
    #[arg(long)]
    pub starts: Option<usize>,
    /// Images of a second power cut during each of these starts.
    #[arg(long, default_value_t = 10)]
    pub points_of_a_start: usize,
    /// Transfers in the load; a quarter as many sagas run beside them.
    #[arg(long, default_value_t = 2_000, value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    pub transfers: usize,
    /// Callers at a time.
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    pub callers: usize,
    /// How often a node is killed or stopped during the load, and restarted.
    #[arg(long, default_value_t = 24)]
    pub outages: usize,
    /// Threads that build and open images.
    #[arg(long, default_value_t = 2, value_parser = RangedU64ValueParser::<usize>::new().range(1..=64))]
    pub jobs: usize,
    /// Replays one point of a recording that was kept.
    #[arg(long, requires = "point")]
    pub recording: Option<PathBuf>,
    /// The point to replay.
    #[arg(long, requires = "recording")]
    pub point: Option<usize>,
    /// How to print the verdict.
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
}

/// The result of the proof.
#[derive(Serialize, Debug)]
pub struct Verdict {
    /// Transfers recorded.
    pub transfers: usize,
    /// Sagas recorded.
    pub sagas: usize,
    /// Changes and syncs recorded.
    pub events: usize,
    /// How many of the events are completed syncs.
    pub syncs: usize,
    /// Server starts recorded.
    pub processes: usize,
    /// sled snapshots that were removed in the load, most of them by starts.
    pub snapshots_removed: usize,
    /// Images whose logs were opened.
    pub logs: Report,
    /// Images on which the servers were started. Their point numbers follow those of `logs`.
    pub servers: Report,
    /// Images of a second power cut during these starts.
    pub again: Report,
    /// Where the recording was kept, if anything failed.
    pub recording: Option<PathBuf>,
}

impl Verdict {
    /// Whether no image failed.
    pub fn holds(&self) -> bool {
        [&self.logs, &self.servers, &self.again]
            .iter()
            .all(|report| report.failures.is_empty())
    }
}

/// Records a load and checks it.
///
/// # Errors
/// If the recording fails, or images cannot be built. Failed images are reported in the verdict.
pub async fn prove(options: &Options) -> Result<Verdict> {
    progress("recording");
    let shim = Shim::compile()?;
    let recording = Recording::of(options, &shim).await.context("recording")?;
    let mut verdict = judge(options, &recording).await?;
    verdict.recording = (!verdict.holds()).then(|| shim.keep());
    Ok(verdict)
}

async fn judge(options: &Options, recording: &Recording) -> Result<Verdict> {
    let starts = options.starts.unwrap_or(options.points / 30);
    let moments = moments(recording);
    let (seed, events) = (options.seed, recording.events.len());
    let points = (0..options.points).map(|number| point(seed, number, &NODES, &moments, events));
    let (empty, done) = (Disk::default(), AtomicUsize::new(1));
    let check = |image: &Path, point: &Point| {
        counted(
            "images with their logs opened",
            done.fetch_add(1, Relaxed),
            options.points,
        );
        logs::check(image, &recording.known_by(point.event))
    };
    let logs = block_in_place(|| cut_all(&empty, &recording.events, points, options.jobs, &check))?;
    let (mut servers, mut again) = (Report::default(), Report::default());
    for start in 0..starts {
        let number = options.points + start;
        let point = point(seed, number, &NODES, &moments, events);
        servers.images += 1;
        match started(recording, &point, options).await {
            Ok(more) => again.add(more),
            Err(error) => servers.failures.push((number, format!("{error:#}"))),
        }
        counted("images with their servers started", start + 1, starts);
    }
    let is_sync = |event: &&Event| matches!(event.change, Change::SyncEnded(_));
    let is_snapshot = |event: &&Event| match &event.change {
        Change::Removed(path) => {
            (path.file_name()).is_some_and(|name| name.to_string_lossy().starts_with("snap."))
        }
        _ => false,
    };
    let processes = recording.events.iter().map(|event| event.process);
    Ok(Verdict {
        transfers: recording.callers.len(),
        sagas: recording.orders.len(),
        events,
        syncs: recording.events.iter().filter(is_sync).count(),
        processes: processes.collect::<BTreeSet<u32>>().len(),
        snapshots_removed: recording.events.iter().filter(is_snapshot).count(),
        logs,
        servers,
        again,
        recording: None,
    })
}

fn moments(recording: &Recording) -> Moments {
    Moments::of(&recording.events, recording.told_ns.iter().copied())
}

/// Checks one point of a kept recording again: its logs, its servers, and cuts of their start, which is recorded anew.
pub async fn replay(recording: &Path, number: usize, options: &Options) -> Result<()> {
    let seed = options.seed;
    let recording = Recording::load(recording)?;
    let point = point(seed, number, &NODES, &moments(&recording), recording.events.len());
    let place = covenant_tests::binary::scratch()?;
    let image = place.path().join("image");
    point.image(&recording.events, &image)?;
    logs::check(&image, &recording.known_by(point.event)).with_context(|| format!("{point:?}"))?;
    let again = started(&recording, &point, options).await?;
    match again.failures.into_iter().next() {
        Some((_, why)) => bail!("{why}"),
        None => Ok(()),
    }
}

/// Starts the real servers on an image, checks that they recover and honour every answer, then cuts that start.
async fn started(recording: &Recording, point: &Point, options: &Options) -> Result<Report> {
    let (base, again) = start(recording, point).await?;
    let (seed, known) = (options.seed, recording.known_by(point.event));
    let nested = Moments::of(&again, []);
    let points = (0..options.points_of_a_start)
        .map(|number| super::cut::point(seed ^ point.number as u64, number, &NODES, &nested, again.len()));
    let check = |image: &Path, _: &Point| logs::check(image, &known);
    let mut report = block_in_place(|| cut_all(&base, &again, points, options.jobs, &check))
        .with_context(|| format!("the start on {point:?}"))?;
    // Report the outer point's number, because that is the one to replay.
    for (number, why) in &mut report.failures {
        *why = format!("cut {number} of its start: {why}");
        *number = point.number;
    }
    Ok(report)
}

async fn start(recording: &Recording, point: &Point) -> Result<(Disk, Vec<Event>)> {
    let shim = Shim::compile()?;
    let (plan, root) = shim.cluster(Fdatasync::Works)?;
    point.image(&recording.events, &root)?;
    let base = Disk::of(&root)?;
    let known = recording.known_by(point.event);
    let mut cluster = plan.start().await?;
    recovered::check(&cluster, &known, &recording.database).await?;
    cluster.stop().await?;
    let again = shim.events(&root)?;
    ensure!(!again.is_empty(), "nothing was recorded of the start");
    logs::check(&root, &known).context("after the servers had stopped")?;
    Ok((base, again))
}
