//! Models one participant: the shipped machine over a minimal correct resource.
//!
//! The resource's disk is the fold of its durable records, plus a list of unforced ones. A crash keeps the durable
//! records and any prefix of the list. A call that needs a force completes when its record is forced; NO, READ_ONLY and,
//! under presumed abort, ABORTED complete at once.

use std::collections::BTreeMap;
use std::sync::Arc;

use covenant_rules::{
    BranchState, Decision, Floor, Hello, Incarnation, Lineage, Lsn, Millis, NoReason, ToCoordinator, Vote,
    Xid,
    participant::{
        AlarmCode, Branch, Effect, Event, Identity, Participant, Recovered, RecoveredBranch, RecoveredState,
    },
};

use crate::bounds::limits;
use crate::names::name_of;
use crate::snapshot::LOG;
use crate::truth::Truth;

/// One participant.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Site {
    pub(crate) place: usize,
    pub(crate) machine: Participant,
    pub(crate) disk: Disk,
    now: Millis,
    start: u64,
}

/// What the participant's resource stores.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Disk {
    pub(crate) branches: BTreeMap<Xid, (Branch, RecoveredState)>,
    pub(crate) floor: Floor,
    position: Lsn,
    /// Appended and not durable, oldest first.
    pub(crate) pending: Vec<Entry>,
}

/// One record (section 2).
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Entry {
    Prepared(Branch),
    Committed(Xid),
    Aborted(Xid),
    Heuristic(Xid, Decision),
    Forgotten(Xid),
    Floor(Floor),
}

impl Entry {
    pub(crate) fn xid(&self) -> Option<Xid> {
        match self {
            Self::Prepared(branch) => Some(branch.xid),
            Self::Committed(xid) | Self::Aborted(xid) | Self::Heuristic(xid, _) | Self::Forgotten(xid) => {
                Some(*xid)
            }
            Self::Floor(_) => None,
        }
    }

    /// The completion that forcing this record causes; `None` for a lazy record.
    fn completes(&self) -> Option<Event> {
        match self {
            Self::Prepared(branch) => Some(Event::Prepared(branch.xid, Vote::Yes)),
            Self::Committed(xid) => Some(Event::Committed(*xid)),
            Self::Heuristic(xid, _) => Some(Event::Resolved(*xid)),
            Self::Forgotten(xid) => Some(Event::Forgotten(*xid)),
            Self::Aborted(xid) if xid.presumes_commit() => Some(Event::Aborted(*xid)),
            Self::Aborted(_) | Self::Floor(_) => None,
        }
    }
}

/// Whether a low-water mark may drop a branch in this state.
fn is_tombstone(state: &RecoveredState) -> bool {
    matches!(
        state,
        RecoveredState::Committed | RecoveredState::Forgotten { .. }
    )
}

impl Disk {
    /// Applies one durable record.
    fn take(&mut self, entry: Entry) {
        match entry {
            Entry::Prepared(branch) => {
                self.position = self.position.max(branch.position);
                let operation = branch.operation.clone();
                let state = RecoveredState::Prepared { operation };
                self.branches.insert(branch.xid, (branch, state));
            }
            Entry::Committed(xid) => self.turn(xid, RecoveredState::Committed),
            Entry::Aborted(xid) => {
                self.branches.remove(&xid);
            }
            Entry::Heuristic(xid, what) => self.turn(xid, RecoveredState::Heuristic(what)),
            Entry::Forgotten(xid) => {
                let state = self.branches.get(&xid).map(|(_, state)| state);
                let committed = state == Some(&RecoveredState::Heuristic(Decision::Commit));
                self.turn(xid, RecoveredState::Forgotten { committed });
            }
            Entry::Floor(floor) => self.floor = self.floor.max(floor),
        }
        // Only a durable low-water mark removes tombstones (section 6).
        let floor = self.floor;
        self.branches
            .retain(|xid, (_, state)| !(is_tombstone(state) && xid.is_below(floor)));
    }

    fn turn(&mut self, xid: Xid, into: RecoveredState) {
        self.branches.entry(xid).and_modify(|(_, state)| *state = into);
    }

    /// Everything that a start finds.
    fn recovered(&self, identity: Identity) -> Recovered {
        let branch = |(branch, state): &(Branch, RecoveredState)| RecoveredBranch {
            xid: branch.xid,
            transaction_id: branch.transaction_id.clone(),
            state: state.clone(),
            trace: branch.trace.clone(),
        };
        Recovered {
            identity,
            floors: vec![(LOG, self.floor)],
            positions: vec![(LOG, self.position)],
            branches: self.branches.values().map(branch).collect(),
        }
    }
}

impl Site {
    pub(crate) fn new(place: usize) -> Self {
        let (disk, start) = (Disk::default(), 1);
        Self {
            place,
            machine: recover(place, start, &disk),
            disk,
            now: 0,
            start,
        }
    }

    /// Takes one event and its immediate completions, and returns the messages sent. With `refuse`, the resource votes
    /// NO.
    pub(crate) fn step(&mut self, event: Event, refuse: bool, truth: &mut Truth) -> Vec<ToCoordinator> {
        let mut said = Vec::new();
        let mut effects: std::collections::VecDeque<_> = self.machine.step(self.now, event).into();
        while let Some(effect) = effects.pop_front() {
            let completed = match effect {
                Effect::Send(message) => {
                    truth.participant_sends(&message, self.place);
                    said.push(message);
                    None
                }
                Effect::Prepare(branch) => self.prepare(branch, refuse, truth),
                Effect::Commit(xid) => self.append(Entry::Committed(xid), truth),
                Effect::Abort(xid) => {
                    self.append(Entry::Aborted(xid), truth);
                    (!xid.presumes_commit()).then_some(Event::Aborted(xid))
                }
                Effect::Resolve { xid, what, .. } => self.append(Entry::Heuristic(xid, what), truth),
                Effect::Forget(xid) | Effect::ForgetByHand(xid, _) => {
                    self.append(Entry::Forgotten(xid), truth)
                }
                Effect::Floor { floor, .. } => {
                    // Append FLOOR only if it removes a tombstone.
                    let mut stored = self.disk.branches.iter();
                    if stored.any(|(xid, (_, state))| is_tombstone(state) && xid.is_below(floor)) {
                        self.append(Entry::Floor(floor), truth);
                    }
                    None
                }
                Effect::Alarm(alarm) => {
                    truth.alarmed |= alarm.code != AlarmCode::InDoubtTooLong;
                    None
                }
                Effect::Hello(_) | Effect::Answer { .. } => None,
            };
            if let Some(completed) = completed {
                effects.extend(self.machine.step(self.now, completed));
            }
        }
        said
    }

    /// The first message of a new session.
    pub(crate) fn connect(&mut self) -> Option<Hello> {
        let effects = self.machine.step(self.now, Event::Dialed);
        effects.into_iter().find_map(|effect| match effect {
            Effect::Hello(hello) => Some(Hello {
                supports_presumed_commit: true,
                ..hello
            }),
            _ => None,
        })
    }

    fn prepare(&mut self, branch: Branch, refuse: bool, truth: &mut Truth) -> Option<Event> {
        let xid = branch.xid;
        if refuse {
            return Some(Event::Prepared(xid, Vote::No(NoReason::new("REFUSED", ""))));
        }
        if *branch.operation == *b"r" {
            return Some(Event::Prepared(xid, Vote::ReadOnly));
        }
        self.append(Entry::Prepared(branch), truth)
    }

    fn append(&mut self, entry: Entry, truth: &mut Truth) -> Option<Event> {
        truth.participant_appended(&entry, self.place);
        self.disk.pending.push(entry);
        None
    }

    /// Whether a resource call waits for a force.
    pub(crate) fn awaits_force(&self) -> bool {
        self.disk.pending.iter().any(|entry| entry.completes().is_some())
    }

    /// Forces up to the first record that a call waits for, and completes that call.
    pub(crate) fn force(&mut self, truth: &mut Truth) -> Vec<ToCoordinator> {
        while !self.disk.pending.is_empty() {
            let entry = self.disk.pending.remove(0);
            truth.participant_durable(&entry, self.place);
            let completes = entry.completes();
            self.disk.take(entry);
            if let Some(completed) = completes {
                return self.step(completed, false, truth);
            }
        }
        Vec::new()
    }

    /// Crashes, keeping the first `kept` unforced records, and restarts.
    pub(crate) fn crash(&mut self, kept: usize, truth: &mut Truth) {
        for entry in std::mem::take(&mut self.disk.pending).into_iter().take(kept) {
            truth.participant_durable(&entry, self.place);
            self.disk.take(entry);
        }
        self.start += 1;
        self.now = 0;
        self.machine = recover(self.place, self.start, &self.disk);
    }

    /// Time jumps to the machine's next deadline.
    pub(crate) fn tick(&mut self, at: Millis, truth: &mut Truth) -> Vec<ToCoordinator> {
        self.now = at;
        self.step(Event::Tick, false, truth)
    }

    pub(crate) fn has_crashed(&self) -> bool {
        self.start > 1
    }

    /// The attempts that are in doubt here.
    pub(crate) fn in_doubt(&self) -> Vec<Xid> {
        self.machine.in_doubt().map(|doubt| doubt.xid).collect()
    }

    /// Whether a crash now could leave this attempt prepared.
    pub(crate) fn may_recover(&self, xid: Xid) -> bool {
        let stored = self.disk.branches.get(&xid);
        let prepares = |entry: &Entry| matches!(entry, Entry::Prepared(branch) if branch.xid == xid);
        matches!(stored, Some((_, RecoveredState::Prepared { .. }))) || self.disk.pending.iter().any(prepares)
    }

    /// S8: a branch that is prepared on disk, with no pending record, is prepared in the machine too.
    pub(crate) fn keeps_what_it_prepared(&self) -> bool {
        self.disk
            .branches
            .iter()
            .filter(|(_, (_, state))| matches!(state, RecoveredState::Prepared { .. }))
            .filter(|(xid, _)| !self.disk.pending.iter().any(|entry| entry.xid() == Some(**xid)))
            .all(|(xid, _)| self.machine.state(*xid) == BranchState::Prepared)
    }
}

fn recover(place: usize, start: u64, disk: &Disk) -> Participant {
    let identity = Identity {
        lineage: lineage_of(place),
        incarnation: Incarnation {
            counter: start,
            bits: start,
        },
    };
    Participant::recover(limits(), name_of(place), disk.recovered(identity))
}

/// The lineage of a participant's data directory.
fn lineage_of(place: usize) -> Lineage {
    Lineage(0xa0 + place as u128)
}

/// The payload that a content's letter stands for.
pub(crate) fn operation(letter: u8) -> Arc<[u8]> {
    Arc::from([letter])
}
