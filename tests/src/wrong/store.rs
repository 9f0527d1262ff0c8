//! The state of the faulty participant: what it stores, and what it does when it starts and joins.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use covenant_codec::{frame, ids};
use covenant_proto::v1::participant_message::Content;
use covenant_proto::v1::{JoinRequest, JoinResponse};
use covenant_rules::{Floor, Hello, Heuristic, Incarnation, Lineage, Name, Seen, ToCoordinator, Xid};
use serde::{Deserialize, Serialize};

use super::EXPIRY;
use super::Fault::{self, *};
use crate::faults::clock::now_ns;

/// The file with an operator's order; it is removed when that is carried out.
pub(super) const BY_HAND: &str = "by-hand";

/// What survives a kill. The maps are by the coordinator's lineage.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Written {
    lineage: u64,
    starts: u64,
    pub(super) added: usize,
    positions: BTreeMap<u128, u64>,
    low_water_marks: BTreeMap<u128, (u64, u64)>,
    pub(super) branches: Vec<Branch>,
}

/// A branch's state; aborted branches are not kept. The flags say whether the operator chose commit.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum State {
    #[default]
    Prepared,
    Committed,
    ByHand(bool),
    Forgotten(bool),
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Branch {
    pub(super) xid: Vec<u8>,
    pub(super) transaction_id: String,
    pub(super) operation: String,
    pub(super) state: State,
    /// When PREPARE came; `None` for a recovered branch.
    #[serde(skip)]
    pub(super) since: Option<Instant>,
    /// Inquiries in this session.
    #[serde(skip)]
    pub(super) asked: u32,
}

impl Branch {
    pub(super) fn xid(&self) -> Xid {
        Xid::from_bytes(self.xid.first_chunk().expect("an xid has 40 bytes"))
    }

    pub(super) fn is_prepared(&self) -> bool {
        self.state == State::Prepared
    }

    pub(super) fn has_effect(&self) -> bool {
        [State::Committed, State::ByHand(true), State::Forgotten(true)].contains(&self.state)
    }

    /// The report of a branch that was decided by hand (P18).
    pub(super) fn report(&self) -> ToCoordinator {
        match self.has_effect() {
            true => ToCoordinator::Report(self.xid(), Heuristic::Commit),
            false => ToCoordinator::Report(self.xid(), Heuristic::Abort),
        }
    }
}

#[derive(Default)]
pub(super) struct Store {
    pub(super) written: Written,
    bits: u64,
    connection: u64,
    /// The lineage of this session's coordinator.
    coordinator: u128,
    /// PREPAREs that wait for another attempt (P3).
    pub(super) waiting: Vec<Branch>,
    /// COMMITs of the present frame.
    pub(super) fresh: BTreeSet<Xid>,
    pub(super) out: Vec<ToCoordinator>,
    /// For [`AbortsLate`]: what is released after the next frame.
    pub(super) late: Vec<Xid>,
}

/// Replaces a file atomically.
pub(super) fn replace(name: &str, text: String) -> Result<()> {
    fs::write(format!("{name}.new"), text)?;
    Ok(fs::rename(format!("{name}.new"), name)?)
}

fn low_water_key(lineage: u128) -> u128 {
    if MixesLowWaterMarks.is_on() { 0 } else { lineage }
}

impl Store {
    /// Reads the file, and counts this start.
    pub(super) fn open() -> Result<Self> {
        let mut store = Self {
            bits: now_ns(),
            ..Self::default()
        };
        match fs::read("written") {
            Ok(bytes) => store.written = serde_json::from_slice(&bytes)?,
            Err(_) => store.written.lineage = now_ns(),
        }
        let last = store.written.branches.iter().rfind(|one| one.is_prepared());
        let last = last.map(Branch::xid);
        store.drop_prepared(KeepsTheLast, |branch| Some(branch.xid()) != last);
        store.written.starts += u64::from(!RepeatsItsIncarnation.is_on() || store.written.starts == 0);
        store.write()?;
        Ok(store)
    }

    /// With this fault, these prepared branches vanish.
    pub(super) fn drop_prepared(&mut self, fault: Fault, which: impl Fn(&Branch) -> bool) {
        let branches = &mut self.written.branches;
        branches.retain(|branch| !(fault.is_on() && branch.is_prepared() && which(branch)));
    }

    pub(super) fn low_water(&self, lineage: u128) -> Floor {
        let (counter, seq) = *self
            .written
            .low_water_marks
            .get(&low_water_key(lineage))
            .unwrap_or(&(0, 0));
        Floor { counter, seq }
    }

    pub(super) fn hello(&mut self) -> Result<Hello> {
        self.connection += u64::from(!RepeatsItsConnection.is_on() || self.connection == 0);
        let seen = |(&lineage, &position)| {
            let kept = self.written.branches.iter().map(Branch::xid);
            let above = kept.filter(|xid| xid.lineage.0 == lineage).map(Floor::above);
            let promised = above.chain([self.low_water(lineage)]).max();
            Seen {
                lineage: Lineage(lineage),
                position,
                promised: promised.filter(|_| !HidesItsPromises.is_on()).unwrap_or_default(),
            }
        };
        let (counter, bits) = (self.written.starts, self.bits);
        Ok(Hello {
            name: Name::new("words")?,
            lineage: Lineage(self.written.lineage.into()),
            incarnation: Incarnation { counter, bits },
            connection: self.connection,
            positions: self.written.positions.iter().map(seen).collect(),
            supports_presumed_commit: false,
        })
    }

    pub(super) fn welcomed(&mut self, by: frame::Welcome) {
        self.coordinator = by.lineage.0;
        self.written.branches.iter_mut().for_each(|one| one.asked = 0);
        let is_later = |xid: Xid| xid.lineage == by.lineage && xid.incarnation > by.incarnation;
        self.drop_prepared(DropsForAnother, |branch| branch.xid().lineage != by.lineage);
        self.drop_prepared(DropsForAnEarlier, |branch| is_later(branch.xid()));
    }

    /// P13 and P18: asks about what is in doubt, and reports what was decided by hand.
    pub(super) fn inquire(&mut self) -> Result<()> {
        if let Ok(order) = fs::read_to_string(BY_HAND) {
            self.obey_operator(&order)?;
        }
        for branch in &mut self.written.branches {
            match branch.state {
                State::Prepared => self.out.push(ToCoordinator::Inquire(branch.xid())),
                State::ByHand(_) => self.out.push(branch.report()),
                State::Committed | State::Forgotten(_) => {}
            }
            branch.asked += 1;
        }
        self.drop_prepared(GivesUp, |branch| branch.asked >= 2);
        Ok(())
    }

    /// Processes one frame, and writes what changed.
    pub(super) fn receive(&mut self, mut frame: JoinResponse) -> Result<()> {
        let has_expired = |branch: &Branch| branch.since.is_some_and(|at| at.elapsed() >= EXPIRY);
        self.drop_prepared(LetsGoInTime, has_expired);
        if ReadsBackwards.is_on() {
            frame.messages.reverse();
        }
        let (late, added) = (std::mem::take(&mut self.late), self.written.added);
        for message in frame.messages {
            self.message(frame::from_coordinator(message)?);
        }
        if CommitsInTwoWrites.is_on() && self.written.added != added {
            let all = std::mem::replace(&mut self.written.added, added);
            self.write()?;
            // This is most of the time of a COMMIT, also on a busy machine, so one of the kills comes here.
            std::thread::sleep(Duration::from_millis(300));
            self.written.added = all;
        }
        self.drop_prepared(AbortsLate, |branch| late.contains(&branch.xid()));
        if let Some(mark) = frame.floor.map(ids::from_floor)
            && (mark > self.low_water(self.coordinator) || LetsLowWaterFall.is_on())
        {
            let key = low_water_key(self.coordinator);
            self.written.low_water_marks.insert(key, (mark.counter, mark.seq));
            self.drop_prepared(DropsBelowLowWater, |branch| branch.xid().is_below(mark));
        }
        let position = self.written.positions.entry(self.coordinator).or_default();
        if frame.position > *position || SaysTheLastPosition.is_on() {
            *position = frame.position;
        }
        self.write()
    }

    /// Drains the outgoing messages into one frame.
    pub(super) fn replies(&mut self) -> JoinRequest {
        let mut frame = JoinRequest::default();
        for mut message in self.out.drain(..).map(|one| frame::to_coordinator(&one)) {
            if let Some(Content::Vote(vote)) = &mut message.content
                && let Some(reason) = &mut vote.reason
                && reason.code == "REFUSED"
                && GivesNoCode.is_on()
            {
                reason.code = "refused, sorry".to_owned();
            }
            frame.messages.push(message);
        }
        frame
    }

    /// Stores an operator's heuristic decision for a prepared branch (P14).
    fn obey_operator(&mut self, order: &str) -> Result<()> {
        let (xid, decision) = order.split_once(' ').context("an attempt and a decision")?;
        let mut branches = self.written.branches.iter_mut();
        let found = branches.find(|branch| branch.is_prepared() && branch.xid().to_string() == xid);
        let branch = found.context("no such branch is prepared")?;
        branch.state = State::ByHand(decision == "commit");
        if branch.has_effect() && branch.operation == "add" && !ReportsWithoutDoing.is_on() {
            self.written.added += 1;
        }
        self.write()?;
        Ok(fs::remove_file(BY_HAND)?)
    }

    /// Writes the file `seen` for the conformance probe, and the state file for the next start.
    fn write(&mut self) -> Result<()> {
        let is_early = |one: &&Branch| AppliesTooEarly.is_on() && one.operation == "add" && one.is_prepared();
        let early = self.written.branches.iter().filter(is_early).count();
        replace("seen", (self.written.added + early).to_string())?;
        if !std::mem::take(&mut self.fresh).is_empty() && AcknowledgesTooEarly.is_on() {
            return Ok(());
        }
        let mut written = self.written.clone();
        written.branches.retain_mut(|branch| {
            if let (State::Forgotten(is_commit), true) = (branch.state, ForgetsTooEarly.is_on()) {
                branch.state = State::ByHand(is_commit);
            }
            !(VotesTooEarly.is_on() && branch.is_prepared())
        });
        replace("written", serde_json::to_string(&written)?)
    }
}
