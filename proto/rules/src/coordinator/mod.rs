//! The coordinator's state machine: transactions, sessions and durable state (sections 3 and 5 to 8).
//!
//! Start with `event.rs`, the interface, and `transaction.rs`, the states of one transaction.
//!
//! Finished outcomes live in an archive outside (there may be millions): the machine emits
//! [`Effect::Archive`] and [`Effect::Expire`], and an event that may concern a finished transaction brings
//! what the archive knows (`known`).

mod acknowledged;
mod admin;
mod attempt;
mod checkpoint;
mod collecting;
mod delivery;
mod durable;
mod durable_state;
mod event;
mod forgetting;
mod heuristics;
mod hold;
mod holder;
mod idempotency;
mod inquiry;
mod low_water;
mod member;
mod notes;
mod presumed_commit;
mod quarantine;
mod recovery;
mod reporters;
mod request;
mod resources;
mod retention;
mod sessions;
#[cfg(test)]
mod tests;
mod times;
mod transaction;
mod undecidable;
mod unforced;
mod view;
mod wall_clock;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

pub use acknowledged::Acknowledged;
pub use attempt::State;
pub use durable_state::{Cleared, DurableState, HeuristicEntry, Holder, Open, Resolved};
pub use event::{Alarm, AlarmCode, Effect, Event, JoinRefusal, Refusal, Reply};
pub use hold::{MAX_HOLD_MS, NoHold};
pub use member::SessionId;
pub use notes::{Moment, Timeline};
pub use request::{Execute, Order, RequestId};
pub use resources::{ResourceDecided, ResourceEvent};
pub use retention::Archived;
pub use sessions::ParticipantView;
pub use undecidable::UndecidableBranch;
pub use view::{BranchView, Overview, View};

use crate::by_id::ById;
use crate::timer_queue::TimerQueue;
use crate::{
    Incarnation, Limits, Lineage, Lsn, Millis, Name, Noted, Outcome, Quarantined, Record, ToParticipant,
    UnixMillis, Xid, XidMap,
};
use attempt::Transaction;
use durable_state::differs;
use forgetting::Walk;
use member::Member;
use notes::Ended;
use presumed_commit::PresumedCommit;
use quarantine::Quarantine;
use retention::Retention;
use sessions::Session;
use unforced::Unforced;

/// The inputs of a start, other than the log's records.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Identity {
    /// The lineage to take if the log is new.
    pub new_lineage: Lineage,
    /// 64 random bits for the new incarnation.
    pub bits: u64,
    /// The wall clock at this start; `now` of every step counts from here.
    pub started: UnixMillis,
    /// The archive's outcome counts.
    pub archived: Archived,
    /// The log ends below this LSN, which was once known to be forced: its tail was lost (section 5).
    pub tail_lost: Option<Lsn>,
    /// Archived outcomes that did not decode. They stay in the archive; the log says nothing of them.
    pub quarantined: Vec<Quarantined>,
}

/// What a timer is about.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum Timer {
    /// The next delivery of FORGET.
    Forget(Xid, Name, u32),
    /// The next slice of heuristics.
    Walk(Walk),
    /// The next retention check.
    Retention,
    /// The end of the wait for a name's holder, while another lineage is joined for decisions only.
    Holder(Name),
}

/// The coordinator's state machine. See the module's documentation.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Coordinator {
    limits: Limits,
    lineage: Lineage,
    incarnation: Incarnation,
    started: UnixMillis,
    /// Wall clock minus monotonic clock, as last told.
    clock_offset: i64,
    /// The offset for timelines. It ignores noise, so that a time which is shown twice stays the same.
    shown_offset: Noted<i64>,
    now: Millis,
    serving: bool,
    durable: DurableState,
    quarantine: Quarantine,
    /// Records that are appended and not durable, oldest first.
    pending: VecDeque<(Lsn, Record)>,
    /// An index of `pending` by branch.
    unforced: Unforced,
    appended: Lsn,
    durable_lsn: Lsn,
    next_seq: u64,
    last_decided: UnixMillis,
    /// The latest `created` that an earlier start may have accepted (R3, R5).
    latest_of_earlier: UnixMillis,
    /// The running transactions. One leaves when its ABORT is durable or its END is appended.
    transactions: XidMap<Transaction>,
    /// An index by id of the attempts that are running, or open in the durable state.
    ids: ById,
    /// How many transactions are COMMITTING.
    committing: usize,
    /// The size of the operations that running transactions hold.
    operation_bytes: usize,
    participants: BTreeMap<Name, Member>,
    sessions: BTreeMap<SessionId, Session>,
    /// Each transaction's timer: its deadline while PREPARING, the next delivery of COMMIT while COMMITTING.
    deadlines: TimerQueue<Xid>,
    /// All other timers.
    timers: TimerQueue<Timer>,
    /// Branches whose next FORGET has a timer.
    forget_timers: BTreeSet<(Xid, Name)>,
    /// Operators' requests that wait for a FORGET to be durable.
    forgetting: BTreeMap<(Xid, Name), Vec<RequestId>>,
    /// Operators' requests that wait for the record of any other admin command, by its LSN.
    pending_commands: BTreeMap<Lsn, RequestId>,
    retention: Retention,
    presumed: PresumedCommit,
    holds: hold::Holds,
    /// SUSPECT is appended but not durable. Presumption stops already.
    suspecting: bool,
    ended: Noted<Ended>,
    effects: Vec<Effect>,
}

impl Coordinator {
    /// Takes one event at `now` (milliseconds since the start, never falling) and returns what to do, in order.
    pub fn step(&mut self, now: Millis, event: Event) -> Vec<Effect> {
        self.advance_to(now);
        match event {
            Event::Clock(wall) => self.set_clock(now, wall),
            Event::Execute {
                request,
                execute,
                known,
            } => self.execute(request, execute, known.as_deref()),
            Event::Get {
                request,
                transaction_id,
                created,
                known,
            } => {
                self.get(request, &transaction_id, created, known.as_deref());
            }
            Event::Abort {
                request,
                transaction_id,
                created,
                by,
                known,
            } => {
                self.abort_call(request, &transaction_id, created, by, known.as_deref());
            }
            Event::Joined { session, hello } => self.join(session, hello),
            Event::Left(session) => self.leave(session),
            Event::Message {
                session,
                message,
                known,
            } => self.message(session, message, known.as_deref()),
            Event::Operate { request, order, by } => self.operate(request, order, by),
            Event::CallerLeft {
                request,
                transaction_id,
            } => self.caller_left(request, &transaction_id),
            Event::Quarantined(quarantined) => self.quarantine.insert(&quarantined),
            Event::Durable(lsn) => self.durable(lsn),
            Event::Tick => {}
        }
        self.fire();
        core::mem::take(&mut self.effects)
    }

    fn advance_to(&mut self, now: Millis) {
        assert!(
            now >= self.now,
            "the monotonic clock ran backwards: {} after {}",
            now,
            self.now
        );
        self.now = now;
    }

    /// Hands back the list of a performed step, so that the next step reuses its allocation.
    pub fn reuse(&mut self, mut performed: Vec<Effect>) {
        performed.clear();
        self.effects = performed;
    }

    /// When the next `Tick` is due, in milliseconds since the start.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Millis> {
        let all = [self.deadlines.next(), self.timers.next(), self.holds.deadline()];
        all.into_iter().flatten().min()
    }

    /// The durable state, for a checkpoint at [`Coordinator::position`].
    #[must_use]
    pub fn durable_state(&self) -> &DurableState {
        &self.durable
    }

    /// The LSN of the last forced record.
    #[must_use]
    pub fn position(&self) -> Lsn {
        self.durable_lsn
    }

    /// This log's lineage.
    #[must_use]
    pub fn lineage(&self) -> Lineage {
        self.lineage
    }

    /// This start.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Whether replay is over.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.serving
    }

    /// Whether the tail of this log was found lost (section 5).
    #[must_use]
    pub fn is_suspect(&self) -> bool {
        self.suspecting || self.durable.suspect.is_some()
    }

    /// How many transactions are PREPARING to COMMITTING.
    #[must_use]
    pub fn in_progress(&self) -> usize {
        self.transactions.len()
    }

    /// The bytes of operations that undecided transactions hold, at most `max_in_progress_bytes`.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn in_progress_bytes(&self) -> usize {
        self.operation_bytes
    }

    fn append(&mut self, record: Record, force: bool) {
        self.appended += 1;
        let lsn = self.appended;
        self.unforced.appended(&record);
        self.pending.push_back((lsn, record.clone()));
        self.effects.push(Effect::Append { lsn, record, force });
    }

    fn send(&mut self, session: SessionId, message: ToParticipant) {
        self.effects.push(Effect::Send { session, message });
    }

    fn reply(&mut self, request: RequestId, reply: Reply) {
        self.effects.push(Effect::Reply { request, reply });
    }

    fn alarm(&mut self, code: AlarmCode, participant: Option<&Name>, xid: Option<Xid>) {
        self.effects.push(Effect::Alarm(Alarm {
            code,
            participant: participant.cloned(),
            xid,
        }));
    }

    fn mint(&mut self) -> Xid {
        let xid = Xid {
            lineage: self.lineage,
            incarnation: self.incarnation,
            seq: self.next_seq,
        };
        self.next_seq += 1;
        xid
    }

    fn fire(&mut self) {
        self.review_hold();
        for _ in 0..MAX_FIRED {
            if !self.serving {
                return;
            }
            // Timers fire in time order. At equal times, transactions go first.
            let until = self.timers.next().map_or(self.now, |next| next.min(self.now));
            if let Some(xid) = self.deadlines.pop_due(until) {
                self.transaction_due(xid);
                continue;
            }
            let Some(timer) = self.timers.pop_due(self.now) else {
                return;
            };
            match timer {
                Timer::Forget(xid, participant, delivery) => {
                    self.forget_timers.remove(&(xid, participant.clone()));
                    self.forget_due(xid, participant, delivery);
                }
                Timer::Walk(walk) => self.walk(walk),
                Timer::Retention => self.retention_due(),
                Timer::Holder(name) => self.holder_due(&name),
            }
        }
    }
}

/// The most timers that one step fires. The rest stay due, so the next `Tick` follows at once.
const MAX_FIRED: usize = 1_024;

/// A new log's birth is dated back by this much, for callers whose clocks lag (section 2).
const BIRTH_MARGIN_MS: Millis = 5_000;

fn archived(effect: &Effect) -> Option<&Arc<Outcome>> {
    if let Effect::Archive(outcome) = effect {
        Some(outcome)
    } else {
        None
    }
}
