//! Counts what the loop did since its start. The loop owns the counters, so counting takes neither a lock nor an atomic.
//!
//! The tally only observes the machine's effects, so nothing here can change a decision.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use covenant_monitor::Histogram;
use covenant_rules::coordinator::{AlarmCode, Effect, Refusal, Reply};
use covenant_rules::participant::RESOURCE_EXHAUSTED;
use covenant_rules::{AbortReason, Coordinator, Millis, Name, Record, ToParticipant, UnixMillis};

/// The length of a period of [`Tally::recent`].
const PERIOD_MS: Millis = 10_000;
const MAX_PERIODS: usize = 90;

#[derive(Default)]
pub(crate) struct Tally {
    /// Calls of Execute, repeated ones included.
    pub(crate) executes: u64,
    /// Transactions that were decided COMMIT.
    pub(crate) committed: u64,
    /// Transactions that were decided ABORT, by [`ABORTS`].
    pub(crate) aborted: [u64; ABORTS.len()],
    /// Messages to participants, by [`MESSAGES`].
    pub(crate) sent: [u64; MESSAGES.len()],
    /// Messages from participants.
    pub(crate) received: u64,
    /// Calls that ran nothing, by [`REFUSALS`].
    pub(crate) refused: [u64; REFUSALS.len()],
    /// COMMIT and FORGET that were sent again because no answer came.
    pub(crate) retries: u64,
    /// Tries of sagas' steps after the first, as the saga machine counts them.
    pub(crate) step_retries: u64,
    /// Branches that were found decided manually, or lost.
    pub(crate) heuristics: u64,
    pub(crate) alarms: BTreeMap<AlarmCode, u64>,
    /// The time and detail of each participant's last RESOURCE_EXHAUSTED vote, within the last minute.
    pub(crate) exhausted: BTreeMap<Name, (UnixMillis, Arc<str>)>,
    pub(crate) failures: crate::databases::failures::Failures,
    /// Milliseconds from Execute to the durable decision.
    pub(crate) decided_ms: Histogram,
    /// Milliseconds from a YES to the acknowledgement of COMMIT.
    pub(crate) held_ms: Histogram,
    /// How many of the machine's ended transactions the two histograms include.
    ended: u64,
    /// The start of each recent period, and the totals then.
    periods: VecDeque<(Millis, [u64; 4])>,
    next_period: Millis,
}

impl Tally {
    fn totals(&self) -> [u64; 4] {
        let decided = self.committed + self.aborted.iter().sum::<u64>();
        let held = self.held_ms.counts.iter().sum();
        [decided, held, self.held_ms.sum, self.retries + self.step_retries]
    }

    /// Begins the periods that are due.
    pub(crate) fn advance(&mut self, now: Millis) {
        while self.next_period <= now {
            if self.periods.len() == MAX_PERIODS {
                self.periods.pop_front();
            }
            self.periods.push_back((self.next_period, self.totals()));
            self.next_period += PERIOD_MS;
        }
    }

    /// For each period: its start, and its decisions, ended holds, total hold time in milliseconds, and retries.
    pub(crate) fn recent(&self) -> impl Iterator<Item = (Millis, [u64; 4])> {
        let later = self.periods.iter().skip(1);
        let ends = later.map(|next| next.1).chain([self.totals()]);
        let periods = self.periods.iter().zip(ends);
        periods.map(|((start, from), to)| (*start, std::array::from_fn(|at| to[at] - from[at])))
    }

    /// Counts one step of the machine. A COMMIT or FORGET sent on a tick counts as a retry.
    pub(crate) fn step(&mut self, is_tick: bool, effects: &[Effect], machine: &Coordinator) {
        for effect in effects {
            match effect {
                Effect::Append { record, .. } => self.record(record),
                Effect::Send { message, .. } => self.message(is_tick, message),
                Effect::Reply {
                    reply: Reply::Refused(why),
                    ..
                } => self.refused[refusal(why)] += 1,
                _ => {}
            }
        }
        let news = machine.ended() - self.ended;
        self.ended += news;
        for took in machine.last_ended().take(news as usize) {
            took.decision_ms()
                .into_iter()
                .for_each(|ms| self.decided_ms.add(ms));
            took.holds_ms().for_each(|ms| self.held_ms.add(ms));
        }
    }

    fn record(&mut self, record: &Record) {
        self.failures.record(record);
        match record {
            Record::Commit(_) => self.committed += 1,
            Record::Abort(outcome) => {
                if let Some(reason) = &outcome.aborted {
                    self.aborted[abort(reason)] += 1;
                    if let AbortReason::VoteNo(name, why) = reason
                        && &*why.code == RESOURCE_EXHAUSTED
                    {
                        let news = (outcome.decided, Arc::clone(&why.detail));
                        self.exhausted.insert(name.clone(), news);
                    }
                }
            }
            Record::Heuristic { .. } => self.heuristics += 1,
            _ => {}
        }
    }

    pub(crate) fn message(&mut self, is_tick: bool, message: &ToParticipant) {
        let (kind, repeats) = match message {
            ToParticipant::Prepare { .. } => (0, false),
            ToParticipant::Commit(_) => (1, true),
            ToParticipant::Abort(_) => (2, false),
            ToParticipant::Pending(_) => (3, false),
            ToParticipant::Unknown(_) => (4, false),
            ToParticipant::ReportRecorded(_) => (5, false),
            ToParticipant::Forget(_) => (6, true),
        };
        self.sent[kind] += 1;
        self.retries += u64::from(repeats && is_tick);
    }
}

/// The kinds of messages to participants, in the order in which they are counted.
pub(crate) const MESSAGES: [&str; 7] = [
    "PREPARE",
    "COMMIT",
    "ABORT",
    "PENDING",
    "UNKNOWN",
    "REPORT_RECORDED",
    "FORGET",
];

/// The abort reasons, in the order in which they are counted. Participants' own NO codes are left out, because there
/// can be any number of them.
pub(crate) const ABORTS: [&str; 7] = [
    AbortReason::VOTE_NO,
    "DEADLINE_EXCEEDED",
    "ABORTED_BY_CALLER",
    "ABORTED_BY_OPERATOR",
    "HEURISTIC_ABORT",
    "PARTICIPANT_LINEAGE_CHANGED",
    "FENCED_BEFORE_EXECUTE",
];

fn abort(reason: &AbortReason) -> usize {
    match reason {
        AbortReason::VoteNo(..) => 0,
        AbortReason::Deadline => 1,
        AbortReason::Caller => 2,
        AbortReason::Operator => 3,
        AbortReason::HeuristicAbort(_) => 4,
        AbortReason::LineageChanged(_) => 5,
        AbortReason::Fence => 6,
    }
}

/// Why a call was refused, in the order in which that is counted.
pub(crate) const REFUSALS: [&str; 7] = [
    "RECOVERING",
    "OTHER_CONTENT",
    "CREATED_AHEAD",
    "PARTICIPANT_UNKNOWN",
    "EXHAUSTED",
    "DRAINED",
    "DENIED",
];

fn refusal(refusal: &Refusal) -> usize {
    match refusal {
        Refusal::Recovering => 0,
        Refusal::OtherContent => 1,
        Refusal::CreatedAhead { .. } => 2,
        Refusal::ParticipantUnknown(_) => 3,
        Refusal::Exhausted { .. } => 4,
        Refusal::Drained(_) => 5,
        Refusal::Denied(_) => 6,
    }
}
