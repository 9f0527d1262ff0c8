//! Simulates callers, which retry with the same transaction id until they get a final answer.

use covenant_rules::OutcomeKind;
use covenant_rules::coordinator::{Execute, Refusal, Reply};

use crate::cluster::{Cluster, Happening, Response};
use crate::node::Micros;
use crate::requests::{Ask, Transaction};

/// How often a caller asks before it waits for the faults to end.
const MAX_TRIES: u32 = 8;
/// The factor by which the retry pause grows after a refusal for lack of room.
const FULL_PAUSES: Micros = 8;
/// How long a caller waits for an answer before it asks again.
const TIMEOUT_US: Micros = 7_000_000;

/// One caller and its one transaction.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) transaction: Transaction,
    /// If set, the caller sends one abort this long after its first call.
    pub(crate) aborts_after: Option<Micros>,
    /// If set, the caller also sends this different content under the same id, once.
    pub(crate) other: Option<Execute>,
    /// If set, a shorter timeout for the first call.
    pub(crate) short_timeout_us: Option<Micros>,
    /// The final answer.
    pub(crate) told: Option<OutcomeKind>,
    /// Whether a final answer or UNKNOWN arrived after the faults had ended.
    pub(crate) heard_healed: bool,
    /// Calls made.
    pub(crate) tries: u32,
    /// A call is under way.
    pub(crate) waits: bool,
}

impl Caller {
    /// A caller that has not asked yet.
    pub(crate) fn new(transaction: Transaction) -> Self {
        Self {
            transaction,
            aborts_after: None,
            other: None,
            short_timeout_us: None,
            told: None,
            heard_healed: false,
            tries: 0,
            waits: false,
        }
    }
}

impl Cluster {
    /// Adds a caller that makes its first call at `at`.
    pub(crate) fn add_caller(&mut self, caller: Caller, at: Micros) {
        self.callers.push(caller);
        let number = self.callers.len() - 1;
        self.at(at, Happening::CallerActs(number));
    }

    pub(crate) fn caller_acts(&mut self, number: usize) {
        let healed = self.healed;
        let Some(caller) = self.callers.get_mut(number) else {
            return;
        };
        let done = if healed {
            caller.heard_healed
        } else {
            caller.told.is_some() || caller.tries >= MAX_TRIES
        };
        if done {
            return;
        }
        caller.tries += 1;
        caller.waits = true;
        let (transaction, tries) = (caller.transaction.clone(), caller.tries);
        let timeout = caller.short_timeout_us.take().unwrap_or(TIMEOUT_US);
        let (aborts, other) = (caller.aborts_after.take(), caller.other.take());
        if let Some(other) = other {
            self.ask_as(None, Ask::Execute(other));
        }
        let ask = if tries > 1 && tries % 3 == 0 {
            transaction.get()
        } else {
            Ask::Execute(transaction.execute())
        };
        self.ask_as(Some(number), ask);
        if let Some(after) = aborts {
            self.after(after, Happening::CallerAborts(number));
        }
        self.after(timeout, Happening::CallerTimeout(number, tries));
    }

    pub(crate) fn caller_timed_out(&mut self, number: usize, tries: u32) {
        let waits = self
            .callers
            .get(number)
            .is_some_and(|caller| caller.waits && caller.tries == tries);
        if waits {
            self.caller_acts(number);
        }
    }

    pub(crate) fn caller_aborts(&mut self, number: usize) {
        let ask = self.callers[number].transaction.abort();
        self.ask_as(Some(number), ask);
    }

    pub(crate) fn caller_hears(&mut self, number: usize, answer: Response) {
        let healed = self.healed;
        let pause = self.between((5_000, 400_000));
        let Some(caller) = self.callers.get_mut(number) else {
            return;
        };
        caller.waits = false;
        let again = match answer {
            Response::Said(Reply::Transaction(view)) => match view.outcome {
                OutcomeKind::Committed | OutcomeKind::Aborted | OutcomeKind::Expired => {
                    caller.told.get_or_insert(view.outcome);
                    caller.heard_healed |= healed;
                    false
                }
                OutcomeKind::Unknown => {
                    caller.heard_healed |= healed;
                    !healed
                }
                OutcomeKind::InProgress | OutcomeKind::NotFound => true,
            },
            // It takes a while until there is room again.
            Response::Said(Reply::Refused(Refusal::Exhausted { .. })) => {
                self.after(FULL_PAUSES * pause, Happening::CallerActs(number));
                return;
            }
            Response::Said(Reply::Refused(_)) | Response::Broken => true,
            Response::Said(Reply::Forgotten | Reply::Done) => false,
        };
        if again {
            self.after(pause, Happening::CallerActs(number));
        }
    }
}
