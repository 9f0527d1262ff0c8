//! Chooses the moments of the power cuts, builds the disk image for each, and passes it to a checker.
//!
//! A seed and a number define a point: with the same recording they give the same image. Some points treat all nodes
//! alike, some choose per node, and some damage one node while the others lose nothing.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use anyhow::{Context, Result};
use serde::Serialize;

use super::disk_model::{Disk, Node};
use super::events::{Change, Event};
use super::tear::{self, Survival};
use covenant_tests::binary::scratch;
use covenant_tests::faults::dice::Dice;

/// The number of a process's first events that count as its start: opening the log, and the first force.
const START_EVENTS: usize = 150;

/// One moment and what survives it.
#[derive(Clone, Debug)]
pub struct Point {
    /// Its number.
    pub number: usize,
    /// The last event before the cut.
    pub event: usize,
    /// What survives, by node.
    pub survival: HashMap<String, Survival>,
    dice: Dice,
}

/// The events at which a cut is most likely to reveal a bug.
#[derive(Default, Debug)]
pub struct Moments {
    starts: Vec<Vec<usize>>,
    /// Just before a sync is known to have ended.
    sync_ends: Vec<usize>,
    /// Just after a caller got an answer.
    answers: Vec<usize>,
}

impl Moments {
    /// Finds the moments in `events`, given the times at which callers got answers.
    pub fn of(events: &[Event], answers_ns: impl IntoIterator<Item = u64>) -> Self {
        let mut starts: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
        let mut sync_ends = Vec::new();
        for (number, event) in events.iter().enumerate() {
            let start = starts.entry(event.process).or_default();
            if start.len() < START_EVENTS {
                start.push(number);
            }
            if matches!(event.change, Change::SyncEnded(_)) && number > 0 {
                sync_ends.push(number - 1);
            }
        }
        let after = |time_ns| {
            events
                .partition_point(|event| event.time_ns <= time_ns)
                .checked_sub(1)
        };
        Self {
            starts: starts.into_values().collect(),
            sync_ends,
            answers: answers_ns.into_iter().filter_map(after).collect(),
        }
    }

    fn choose(&self, events: usize, dice: &mut Dice) -> usize {
        let of = |list: &[usize], dice: &mut Dice| list.get(dice.below(list.len())).copied();
        let chosen = match dice.below(10) {
            0..=2 => self
                .starts
                .get(dice.below(self.starts.len()))
                .and_then(|start| of(start, dice)),
            3 | 4 => of(&self.answers, dice),
            5 => of(&self.sync_ends, dice),
            _ => None,
        };
        chosen.unwrap_or_else(|| dice.below(events))
    }
}

/// Draws the point with this number.
pub fn point(seed: u64, number: usize, nodes: &[&str], moments: &Moments, events: usize) -> Point {
    let mut dice = Dice::seeded(seed.wrapping_mul(0x0100_0000_01B3) ^ number as u64);
    let event = moments.choose(events, &mut dice);
    let alike = Survival::any(&mut dice);
    let alone = dice.below(nodes.len());
    let kind = dice.below(10);
    let survival = nodes.iter().enumerate().map(|(place, node)| {
        let survival = match kind {
            0..=4 => alike,
            5..=7 => Survival::any(&mut dice),
            _ if place == alone => alike,
            _ => Survival::All,
        };
        ((*node).to_owned(), survival)
    });
    let survival = survival.collect();
    Point {
        number,
        event,
        survival,
        dice,
    }
}

/// Draws the point with this number for a single node, at one of `events`.
pub fn point_of(seed: u64, number: usize, node: &str, events: &[usize]) -> Point {
    let mut dice = Dice::seeded(seed.wrapping_mul(0x0100_0000_01B3) ^ number as u64);
    let event = events.get(dice.below(events.len())).copied().unwrap_or(0);
    let survival = HashMap::from([(node.to_owned(), Survival::any(&mut dice))]);
    Point {
        number,
        event,
        survival,
        dice,
    }
}

/// What the checks found.
#[derive(Default, Serialize, Debug)]
pub struct Report {
    /// Images built and checked.
    pub images: usize,
    /// How many of them cut a process during its start.
    pub in_a_start: usize,
    /// How many had unsynced changes and a survival other than `All` for some node.
    pub lossy: usize,
    /// How often each kind of survival was chosen for a node.
    pub survival: BTreeMap<Survival, usize>,
    /// The points that failed, and why, by number.
    pub failures: Vec<(usize, String)>,
}

impl Report {
    pub(super) fn add(&mut self, other: Self) {
        self.images += other.images;
        self.in_a_start += other.in_a_start;
        self.lossy += other.lossy;
        for (survival, count) in other.survival {
            *self.survival.entry(survival).or_default() += count;
        }
        self.failures.extend(other.failures);
    }
}

/// Builds the image of every point on `jobs` threads, and gives its directory to `judge`. `base` is the disk before the events.
pub fn cut_all(
    base: &Disk,
    events: &[Event],
    points: impl Iterator<Item = Point>,
    jobs: usize,
    judge: &Judge<'_>,
) -> Result<Report> {
    let (mut report, mut points) = (Report::default(), Vec::from_iter(points));
    points.sort_by_key(|point| point.event);
    std::thread::scope(|scope| {
        let spawn = |worker| {
            let points = points.iter().skip(worker).step_by(jobs).collect();
            scope.spawn(move || work(base.clone(), events, points, judge))
        };
        for worker in Vec::from_iter((0..jobs).map(spawn)) {
            report.add(worker.join().expect("no worker panics")?);
        }
        report.failures.sort();
        Ok(report)
    })
}

type Judge<'a> = dyn Fn(&Path, &Point) -> Result<()> + Sync + 'a;

fn work(mut disk: Disk, events: &[Event], points: Vec<&Point>, judge: &Judge<'_>) -> Result<Report> {
    let mut report = Report::default();
    let mut at = 0;
    let mut seen: HashMap<u32, usize> = HashMap::new();
    for point in points {
        for event in &events[at..=point.event] {
            disk.advance(event)
                .with_context(|| format!("an event of process {} at {} ns", event.process, event.time_ns))?;
            *seen.entry(event.process).or_default() += 1;
        }
        at = point.event + 1;
        let process = events[point.event].process;
        report.in_a_start += usize::from(seen.get(&process).is_some_and(|count| *count < START_EVENTS));
        let unsynced = disk.nodes().any(|node| match node {
            Node::File(file) => !file.pending.is_empty(),
            Node::Directory(directory) => !directory.pending.is_empty(),
        });
        let all = point.survival.values().all(|survival| *survival == Survival::All);
        report.lossy += usize::from(unsynced && !all);
        for survival in point.survival.values() {
            *report.survival.entry(*survival).or_default() += 1;
        }
        let place = scratch()?;
        let image = place.path().join("image");
        tear::write(&disk, &point.survival, &mut point.dice.clone(), &image)?;
        if let Err(error) = judge(&image, point) {
            report.failures.push((point.number, format!("{error:#}")));
        }
        report.images += 1;
    }
    Ok(report)
}

/// The disk after this event.
pub fn disk_at(events: &[Event], event: usize) -> Result<Disk> {
    let mut disk = Disk::default();
    for event in &events[..=event] {
        disk.advance(event)?;
    }
    Ok(disk)
}

impl Point {
    /// Builds this point's image in `into`, which is created if needed.
    pub fn image(&self, events: &[Event], into: &Path) -> Result<()> {
        let disk = disk_at(events, self.event)?;
        tear::write(&disk, &self.survival, &mut self.dice.clone(), into)
    }
}
