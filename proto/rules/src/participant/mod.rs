//! The participant's state machine: section 4 of protocol.md, with parts of 5 (inquiry), 6 (low-water mark) and 8 (sessions).
//!
//! [`Participant`] keeps every branch of one participant. [`Participant::step`] takes messages and completed resource
//! calls, and returns effects in order. A completion *is* the durability event, so YES cannot leave before PREPARED is
//! durable, nor ACK before COMMITTED (S5). Only a decision or an operator moves a branch out of PREPARED (S8). The
//! resource is asked to commit once per branch and start (S9). At most one call per branch is under way: an ABORT that
//! arrives during a prepare is remembered.
//!
//! Messages without a session are dropped: joining again repeats whatever is due, on both sides.
//!
//! The meaning of an operation, its holds and the records belong to the resource, not to this module.

mod branch;
mod completions;
mod consulting;
mod event;
mod forgetting;
mod rows;
mod sessions;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::by_id::ById;
use crate::timer_queue::TimerQueue;
use crate::{
    Backoff, BranchState, Decision, Floor, Heuristic, Limits, Lineage, Lsn, Millis, Name, Operator,
    ToCoordinator, Trace, TraceContext, TransactionId, Xid, XidMap,
};
use branch::{Entry, State};
use consulting::Question;
pub use consulting::{MAX_QUESTIONS, OpenBranch};
pub use event::{
    Alarm, AlarmCode, Branch, Effect, Event, Identity, Recovered, RecoveredBranch, RecoveredState, Refusal,
};

/// The most coordinator lineages of which a participant keeps low-water mark and position, former ones included.
pub(crate) const MAX_LINEAGES: usize = 64;

/// The code of a NO vote past `max_waiting_prepares` or `max_participant_branches`.
pub const RESOURCE_EXHAUSTED: &str = "RESOURCE_EXHAUSTED";

/// What is kept of one coordinator log.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct CoordinatorLog {
    floor: Floor,
    position: Lsn,
    /// (counter, seq, bits) of COMMITTED and FORGOTTEN branches: the order in which a low-water mark drops them.
    tombstones: BTreeSet<(u64, u64, u64)>,
}

/// A branch in doubt, for operators.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Doubt {
    /// The attempt.
    pub xid: Xid,
    /// The caller's id.
    pub transaction_id: TransactionId,
    /// When it became PREPARED, on the machine's clock; 0 if that was before this start.
    pub since: Millis,
}

/// All branches of one participant.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Participant {
    limits: Limits,
    name: Name,
    identity: Identity,
    connection: u64,
    /// The coordinator log of the session that is up.
    session: Option<Lineage>,
    known: BTreeMap<Lineage, CoordinatorLog>,
    branches: XidMap<Entry>,
    by_transaction: ById,
    waiting: BTreeSet<Xid>,
    /// When each inquiry or report is repeated; empty without a session.
    asks: TimerQueue<Xid>,
    /// When each branch in doubt raises its alarm (P13).
    alarms: TimerQueue<Xid>,
    /// Branches that operators want to decide, until their coordinator answers or is silent.
    questions: BTreeMap<Xid, Question>,
    /// The effects of the current step; empty between steps.
    effects: Vec<Effect>,
}

impl Participant {
    /// The machine of a participant that has replayed its log, put its holds back, and forced its new
    /// incarnation (section 2). It takes work from here on.
    #[must_use]
    pub fn recover(limits: Limits, name: Name, recovered: Recovered) -> Self {
        let mut machine = Self {
            limits,
            name,
            identity: recovered.identity,
            connection: 0,
            session: None,
            known: BTreeMap::new(),
            branches: XidMap::new(),
            by_transaction: ById::default(),
            waiting: BTreeSet::new(),
            asks: TimerQueue::new(),
            alarms: TimerQueue::new(),
            questions: BTreeMap::new(),
            effects: Vec::new(),
        };
        for (lineage, floor) in recovered.floors {
            let known = machine.known.entry(lineage).or_default();
            known.floor = known.floor.max(floor);
        }
        for (lineage, position) in recovered.positions {
            let known = machine.known.entry(lineage).or_default();
            known.position = known.position.max(position);
        }
        for RecoveredBranch {
            xid,
            transaction_id,
            state,
            trace,
        } in recovered.branches
        {
            assert!(
                !machine.branches.contains_key(&xid),
                "a log shows each branch once: {xid}"
            );
            let state = match state {
                RecoveredState::Prepared { operation } => State::Prepared { operation },
                RecoveredState::Committed => State::Committed,
                RecoveredState::Heuristic(what) => State::Heuristic { what },
                RecoveredState::Forgotten { committed } => State::Forgotten { committed },
            };
            machine.insert(xid, transaction_id, state, trace);
            machine.entered(0, xid);
        }
        machine
    }

    /// Takes one event and says what is to be done, in order. `now` never runs backwards.
    pub fn step(&mut self, now: Millis, event: Event) -> Vec<Effect> {
        match event {
            Event::Dialed => self.connecting(),
            Event::Welcomed { lineage, incarnation } => self.welcomed(now, lineage, incarnation),
            Event::SessionEnded => self.session_ended(),
            Event::Frame {
                messages,
                floor,
                position,
            } => self.frame(now, messages, floor, position),
            Event::Prepared(xid, vote) => self.prepared(now, xid, vote),
            Event::Committed(xid) => self.committed(now, xid),
            Event::Aborted(xid) => self.aborted(xid),
            Event::Resolved(xid) => self.resolved(now, xid),
            Event::EndedByHand(xid, what) => self.ended_manually(now, xid, what),
            Event::Forgotten(xid) => self.forgotten(now, xid),
            Event::Resolve {
                request,
                xid,
                what,
                by,
            } => self.resolve(request, xid, what, by),
            Event::Consult {
                request,
                xid,
                what,
                by,
            } => self.consult(now, request, xid, what, by),
            Event::Forget { request, xid, by } => self.forget_manually(request, xid, by),
            Event::Tick => self.tick(now),
        }
        core::mem::take(&mut self.effects)
    }

    /// Hands back the list of a performed step, so that the next step reuses its allocation.
    pub fn reuse(&mut self, mut performed: Vec<Effect>) {
        performed.clear();
        self.effects = performed;
    }

    /// When [`Event::Tick`] is due next.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Millis> {
        let next = [self.asks.next(), self.alarms.next(), self.next_silence()];
        next.into_iter().flatten().min()
    }

    /// The branches that voted YES and do not know the decision, in the order of their xids.
    pub fn in_doubt(&self) -> impl Iterator<Item = Doubt> {
        self.branches
            .iter()
            .filter(|(_, entry)| entry.branch_state() == BranchState::Prepared)
            .map(|(xid, entry)| Doubt {
                xid,
                transaction_id: entry.transaction_id.clone(),
                since: entry.since,
            })
    }

    /// The state of a branch; `Unknown` if it is not kept here.
    #[must_use]
    pub fn state(&self, xid: Xid) -> BranchState {
        self.branches
            .get(&xid)
            .map_or(BranchState::Unknown, Entry::branch_state)
    }

    /// The caller's id of a branch that is kept here.
    #[must_use]
    pub fn transaction_id(&self, xid: Xid) -> Option<&TransactionId> {
        self.branches.get(&xid).map(|entry| &entry.transaction_id)
    }

    /// The caller's trace context of a branch, until the branch is committed or removed.
    #[must_use]
    pub fn trace(&self, xid: Xid) -> Option<&Arc<TraceContext>> {
        self.branches.get(&xid)?.trace.0.as_ref()
    }

    /// The low-water mark of a coordinator lineage (section 6); zero for one that is not known.
    #[must_use]
    pub fn floor(&self, lineage: Lineage) -> Floor {
        self.known
            .get(&lineage)
            .map_or(Floor::default(), |known| known.floor)
    }

    /// How many branches are kept, tombstones and waiting ones included.
    #[must_use]
    pub fn branches(&self) -> usize {
        self.branches.len()
    }

    /// How many PREPAREs wait for another attempt of their transaction (P3).
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// P14 and P21: an operator decides.
    fn resolve(&mut self, request: u64, xid: Xid, what: Decision, by: Operator) {
        if let Some(refusal) = self.refusal(xid, what) {
            return self.answer(request, Err(refusal));
        }
        self.leave_doubt(xid, State::Resolving { what, request });
        self.effects.push(Effect::Resolve { xid, what, by });
    }

    /// Why this branch may not be decided by hand, if it may not.
    fn refusal(&self, xid: Xid, what: Decision) -> Option<Refusal> {
        match self.state(xid) {
            BranchState::Unknown => Some(Refusal::NotFound),
            BranchState::Prepared if what == Decision::Commit => self
                .other_attempt(xid, |entry| entry.may_hold() || entry.has_effect())
                .map(Refusal::OtherAttempt),
            BranchState::Prepared => None,
            state @ (BranchState::Preparing
            | BranchState::Committing
            | BranchState::Committed
            | BranchState::Aborted
            | BranchState::ReadOnly
            | BranchState::Resolving
            | BranchState::HeuristicCommit
            | BranchState::HeuristicAbort
            | BranchState::Forgotten) => Some(Refusal::NotPrepared(state)),
        }
    }

    /// P13: a timeout releases no holds. It only repeats inquiries and raises alarms.
    fn tick(&mut self, now: Millis) {
        while let Some(xid) = self.alarms.pop_due(now) {
            self.alarm(
                AlarmCode::InDoubtTooLong,
                Some(xid),
                "the decision has not arrived; the branch keeps its holds",
            );
        }
        self.hear_silence(now);
        while let Some(xid) = self.asks.pop_due(now) {
            self.speak(now, xid);
        }
    }

    /// Sends the inquiry or the report of a branch, and plans the next one.
    fn speak(&mut self, now: Millis, xid: Xid) {
        let entry = self.entry(xid);
        let message = if let State::Heuristic { what } = &entry.state {
            ToCoordinator::Report(xid, by_hand(*what))
        } else {
            ToCoordinator::Inquire(xid)
        };
        self.send(message);
        self.ask_later(now, xid);
    }

    /// Schedules the next inquiry or report with backoff. Without a session, the next join sends it.
    fn ask_later(&mut self, now: Millis, xid: Xid) {
        if self.session.is_none() {
            return;
        }
        let backoff = Backoff {
            base_ms: self.limits.retry_base_ms,
            cap_ms: self.limits.retry_cap_ms,
        };
        let entry = self.branches.get_mut(&xid).expect("the caller holds this branch");
        self.asks.remove(entry.ask_at, &xid);
        let delivery = if entry.is_recorded {
            u32::MAX
        } else {
            entry.deliveries
        };
        entry.ask_at = now.saturating_add(backoff.pause(xid, self.name.as_str(), delivery));
        entry.deliveries = entry.deliveries.saturating_add(u32::from(!entry.is_recorded));
        self.asks.insert(entry.ask_at, xid);
    }

    /// Schedules what a new state needs: the in-doubt alarm, the next inquiry or report, or a tombstone's removal.
    fn entered(&mut self, now: Millis, xid: Xid) {
        let alarm_at = now.saturating_add(self.limits.in_doubt_alarm_ms);
        let entry = self.entry(xid);
        match &entry.state {
            State::Prepared { .. } => {
                entry.since = now;
                self.alarms.insert(alarm_at, xid);
                self.ask_later(now, xid);
            }
            State::Heuristic { .. } => self.ask_later(now, xid),
            State::Committed | State::Forgotten { .. } => self.bury(xid),
            State::Waiting { .. }
            | State::Preparing { .. }
            | State::Aborting
            | State::Committing
            | State::Resolving { .. }
            | State::Forgetting { .. } => {}
        }
    }

    /// Keeps a tombstone until the low-water mark passes it (section 6), or removes it if the low-water mark already has.
    fn bury(&mut self, xid: Xid) {
        let known = self.known.entry(xid.lineage).or_default();
        if xid.is_below(known.floor) {
            self.remove(xid);
        } else {
            known
                .tombstones
                .insert((xid.incarnation.counter, xid.seq, xid.incarnation.bits));
        }
    }

    /// Moves a branch out of PREPARED or HEURISTIC_x, and cancels its inquiry, report and alarm.
    fn leave_doubt(&mut self, xid: Xid, state: State) {
        let alarm_ms = self.limits.in_doubt_alarm_ms;
        let entry = self.entry(xid);
        let (alarm_at, ask_at) = (entry.since.saturating_add(alarm_ms), entry.ask_at);
        entry.state = state;
        (entry.deliveries, entry.is_recorded) = (0, false);
        self.alarms.remove(alarm_at, &xid);
        self.asks.remove(ask_at, &xid);
    }

    /// The first other attempt of the same transaction, by xid, for which `is` returns true.
    fn other_attempt(&self, xid: Xid, is: impl Fn(&Entry) -> bool) -> Option<Xid> {
        let id = &self.branches.get(&xid)?.transaction_id;
        self.by_transaction
            .attempts(id)
            .find(|other| *other != xid && self.branches.get(other).is_some_and(&is))
    }

    fn insert(&mut self, xid: Xid, transaction_id: TransactionId, state: State, trace: Trace) {
        self.by_transaction.insert(transaction_id.clone(), xid);
        let before = self
            .branches
            .insert(xid, Entry::new(transaction_id, state, trace));
        assert!(
            before.is_none(),
            "a branch is inserted while it is unknown: {xid}"
        );
    }

    fn remove(&mut self, xid: Xid) -> Box<Entry> {
        let entry = self.branches.remove(&xid).expect("only what is kept is removed");
        self.by_transaction.remove(&entry.transaction_id, xid);
        entry
    }

    fn entry(&mut self, xid: Xid) -> &mut Entry {
        self.branches.get_mut(&xid).expect("the caller holds this branch")
    }

    fn send(&mut self, message: ToCoordinator) {
        if self.session.is_some() {
            self.effects.push(Effect::Send(message));
        }
    }

    fn alarm(&mut self, code: AlarmCode, xid: Option<Xid>, detail: &'static str) {
        self.effects.push(Effect::Alarm(Alarm { code, xid, detail }));
    }
}

fn by_hand(what: Decision) -> Heuristic {
    match what {
        Decision::Commit => Heuristic::Commit,
        Decision::Abort => Heuristic::Abort,
    }
}
