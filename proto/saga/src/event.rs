//! The machine's interface: the events that it takes and the effects that it returns.

use std::sync::Arc;

use covenant_proto::log::v1::{SagaRecord, SagaStart};
use covenant_proto::v1::{self, Action, ActionAnswer, SagaOrder, TraceContext};
use covenant_rules::{Millis, Name, UnixMillis, Wait};

use crate::{Key, SagaId};

/// The machine's bounds.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The most sagas that have not ended.
    pub max_open: usize,
    /// No saga starts while the records of the open ones are larger.
    pub max_open_bytes: usize,
    /// The most retries a second for a participant or service that keeps failing; 1 to 1,000.
    pub retries_per_second: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_open: 250_000,
            max_open_bytes: 256 << 20,
            retries_per_second: 50,
        }
    }
}

/// Everything that can happen.
#[derive(Clone, Debug)]
pub enum Event {
    /// Somebody asks for something.
    Request {
        /// Comes back in the reply.
        request: u64,
        /// The saga.
        id: SagaId,
        /// What the archive has under this id.
        ended: Option<SagaRecord>,
        /// What is asked.
        ask: Ask,
    },
    /// Each call gets exactly one, unless the process ends first.
    Answer(Key, Answer),
    /// So many of this start's records are durable.
    Durable(u64),
    /// The log may lack records: every open saga stops (G11).
    HistoryLost,
    /// This service has joined with another barrier than before (G13).
    BarrierChanged(String),
    /// Time passed.
    Tick,
}

/// What can be asked of a saga.
#[derive(Clone, Debug)]
pub enum Ask {
    /// Start it, with a definition that [`check`](crate::check) has passed.
    Start(Box<SagaStart>),
    /// Turn it back, for this reason.
    Cancel(String),
    /// End an accepted action as DONE or REFUSED.
    Complete(Key, ActionAnswer),
    /// Carry out an operator's order.
    Order(Order),
}

/// An operator's order.
#[derive(Clone, Debug, Default)]
pub struct Order {
    /// What to do.
    pub what: SagaOrder,
    /// The name of the stuck step, or empty.
    pub step: String,
    /// Who and why, for the history.
    pub note: String,
    /// With DONE.
    pub result: Vec<u8>,
}

/// Everything the machine asks of the world, to be done in order.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Append to the log that also has the decisions of the steps' transactions (G3).
    Append {
        /// What to store.
        record: SagaRecord,
        /// Whether somebody waits for it.
        force: bool,
    },
    /// Try a step.
    Call(Call),
    /// This whole record is durable. If the saga has ended, it is the archive's from here on.
    Changed(SagaRecord),
    /// Answer a request with the saga's whole record.
    Reply(u64, Result<SagaRecord, Refusal>),
}

/// One try of a step.
#[derive(Clone, Debug)]
pub struct Call {
    /// Its id.
    pub key: Key,
    /// How long to wait for votes or the answer; 0: the default.
    pub timeout_ms: Millis,
    /// Where it belongs in a trace.
    pub trace: Option<TraceContext>,
    /// What to do.
    pub work: Work,
}

/// What a call does.
#[derive(Clone, Debug)]
pub enum Work {
    /// Runs a transaction.
    Transaction {
        /// Sorted by participant.
        branches: Vec<(Name, Arc<[u8]>)>,
        /// Published if it commits.
        events: Vec<v1::Event>,
        /// No outcome of this id is older.
        created: UnixMillis,
        /// When to answer.
        wait: Wait,
        /// After a start: if the id has no outcome, run nothing and answer [`Answer::Interrupted`] (G4).
        only_ask: bool,
    },
    /// Delivers an action to this service; its number and trace are the driver's to set.
    Action(String, Box<Action>),
}

/// What came of a call, by its class (G5). The texts are for people.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Answer {
    /// It took effect, with this result.
    Done(Vec<u8>),
    /// A completion follows.
    Accepted,
    /// The business says no, for good.
    Refused(String),
    /// The barrier says that it has no effect and never will.
    Cancelled,
    /// The transaction aborted for a passing reason, because of this participant. A new id may work.
    Aborted(String, Option<Name>),
    /// This try surely did nothing, because of this participant. The same id may work.
    NotDone(String, Option<Name>),
    /// A restart, a drain or a full disk stopped the try. A transaction then surely did nothing; an action may have run.
    Interrupted,
    /// It may have taken effect.
    Unknown(String),
    /// This try did nothing, and none will work until a person acts.
    Impossible(String),
}

/// Why a request changed nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// There is no such saga.
    NotFound,
    /// The id is known with another definition.
    OtherDefinition,
    /// This bound, with this value, is reached.
    Full(&'static str, usize),
    /// The saga can only go forward, or may.
    PastPivot(String),
    /// It does not fit the saga as it stands.
    OtherState(String),
}

/// What happened since the start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Sagas that began.
    pub started: u64,
    /// Sagas that ended forward, not by hand.
    pub completed: u64,
    /// Sagas that ended backward, not by hand.
    pub compensated: u64,
    /// Sagas that ended either way with a step settled by hand.
    pub by_hand: u64,
    /// Tries that the retry budget let out.
    pub retries: u64,
    /// Undos that got stuck.
    pub failed_compensations: u64,
}
