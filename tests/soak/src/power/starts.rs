//! Cuts the power of a journal alone: within its starts, and while it writes large entries.
//!
//! The program is the journal's example `append`. Its checkpoints free and reuse segments of the log, which short loads of real servers never
//! do. Each process ends by a clean close or by SIGKILL. Some starts are recorded on what a cut or a kill left, and are cut again.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::cut::{Moments, Point, Report, cut_all, disk_at, point, point_of};
use super::disk_model::Disk;
use super::events::{Change, Event};
use super::incarnation::{History, Incarnation, NODE, Place, Timeline};
use super::tear::Survival;
use covenant_tests::binary::example;
use covenant_tests::faults::dice::Dice;

/// The number of records written by a process that is not killed.
const RECORDS_PER_PROCESS: usize = 60;

/// The number of records written by a start that is recorded separately.
const RECORDS_AGAIN: usize = 3;

/// Upper bounds on the file changes before a kill: for a kill during the start, and for one at any time.
const CHANGES_OF_A_START: usize = 45;
const CHANGES_PER_PROCESS: usize = 500;

/// The segment size of sled's log in the journal.
const SEGMENT_BYTES: usize = 512 * 1024;

/// Which syncs are ignored, to show that they are needed. The first start, which creates the directory, is exempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeftOut {
    /// Nothing.
    Nothing,
    /// Every sync of a snapshot's content.
    Snapshots,
    /// Every sync of the directory.
    Directory,
    /// Every sync of the log until the start returns its records. Ignoring only the journal's first is not enough: sled
    /// also syncs when it truncates the tail, unless the tail ends at a segment boundary.
    LogAtStart,
}

/// One recording of the journal.
struct Recorded {
    /// The initial disk. Ignored if the recording follows a kill after the event `killed_at` of the long recording.
    before: Disk,
    killed_at: Option<usize>,
    events: Vec<Event>,
    /// The event numbers of each start, up to its first record reported durable.
    starts: Vec<Vec<usize>>,
    /// When each process had opened its log and returned its records.
    opened_ns: HashMap<u32, u64>,
    history: History,
}

/// One long recording of successive processes on a journal, and short recordings of restarts after a power
/// cut or a kill during one of their starts.
pub struct Incarnations {
    seed: u64,
    runs: Recorded,
    again: Vec<Recorded>,
}

impl Recorded {
    fn of(place: &Place, before: Disk, history: History, runs: &[Timeline]) -> Result<Self> {
        let events = place.shim.events(&place.root)?;
        let starts = runs.iter().map(|incarnation| {
            let of_start = |event: &Event| {
                event.process == incarnation.process && event.time_ns <= incarnation.started_ns
            };
            (0..events.len()).filter(|at| of_start(&events[*at])).collect()
        });
        Ok(Self {
            before,
            killed_at: None,
            starts: starts.collect(),
            opened_ns: runs
                .iter()
                .map(|incarnation| (incarnation.process, incarnation.opened_ns))
                .collect(),
            events,
            history,
        })
    }

    fn time_after(&self, event: usize) -> u64 {
        self.events.get(event + 1).map_or(u64::MAX, |next| next.time_ns)
    }

    fn cut(&self, base: &Disk, events: &[Event], points: impl Iterator<Item = Point>) -> Result<Report> {
        let judge = |image: &Path, cut: &Point| self.history.until(self.time_after(cut.event)).check(image);
        cut_all(base, events, points, 2, &judge)
    }
}

impl LeftOut {
    /// The events with these syncs changed so that they begin and never end.
    fn of(self, recorded: &Recorded, spared: Option<u32>) -> Vec<Event> {
        let mut events = recorded.events.clone();
        let mut paths: HashMap<u64, PathBuf> = HashMap::new();
        for event in events.iter_mut().filter(|event| Some(event.process) != spared) {
            match &event.change {
                Change::Opened { path, .. } | Change::Directory(path) => {
                    paths.insert(event.inode, path.clone());
                }
                Change::SyncEnded(number) => {
                    let path = paths.get(&event.inode).map_or(Path::new(""), PathBuf::as_path);
                    let name = path.file_name().unwrap_or_default().to_string_lossy();
                    let out = match self {
                        Self::Nothing => false,
                        Self::Snapshots => name.starts_with("snap."),
                        Self::Directory => path == Path::new(NODE),
                        Self::LogAtStart => {
                            name == "db" && event.time_ns <= recorded.opened_ns[&event.process]
                        }
                    };
                    if out {
                        event.change = Change::SyncBegan(*number);
                    }
                }
                _ => {}
            }
        }
        events
    }
}

impl Incarnations {
    /// Records `runs` processes in a row, and `again` starts on images taken from them.
    pub fn record(seed: u64, runs: usize, again: usize) -> Result<Self> {
        let program = example("append")?;
        let place = Place::new(&program)?;
        let (mut dice, mut history, mut ran) = (Dice::seeded(seed), History::default(), Vec::new());
        for number in 0..runs {
            let killed_after = match dice.below(3) {
                _ if number == 0 => None,
                0 => None,
                1 => Some(dice.below(CHANGES_OF_A_START)),
                _ => Some(dice.below(CHANGES_PER_PROCESS)),
            };
            let incarnation = Incarnation {
                records: RECORDS_PER_PROCESS,
                killed_after,
                ..Incarnation::default()
            };
            ran.push(history.run(&place, &incarnation, &mut dice).context(number)?);
        }
        let runs = Recorded::of(&place, Disk::default(), history, &ran)?;
        let again = (0..again).map(|number| {
            start_again(&program, &runs, seed, number)
                .with_context(|| format!("start {number} on what was left"))
        });
        Ok(Self {
            seed,
            again: again.collect::<Result<_>>()?,
            runs,
        })
    }

    /// Cuts at `points` points within the starts of the long recording, and at `points_again` within each separate
    /// start.
    pub fn cut(&self, left_out: LeftOut, points: usize, points_again: usize) -> Result<Report> {
        let (runs, among) = (&self.runs, self.runs.starts[1..].concat());
        let events = left_out.of(runs, Some(runs.events[0].process));
        let points = (0..points).map(|number| point_of(self.seed, number, NODE, &among));
        let mut report = runs.cut(&runs.before, &events, points)?;
        for (start, again) in (0..).zip(&self.again) {
            let base = match again.killed_at {
                Some(event) => &disk_at(&events, event)?,
                None => &again.before,
            };
            let points = (0..points_again).map(|n| point_of(self.seed ^ start, n, NODE, &again.starts[0]));
            report.add(again.cut(base, &left_out.of(again, None), points)?);
        }
        Ok(report)
    }
}

/// The events at which a start renamed its snapshot into place, in starts that then cleared a segment.
fn named_before_clearing(runs: &Recorded) -> Vec<usize> {
    let of_start = |start: &Vec<usize>| {
        let change = |number: &usize| &runs.events[*number].change;
        let named = start.iter().position(|number| {
            matches!(change(number), Change::Renamed { to, .. } if to.parent() == Some(Path::new(NODE)))
        })?;
        let clears =
            |number| matches!(change(number), Change::Written { bytes, .. } if bytes.len() == SEGMENT_BYTES);
        start[named..].iter().any(clears).then_some(start[named])
    };
    runs.starts[1..].iter().filter_map(of_start).collect()
}

/// Records a start after one of three failures: a kill just after a snapshot's rename, a kill just after a write, or a
/// cut in a start.
fn start_again(program: &Path, runs: &Recorded, seed: u64, number: usize) -> Result<Recorded> {
    let place = Place::new(program)?;
    let later = runs.starts[1].first().copied().unwrap_or(0);
    let is_write = |at: &usize| matches!(runs.events[*at].change, Change::Written { .. });
    let among = match number % 3 {
        0 => named_before_clearing(runs),
        1 => (later..runs.events.len()).filter(is_write).collect(),
        _ => runs.starts[1..].concat(),
    };
    let mut point = point_of(!seed, number, NODE, &among);
    let killed = number % 3 < 2;
    if killed {
        point.survival.insert(NODE.into(), Survival::All);
    }
    point.image(&runs.events, &place.root)?;
    let before = Disk::of(&place.root)?;
    let mut history = runs.history.until(runs.time_after(point.event));
    let incarnation = Incarnation {
        records: RECORDS_AGAIN,
        ..Incarnation::default()
    };
    let ran = history.run(&place, &incarnation, &mut Dice::seeded(seed))?;
    // What a start did not sync can be lost until something syncs it, so this whole short process counts as its start.
    let all = Timeline {
        started_ns: u64::MAX,
        ..ran
    };
    let mut recorded = Recorded::of(&place, before, history, &[all])?;
    recorded.killed_at = killed.then_some(point.event);
    Ok(recorded)
}

/// Cuts a journal while it writes large entries. sled moves a page above 128 KiB to a file of its own, which chunks prevent.
pub fn cut_large_entries(seed: u64, records: usize, points: usize, unchunked: bool) -> Result<Report> {
    let (place, mut history) = (Place::new(&example("append")?)?, History::default());
    let incarnation = Incarnation {
        records,
        large: true,
        unchunked,
        killed_after: None,
    };
    history.run(&place, &incarnation, &mut Dice::seeded(seed))?;
    let all = Recorded::of(&place, Disk::default(), history, &[])?;
    let moments = Moments::of(&all.events, all.history.told.iter().map(|(at, ..)| *at));
    let points = (0..points).map(|number| point(seed, number, &[NODE], &moments, all.events.len()));
    all.cut(&all.before, &all.events, points)
}
