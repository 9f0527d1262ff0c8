//! Simulates the coordinator: runs the production state machine with a simulated log, archive and server loop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use covenant_fault::CrashPoint;
use covenant_rules::coordinator::{Archived, Effect, Event, Identity, Reply, RequestId, SessionId};
use covenant_rules::{
    Coordinator, Lineage, Lsn, Outcome, Record, ToParticipant, TransactionId, UnixMillis, Xid,
};

use crate::cluster::{Cluster, Happening, Response, Task};
use crate::disk::Disk;
use crate::matrix::Message;
use crate::node::{Clock, Micros, Node, name_of};
use crate::seen::Seen;

/// Finished outcomes, as the archive of the server keeps them.
#[derive(Clone, Default, Debug)]
pub(crate) struct Outcomes {
    pub(crate) by_xid: BTreeMap<Xid, Arc<Outcome>>,
    by_id: BTreeMap<TransactionId, Vec<Xid>>,
    /// The retention mark. Older outcomes are dropped, even if they are added later.
    since: UnixMillis,
}

impl Outcomes {
    fn add(&mut self, outcome: Arc<Outcome>) {
        if outcome.retained_by() < self.since {
            return;
        }
        let attempts = self.by_id.entry(outcome.transaction_id.clone()).or_default();
        attempts.push(outcome.xid);
        self.by_xid.insert(outcome.xid, outcome);
    }

    /// The id's outcome: a COMMIT wins over an ABORT, then the latest attempt wins (R2).
    pub(crate) fn by_id(&self, id: &TransactionId) -> Option<Arc<Outcome>> {
        let attempts = self.by_id.get(id)?.iter().filter_map(|xid| self.by_xid.get(xid));
        let ranked = attempts
            .enumerate()
            .max_by_key(|(at, one)| (one.aborted.is_none(), *at));
        ranked.map(|(_, outcome)| outcome.clone())
    }

    fn expire(&mut self, since: UnixMillis) {
        self.since = since;
        self.by_xid.retain(|_, outcome| outcome.retained_by() >= since);
        let by_xid = &self.by_xid;
        self.by_id.retain(|_, attempts| {
            attempts.retain(|xid| by_xid.contains_key(xid));
            !attempts.is_empty()
        });
    }

    fn counted(&self) -> Archived {
        let mut archived = Archived::default();
        for outcome in self.by_xid.values() {
            let fence = outcome.aborted == Some(covenant_rules::AbortReason::Fence);
            archived.add(outcome.retained_by(), outcome.decided, fence);
        }
        archived
    }
}

/// A checkpoint that is installed or being written.
#[derive(Clone, Default, Debug)]
pub(crate) struct Checkpoint {
    pub(crate) lsn: Lsn,
    pub(crate) records: Vec<Record>,
    pub(crate) archive: Outcomes,
}

/// A running coordinator.
pub(crate) struct Process {
    pub(crate) id: u64,
    pub(crate) machine: Coordinator,
    pub(crate) archive: Outcomes,
    pub(crate) started: Micros,
    /// The wall clock at the start, and its offset from the monotonic clock at the last Clock event.
    pub(crate) started_wall: UnixMillis,
    pub(crate) wall_offset: i64,
    sends: BTreeMap<SessionId, Vec<ToParticipant>>,
    pub(crate) replaced: BTreeSet<SessionId>,
    pub(crate) tick_at: Option<Micros>,
    pub(crate) checkpoint: Option<Checkpoint>,
}

/// The coordinator: its disk, and its process if one runs.
#[derive(Default)]
pub(crate) struct CoordinatorNode {
    pub(crate) process: Option<Process>,
    pub(crate) disk: Disk<Record>,
    pub(crate) checkpoint: Checkpoint,
    pub(crate) clock: Clock,
    pub(crate) fail_force: bool,
    pub(crate) slow_force_us: Micros,
    /// The forced LSN that the data directory records, if the log ends before it.
    pub(crate) lost_tail: Option<Lsn>,
}

impl Cluster {
    pub(crate) fn identity(&mut self) -> u64 {
        self.next_identity += 1;
        self.next_identity
    }

    /// Starts a coordinator process on what its disk holds.
    pub(crate) fn start_coordinator(&mut self) {
        self.take_log();
        self.open_log(Node::Coordinator);
        if self.reach(Node::Coordinator, CrashPoint::CStartSynced) {
            return;
        }
        let (new_lineage, bits) = (Lineage(0xC000 + u128::from(self.identity())), self.rng.u64(..));
        let node = &mut self.coordinator;
        let (checkpoint, started) = (node.checkpoint.clone(), node.clock.wall_ms(self.now));
        let records = [&checkpoint.records[..], &node.disk.records].concat();
        let identity = Identity {
            new_lineage,
            bits,
            started,
            archived: checkpoint.archive.counted(),
            tail_lost: node.lost_tail.filter(|forced| *forced > node.disk.appended()),
            quarantined: Vec::new(),
        };
        trace!(self, Node::Coordinator, "replays its log");
        if self.reach(Node::Coordinator, CrashPoint::CReplayMid) {
            return;
        }
        let last = self.coordinator.disk.appended();
        let (machine, effects) = Coordinator::recover(self.setup.limits.clone(), identity, records, last);
        let mut archive = checkpoint.archive;
        archive.expire(machine.durable_state().retained_since);
        let (lineage, incarnation) = (machine.lineage(), machine.incarnation());
        let id = self.process();
        self.coordinator.process = Some(Process {
            id,
            machine,
            archive,
            started: self.now,
            started_wall: started,
            wall_offset: started.cast_signed(),
            sends: BTreeMap::new(),
            replaced: BTreeSet::new(),
            tick_at: None,
            checkpoint: None,
        });
        trace!(self, Node::Coordinator, "starts as {}", incarnation.counter);
        if self.coordinator.checkpoint.lsn > 0 {
            self.sometimes.happened("a checkpoint that a later start read");
        }
        self.see(&Seen::CoordinatorStarted(lineage, incarnation));
        self.timer(Node::Coordinator, 1_000_000, Task::Clock);
        self.coordinator_perform(effects);
    }

    pub(crate) fn coordinator_step(&mut self, event: Event) -> usize {
        let now = self.now;
        let clock = self.coordinator.clock;
        let Some(process) = &mut self.coordinator.process else {
            return 0;
        };
        let local = clock.elapsed_ms(process.started, now);
        let effects = process.machine.step(local, event);
        let count = effects.len();
        self.coordinator_perform(effects);
        count
    }

    fn coordinator_perform(&mut self, effects: Vec<Effect>) {
        let Some(id) = self.running(Node::Coordinator) else {
            return;
        };
        for effect in effects {
            self.coordinator_effect(effect);
            if !self.lives(Node::Coordinator, id) {
                return;
            }
        }
        self.coordinator_flush();
        if self.lives(Node::Coordinator, id) {
            self.force_if_wanted(Node::Coordinator);
            self.arm_tick(Node::Coordinator);
        }
    }

    fn coordinator_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Append { lsn, record, force } => self.coordinator_append(lsn, record, force),
            Effect::Send { session, message } => self.coordinator_send(session, message),
            Effect::Reply { request, reply } => self.coordinator_reply(request, reply),
            Effect::Welcome(session) => self.welcome(session),
            Effect::RefuseJoin(session, refusal) => {
                trace!(
                    self,
                    Node::Coordinator,
                    "refuses session {session}: {}",
                    crate::show::join_refusal(refusal)
                );
                self.end_session(session, 0);
            }
            Effect::Replaced(session) => {
                trace!(self, Node::Coordinator, "session {session} is replaced");
                if let Some(process) = &mut self.coordinator.process {
                    process.replaced.insert(session);
                }
                self.end_session(session, 0);
            }
            Effect::Serving => {
                trace!(self, Node::Coordinator, "serves");
                self.see(&Seen::Serving);
            }
            Effect::Archive(outcome) => {
                self.see(&Seen::Archived(&outcome));
                if let Some(process) = &mut self.coordinator.process {
                    process.archive.add(outcome);
                }
            }
            Effect::Expire(since) => {
                self.see(&Seen::Expired(since));
                if let Some(process) = &mut self.coordinator.process {
                    process.archive.expire(since);
                }
            }
            Effect::Changed(_) => {}
            Effect::Alarm(alarm) => {
                self.sometimes.alarm(alarm.code.as_str());
                trace!(self, Node::Coordinator, "ALARM {}", alarm.code.as_str());
            }
        }
    }

    fn coordinator_append(&mut self, lsn: Lsn, record: Record, force: bool) {
        let before = match &record {
            Record::Commit(_) => Some(CrashPoint::CVotesAll),
            Record::End(_) => Some(CrashPoint::CAcksAll),
            _ => None,
        };
        if before.is_some_and(|point| self.reach(Node::Coordinator, point)) {
            return;
        }
        let at = self.coordinator.disk.append(record.clone());
        assert!(at == lsn, "the machine appends {lsn} and the disk has {at}");
        self.trace.line(Node::Coordinator, &|| {
            let how = if force { "appends" } else { "appends lazily" };
            format!("{how} {}", self.history.record(&record))
        });
        if matches!(record, Record::Retained(_)) {
            self.note_moment();
        }
        self.see(&Seen::Appended(&record));
        if force {
            self.coordinator.disk.wanted = lsn;
        } else {
            self.lazy_append(Node::Coordinator);
        }
        let after = match &record {
            Record::Commit(_) => Some(CrashPoint::CCommitAppended),
            Record::Abort(_) => Some(CrashPoint::CAbortAppended),
            Record::End(_) => Some(CrashPoint::CEndAppended),
            _ => None,
        };
        if let Some(point) = after {
            self.reach(Node::Coordinator, point);
        }
    }

    fn coordinator_send(&mut self, session: SessionId, message: ToParticipant) {
        let Some(link) = self.links.get(&session) else {
            return;
        };
        let (who, lineage) = (link.who, link.lineage);
        let point = match &message {
            ToParticipant::Prepare { .. } => Some(CrashPoint::CPrepareSentSome),
            ToParticipant::Commit(_) => Some(CrashPoint::CCommitSentSome),
            ToParticipant::Abort(_) => Some(CrashPoint::CAbortSentSome),
            _ => None,
        };
        self.trace.line(Node::Coordinator, &|| {
            let to = Node::Participant(who);
            format!("-> {to}  {}", self.history.down(&message))
        });
        self.see(&Seen::Sent(who, lineage, &message));
        self.stop(session, Message::to_participant(&message));
        if let Some(process) = &mut self.coordinator.process {
            process.sends.entry(session).or_default().push(message);
        }
        if let Some(point) = point.filter(|point| self.armed_at(Node::Coordinator, *point).is_some()) {
            self.coordinator_flush();
            self.reach(Node::Coordinator, point);
        }
    }

    /// Sends this round's messages, one frame per session, followed by the low-water mark and the position.
    fn coordinator_flush(&mut self) {
        let Some(process) = &mut self.coordinator.process else {
            return;
        };
        let sends = std::mem::take(&mut process.sends);
        for (session, messages) in sends {
            let (Some(link), Some(process)) = (self.links.get(&session), &self.coordinator.process) else {
                continue;
            };
            let (who, lineage) = (link.who, link.lineage);
            let (floor, position) = (process.machine.floor(&name_of(who)), process.machine.position());
            self.see(&Seen::FloorSent(who, lineage, floor));
            self.send_down(session, crate::network::Down::Frame(messages, floor, position));
        }
    }

    fn coordinator_reply(&mut self, request: RequestId, reply: Reply) {
        match &reply {
            Reply::Transaction(view) => self.see(&Seen::Told(view)),
            Reply::Refused(refusal) => {
                self.note_moment();
                self.see(&Seen::Refused(refusal));
            }
            Reply::Forgotten | Reply::Done => {}
        }
        let whom = self.whom(request);
        trace!(
            self,
            Node::Coordinator,
            "tells {whom} {}",
            crate::show::reply(&reply)
        );
        let delay = self.between(self.setup.timing.network_us) + self.answer_delay(request);
        self.after(delay, Happening::Answers(request, Response::Said(reply)));
    }

    /// Completes a force: marks its records durable, then tells the machine.
    pub(crate) fn coordinator_forced(&mut self) {
        if std::mem::take(&mut self.coordinator.fail_force) {
            self.force_failed(Node::Coordinator);
            return;
        }
        let process = self.running(Node::Coordinator);
        let forced = self.coordinator.disk.end_force();
        let upto = *forced.end();
        self.coordinator.lost_tail = None;
        if !self.coordinator_made_durable(forced) || self.running(Node::Coordinator) != process {
            return;
        }
        self.coordinator_step(Event::Durable(upto));
    }

    /// Reports the forced records and reaches their crash points. Returns whether the process survives.
    fn coordinator_made_durable(&mut self, lsns: std::ops::RangeInclusive<Lsn>) -> bool {
        let mut killed = false;
        for lsn in lsns {
            let Some(record) = self.coordinator.disk.get(lsn).cloned() else {
                continue;
            };
            trace!(self, Node::Coordinator, "forced {}", self.history.record(&record));
            self.see(&Seen::Forced(&record));
            let point = match &record {
                Record::Commit(_) => CrashPoint::CCommitForced,
                Record::Abort(_) => CrashPoint::CAbortForced,
                Record::Heuristic { .. } => CrashPoint::CHeuristicForced,
                Record::Forget { .. } => CrashPoint::CForgetForced,
                Record::Retained(_) => CrashPoint::CRetainedForced,
                _ => continue,
            };
            killed = killed || self.reach(Node::Coordinator, point);
        }
        !killed
    }

    /// Snapshots the durable fold. The checkpoint is installed after a delay, if the process still runs.
    pub(crate) fn checkpoint_coordinator(&mut self) {
        let Some(process) = &mut self.coordinator.process else {
            return;
        };
        if process.checkpoint.is_some() || !process.machine.is_serving() {
            return;
        }
        process.checkpoint = Some(Checkpoint {
            lsn: process.machine.position(),
            records: process.machine.durable_state().records(),
            archive: process.archive.clone(),
        });
        trace!(self, Node::Coordinator, "begins a checkpoint");
        if self.reach(Node::Coordinator, CrashPoint::CCheckpointMid) {
            return;
        }
        self.timer(Node::Coordinator, 3_000, Task::CheckpointDone);
    }

    pub(crate) fn coordinator_checkpointed(&mut self) {
        let process = self.coordinator.process.as_mut();
        let Some(checkpoint) = process.and_then(|p| p.checkpoint.take()) else {
            return;
        };
        trace!(self, Node::Coordinator, "checkpoint at {}", checkpoint.lsn);
        self.coordinator.disk.checkpointed(checkpoint.lsn);
        self.coordinator.checkpoint = checkpoint;
    }

    /// The coordinator's machine, if its process runs.
    pub fn coordinator(&self) -> Option<&Coordinator> {
        self.coordinator.process.as_ref().map(|process| &process.machine)
    }
}
