//! The state of the faulty participant: what it stores, and what it does when it starts and joins.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use covenant_codec::{frame, ids};
use covenant_proto::v1::participant_message::Content;
use covenant_proto::v1::{JoinResponse, ParticipantMessage};
use covenant_rules::{Floor, Heuristic, Incarnation, Lineage, ToCoordinator, TransactionId, Xid};
use serde::{Deserialize, Serialize};

use super::{EXPIRY, Fault};

/// How often [`Fault::GivesUp`] asks before it aborts by itself.
const PATIENCE: u32 = 2;

/// The time between the two writes of [`Fault::CommitsInTwoWrites`].
const BETWEEN_WRITES: Duration = Duration::from_millis(30);

/// The file in which an operator says what to do.
const BY_HAND: &str = "by-hand";

/// What is written.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Written {
    lineage: u64,
    starts: u64,
    pub(super) added: i64,
    /// By coordinator lineage, in hexadecimal.
    positions: BTreeMap<String, u64>,
    floors: BTreeMap<String, (u64, u64)>,
    pub(super) branches: Vec<Branch>,
}

/// Where a branch stands; an aborted one is not kept.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum State {
    Prepared,
    Committed,
    /// Decided by an operator: whether it was committed.
    ByHand(bool),
    /// The same, and forgotten.
    Forgotten(bool),
}

/// One branch.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Branch {
    /// As [`Xid::to_bytes`] writes it.
    xid: Vec<u8>,
    pub(super) transaction_id: String,
    pub(super) operation: String,
    pub(super) state: State,
    /// It was read at the start.
    #[serde(skip)]
    pub(super) is_old: bool,
    /// When this process first knew it.
    #[serde(skip, default = "Instant::now")]
    since: Instant,
    /// Questions without an answer in this session.
    #[serde(skip)]
    asked: u32,
}

impl Branch {
    pub(super) fn new(xid: Xid, transaction_id: &TransactionId, operation: String) -> Self {
        Self {
            xid: xid.to_bytes().to_vec(),
            transaction_id: transaction_id.to_string(),
            operation,
            state: State::Prepared,
            is_old: false,
            since: Instant::now(),
            asked: 0,
        }
    }

    pub(super) fn xid(&self) -> Xid {
        let bytes = self.xid.as_slice().try_into();
        Xid::from_bytes(bytes.expect("to_bytes gives 40 bytes"))
    }

    pub(super) fn is_prepared(&self) -> bool {
        self.state == State::Prepared
    }

    pub(super) fn has_effect(&self) -> bool {
        matches!(
            self.state,
            State::Committed | State::ByHand(true) | State::Forgotten(true)
        )
    }

    /// The report of a branch that was decided by hand (P18).
    pub(super) fn report(&self, is_commit: bool) -> ToCoordinator {
        let what = if is_commit {
            Heuristic::Commit
        } else {
            Heuristic::Abort
        };
        ToCoordinator::Report(self.xid(), what)
    }
}

/// Everything that it knows.
pub(super) struct Store {
    directory: PathBuf,
    pub(super) fault: Option<Fault>,
    pub(super) written: Written,
    bits: u64,
    /// The coordinator of the present session.
    present: Lineage,
    /// PREPAREs that wait for another attempt (P3).
    pub(super) waiting: Vec<(Xid, TransactionId, String)>,
    /// COMMITs of the present frame.
    pub(super) fresh: BTreeSet<Xid>,
    pub(super) out: Vec<ToCoordinator>,
    /// For [`Fault::AbortsLate`]: what the next frame releases when it was taken.
    pub(super) late: Vec<Xid>,
}

fn key(lineage: Lineage) -> String {
    format!("{:032x}", lineage.0)
}

fn unkey(text: &str) -> Lineage {
    Lineage(u128::from_str_radix(text, 16).expect("key() gives hexadecimal digits"))
}

/// What outsiders see: how much was added.
pub(super) fn seen(directory: &Path) -> Result<String> {
    let file = directory.join("seen");
    fs::read_to_string(&file).with_context(|| file.display().to_string())
}

/// Asks the running participant to decide an attempt by hand.
pub(super) fn ask_by_hand(directory: &Path, xid: &str, decision: &str) -> Result<()> {
    replace(directory, BY_HAND, format!("{xid} {decision}").as_bytes())
}

/// Whether the running participant has done what it was asked.
pub(super) fn is_done_by_hand(directory: &Path) -> bool {
    !directory.join(BY_HAND).exists()
}

/// The whole file or the one before it, also for a process that is killed.
fn replace(directory: &Path, name: &str, bytes: &[u8]) -> Result<()> {
    let new = directory.join(format!("{name}.new"));
    fs::write(&new, bytes)?;
    fs::rename(&new, directory.join(name)).with_context(|| new.display().to_string())
}

/// Bits that no other start has: starts are further apart than a nanosecond.
fn fresh_bits() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.map_or(1, |since| since.as_nanos() as u64)
}

impl Store {
    /// Reads what was written, and counts this start.
    pub(super) fn open(directory: &Path, fault: Option<Fault>) -> Result<Self> {
        fs::create_dir_all(directory)?;
        let mut written = match fs::read(directory.join("written")) {
            Ok(bytes) => serde_json::from_slice(&bytes).context("its file")?,
            Err(_) => Written {
                lineage: fresh_bits(),
                ..Written::default()
            },
        };
        for branch in &mut written.branches {
            branch.is_old = true;
        }
        if fault == Some(Fault::KeepsTheLast) {
            let last = written.branches.iter().rposition(Branch::is_prepared);
            let mut at = 0..;
            written.branches.retain(|branch| {
                let is_last = at.next() == last;
                is_last || !branch.is_prepared()
            });
        }
        let is_counted = fault != Some(Fault::RepeatsItsIncarnation) || written.starts == 0;
        written.starts += u64::from(is_counted);
        let store = Self {
            directory: directory.to_owned(),
            fault,
            written,
            bits: fresh_bits(),
            present: Lineage(0),
            waiting: Vec::new(),
            fresh: BTreeSet::new(),
            out: Vec::new(),
            late: Vec::new(),
        };
        store.write(true)?;
        Ok(store)
    }

    pub(super) fn has(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    /// Its lineage, and the counter and the random bits of this start.
    pub(super) fn identity(&self) -> (Lineage, u64, u64) {
        (
            Lineage(self.written.lineage.into()),
            self.written.starts,
            self.bits,
        )
    }

    pub(super) fn positions(&self) -> impl Iterator<Item = (Lineage, u64)> {
        let positions = self.written.positions.iter();
        positions.map(|(lineage, position)| (unkey(lineage), *position))
    }

    /// Above each branch of this coordinator that is kept, and not below its floor.
    pub(super) fn promised(&self, lineage: Lineage) -> Floor {
        let floor = self.written.floors.get(&self.floor_name(lineage));
        let (counter, seq) = floor.copied().unwrap_or_default();
        let branches = self.written.branches.iter().map(Branch::xid);
        let of_this = branches.filter(|xid| xid.lineage == lineage);
        let above = of_this.map(Floor::above).max().unwrap_or_default();
        above.max(Floor { counter, seq })
    }

    pub(super) fn welcomed(&mut self, lineage: Lineage, incarnation: Incarnation) {
        self.present = lineage;
        let (for_another, for_an_earlier) = (
            self.has(Fault::DropsForAnother),
            self.has(Fault::DropsForAnEarlier),
        );
        self.written.branches.retain_mut(|branch| {
            branch.asked = 0;
            let xid = branch.xid();
            let is_others = xid.lineage != lineage;
            let is_later = !is_others && xid.incarnation.counter > incarnation.counter;
            !branch.is_prepared() || !(for_another && is_others || for_an_earlier && is_later)
        });
    }

    pub(super) fn session_ended(&mut self) {
        self.waiting.clear();
        if self.has(Fault::ReleasesWithTheSession) {
            self.written.branches.retain(|branch| !branch.is_prepared());
        }
    }

    /// P13 and P18: questions about what is in doubt, and reports of what was decided by hand.
    pub(super) fn speak(&mut self) -> Result<Vec<ParticipantMessage>> {
        self.obey_operator()?;
        let (gives_up, lets_go) = (self.has(Fault::GivesUp), self.has(Fault::LetsGoInTime));
        let out = &mut self.out;
        self.written.branches.retain_mut(|branch| {
            match branch.state {
                State::Prepared => out.push(ToCoordinator::Inquire(branch.xid())),
                State::ByHand(is_commit) => out.push(branch.report(is_commit)),
                State::Committed | State::Forgotten(_) => {}
            }
            branch.asked += 1;
            let is_dropped =
                gives_up && branch.asked >= PATIENCE || lets_go && branch.since.elapsed() >= EXPIRY;
            !branch.is_prepared() || !is_dropped
        });
        Ok(self.answers())
    }

    /// Takes one frame, writes what changed, and gives the answers.
    pub(super) fn take(&mut self, frame: JoinResponse) -> Result<Vec<ParticipantMessage>> {
        let mut messages = frame
            .messages
            .into_iter()
            .map(frame::from_coordinator)
            .collect::<Result<Vec<_>, _>>()
            .context("a message")?;
        if self.has(Fault::ReadsBackwards) {
            messages.reverse();
        }
        self.fresh.clear();
        let late = std::mem::take(&mut self.late);
        let added = self.written.added;
        for message in messages {
            self.message(message);
        }
        if self.has(Fault::CommitsInTwoWrites) {
            let all = std::mem::replace(&mut self.written.added, added);
            self.write(true)?;
            if all != added {
                std::thread::sleep(BETWEEN_WRITES);
            }
            self.written.added = all;
        }
        self.written
            .branches
            .retain(|branch| !branch.is_prepared() || !late.contains(&branch.xid()));
        if let Some(floor) = frame.floor {
            self.floor_rises(ids::from_floor(floor));
        }
        let position = self.written.positions.entry(key(self.present)).or_default();
        let is_last = self.fault == Some(Fault::SaysTheLastPosition);
        *position = if is_last {
            frame.position
        } else {
            frame.position.max(*position)
        };
        self.write(!self.has(Fault::AcknowledgesTooEarly) || self.fresh.is_empty())?;
        Ok(self.answers())
    }

    fn answers(&mut self) -> Vec<ParticipantMessage> {
        let mut answers: Vec<_> = self
            .out
            .drain(..)
            .map(|answer| frame::to_coordinator(&answer))
            .collect();
        if self.has(Fault::GivesNoCode) {
            answers.iter_mut().for_each(drop_code);
        }
        answers
    }

    fn floor_rises(&mut self, floor: Floor) {
        let name = self.floor_name(self.present);
        let falls = self.has(Fault::LetsTheFloorFall);
        let known = self.written.floors.entry(name).or_default();
        if falls || (floor.counter, floor.seq) > *known {
            *known = (floor.counter, floor.seq);
        }
        if self.has(Fault::DropsBelowTheFloor) {
            self.written
                .branches
                .retain(|branch| !branch.is_prepared() || !branch.xid().is_below(floor));
        }
    }

    fn floor_name(&self, lineage: Lineage) -> String {
        if self.has(Fault::MixesFloors) {
            return "all".to_owned();
        }
        key(lineage)
    }

    pub(super) fn is_below_floor(&self, xid: Xid) -> bool {
        let floor = self.written.floors.get(&self.floor_name(xid.lineage));
        floor.is_some_and(|(counter, seq)| {
            xid.is_below(Floor {
                counter: *counter,
                seq: *seq,
            })
        })
    }

    /// P14.
    fn obey_operator(&mut self) -> Result<()> {
        let file = self.directory.join(BY_HAND);
        let Ok(asked) = fs::read_to_string(&file) else {
            return Ok(());
        };
        let (xid, decision) = asked.split_once(' ').context("an attempt and a decision")?;
        let is_idle = self.has(Fault::ReportsWithoutDoing);
        let mut branches = self.written.branches.iter_mut();
        let found = branches.find(|branch| branch.is_prepared() && branch.xid().to_string() == xid);
        let branch = found.context("no such branch is prepared")?;
        branch.state = State::ByHand(decision == "commit");
        if branch.has_effect() && !is_idle && branch.operation == "add" {
            self.written.added += 1;
        }
        self.write(true)?;
        Ok(fs::remove_file(file)?)
    }

    /// What outsiders see at once, and what a start will find, if that `is_written`.
    fn write(&self, is_written: bool) -> Result<()> {
        let early = |branch: &&Branch| branch.operation == "add" && branch.is_prepared();
        let ahead = match self.fault {
            Some(Fault::AppliesTooEarly) => self.written.branches.iter().filter(early).count(),
            _ => 0,
        };
        let seen = self.written.added + i64::try_from(ahead)?;
        replace(&self.directory, "seen", seen.to_string().as_bytes())?;
        if !is_written {
            return Ok(());
        }
        let mut written = self.written.clone();
        if self.has(Fault::VotesTooEarly) {
            written.branches.retain(|branch| !branch.is_prepared());
        }
        if self.has(Fault::ForgetsTooEarly) {
            for branch in &mut written.branches {
                if let State::Forgotten(is_commit) = branch.state {
                    branch.state = State::ByHand(is_commit);
                }
            }
        }
        replace(&self.directory, "written", &serde_json::to_vec(&written)?)
    }
}

fn drop_code(answer: &mut ParticipantMessage) {
    if let Some(Content::Vote(vote)) = &mut answer.content
        && let Some(reason) = &mut vote.reason
        && reason.code == "REFUSED"
    {
        reason.code = "refused, sorry".to_owned();
    }
}
