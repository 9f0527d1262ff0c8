//! Runs the journal's example `append` under the recorder, and checks images against what it reported durable.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use covenant_journal::Options;

use super::shim::{Fdatasync, Shim};
use covenant_tests::faults::clock::now_ns;
use covenant_tests::faults::dice::Dice;
use covenant_tests::offline::Log;

/// The journal's directory below the root.
pub(super) const NODE: &str = "journal";

/// What one process does.
#[derive(Default)]
pub(super) struct Incarnation {
    pub(super) records: usize,
    /// Records of 20 to 48 kB and no checkpoint, instead of small ones with a checkpoint after every third.
    pub(super) large: bool,
    pub(super) unchunked: bool,
    /// If set, the process is killed after this many changes to its files.
    pub(super) killed_after: Option<usize>,
}

/// A process, when it had opened its log, and when it had forced its first record; `u64::MAX` for never.
pub(super) struct Timeline {
    pub(super) process: u32,
    pub(super) opened_ns: u64,
    pub(super) started_ns: u64,
}

/// The records that were requested and those reported durable, each as time, LSN and size; the LSNs of the checkpoints.
#[derive(Clone, Default)]
pub(super) struct History {
    asked: Vec<(u64, u64, usize)>,
    pub(super) told: Vec<(u64, u64, usize)>,
    checkpoints: Vec<u64>,
}

/// A directory whose changes are recorded, and the program that changes it.
pub(super) struct Place {
    program: PathBuf,
    pub(super) shim: Shim,
    pub(super) root: PathBuf,
}

impl Place {
    pub(super) fn new(program: &Path) -> Result<Self> {
        let (program, shim) = (program.into(), Shim::compile()?);
        let root = shim.directory().canonicalize()?.join("root");
        std::fs::create_dir(&root)?;
        Ok(Self { program, shim, root })
    }
}

impl History {
    /// Runs one process to its end.
    pub(super) fn run(
        &mut self,
        place: &Place,
        incarnation: &Incarnation,
        dice: &mut Dice,
    ) -> Result<Timeline> {
        let directory = place.root.join(NODE);
        let mut child = Command::new(&place.program)
            .arg(&directory)
            .args(incarnation.unchunked.then_some("unchunked"))
            .envs(place.shim.variables(&place.root, &directory, Fdatasync::Works)?)
            .envs(
                incarnation
                    .killed_after
                    .map(|n| ("POWER_KILL_AFTER", n.to_string())),
            )
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut timeline = Timeline {
            process: child.id(),
            opened_ns: u64::MAX,
            started_ns: u64::MAX,
        };
        let finished = self.drive(&mut child, incarnation, dice, &mut timeline).is_some();
        let status = child.wait()?;
        let killed = incarnation.killed_after.is_some() && status.signal() == Some(9);
        ensure!(killed || finished && status.success(), "`append`: {status}");
        Ok(timeline)
    }

    /// `None` if the process died on the way.
    fn drive(
        &mut self,
        child: &mut Child,
        incarnation: &Incarnation,
        dice: &mut Dice,
        timeline: &mut Timeline,
    ) -> Option<()> {
        let (mut stdin, mut lines) = (child.stdin.take()?, BufReader::new(child.stdout.take()?).lines());
        let last: u64 = loop {
            let line = lines.next()?.ok()?;
            match line.split_once(' ') {
                Some((lsn, bytes)) => self.told.push((now_ns(), lsn.parse().ok()?, bytes.parse().ok()?)),
                None => break line.parse().ok()?,
            }
        };
        timeline.opened_ns = now_ns();
        assert!(self.told.iter().all(|(_, lsn, _)| *lsn <= last));
        let mut ask = |line: &str| {
            writeln!(stdin, "{line}").ok()?;
            lines.next()?.ok()?.parse::<u64>().ok()
        };
        let (least, more) = if incarnation.large {
            (20_000, 28_000)
        } else {
            (200, 2_000)
        };
        for lsn in (last + 1..).take(incarnation.records) {
            let bytes = least + dice.below(more);
            self.asked.push((now_ns(), lsn, bytes));
            assert_eq!(ask(&bytes.to_string())?, lsn);
            self.told.push((now_ns(), lsn, bytes));
            timeline.started_ns = timeline.started_ns.min(now_ns());
            if !incarnation.large && (lsn - last).is_multiple_of(3) {
                self.checkpoints.push(lsn);
                ask("checkpoint")?;
            }
        }
        Some(())
    }

    /// The history before a time.
    pub(super) fn until(&self, time_ns: u64) -> Self {
        let mut earlier = self.clone();
        earlier.asked.retain(|(at, ..)| *at < time_ns);
        earlier.told.retain(|(at, ..)| *at < time_ns);
        earlier
    }

    /// Checks that the log opens, that every record reported durable is present or checkpointed, and that it has only
    /// requested records.
    pub(super) fn check(&self, image: &Path) -> Result<()> {
        let mut options = Options::new("append");
        // Damage can make sled spin for ever.
        options.open_timeout = Duration::from_secs(20);
        let log = Log::read_with(&image.join(NODE), options)?;
        let checkpoint = log.checkpoint_lsn;
        ensure!(checkpoint == 0 || self.checkpoints.contains(&checkpoint));
        // The one record of a checkpoint is filled with its LSN.
        let records = (checkpoint.max(1)..).zip(log.records.iter().map(|one| &one.payload));
        for (number, bytes) in records.clone().chain((log.archive_start..).zip(&log.archive)) {
            ensure!(*bytes == vec![number as u8; bytes.len()], "{number} has changed");
        }
        let found = Vec::from_iter(records.map(|(lsn, bytes)| (lsn, bytes.len())));
        for &(_, lsn, bytes) in self.told.iter().filter(|(_, lsn, _)| *lsn > checkpoint) {
            ensure!(found.contains(&(lsn, bytes)), "durable record {lsn} is lost");
        }
        for record in found.into_iter().filter(|(lsn, _)| *lsn > checkpoint) {
            let was_asked = self.asked.iter().any(|&(_, lsn, bytes)| (lsn, bytes) == record);
            ensure!(was_asked, "nobody asked for {record:?}");
        }
        Ok(())
    }
}
