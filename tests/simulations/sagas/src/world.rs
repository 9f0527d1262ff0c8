//! Drives the real machine as the coordinator does, with a simulated log, and checks each of its effects.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use covenant_proto::log::v1::SagaRun;
use covenant_proto::v1::{SagaDefinition, StepState};
use covenant_saga::{
    Answer, Ask, Call, Effect, Event, Key, Limits, Machine, Replay, Saga, SagaId, SagaRecord, Work,
};

use crate::books::{Books, Checked, progress, require};
use crate::http::Asks;
use crate::plans;

const RETRY_INTERVAL_MS: u64 = 500;
/// The numbers of requests. That of a completion is its index in `State::completions`.
pub(crate) const START: u64 = u64::MAX;
pub(crate) const CANCEL: u64 = START - 1;
pub(crate) const ORDER: u64 = START - 2;

/// A deliberate bug around the machine, which the checks must find.
#[derive(Clone, Copy, PartialEq, Debug, clap::ValueEnum)]
pub(crate) enum Plant {
    NoBarrier,
    WrongOrder,
    LateSuccessIgnored,
    NoRetryBudget,
    NoRecall,
    NoGrace,
    AlwaysRepeated,
    KeysNeverExpire,
    SilenceTrusted,
    RefusalTrusted,
    PausedOwnerSends,
}

#[derive(Clone, Hash)]
pub(crate) enum Entry {
    /// With whether it is forced.
    Saga(SagaRecord, bool),
    Decision(Key, Answer),
}

/// A call on its way to a participant or service, or back with its answer.
#[derive(Clone, Hash)]
pub(crate) struct Flight {
    pub(crate) key: Key,
    pub(crate) is_action: bool,
    pub(crate) must_not_run: bool,
    pub(crate) undoes: Option<Key>,
    pub(crate) answer: Option<Answer>,
    /// For an HTTP request: from when it can no longer take effect.
    pub(crate) until: Option<u64>,
    pub(crate) asks: Asks,
}

#[derive(Clone, Hash)]
pub(crate) struct Completion {
    pub(crate) key: Key,
    pub(crate) is_done: bool,
    pub(crate) is_sent: bool,
    pub(crate) is_acknowledged: bool,
}

#[derive(Clone, Default, Hash)]
pub(crate) struct State {
    pub(crate) now: u64,
    /// The part of the log that is not durable.
    pub(crate) tail: VecDeque<Entry>,
    durable: u64,
    /// Durable records that the machine has not yet reported as changes.
    pub(crate) unreported: VecDeque<(SagaRecord, bool)>,
    /// The last durable record of each saga, and whether it was forced.
    pub(crate) shown: BTreeMap<SagaId, (SagaRecord, bool)>,
    pub(crate) archive: BTreeMap<SagaId, SagaRecord>,
    /// The rows of the barriers, and the durable decisions of transactions.
    pub(crate) outcomes: BTreeMap<Key, Answer>,
    /// When an HTTP service stored each key.
    pub(crate) keys_stored: BTreeMap<Key, u64>,
    pub(crate) calls: Vec<Flight>,
    /// Deliveries that nobody waits for any more. They can arrive at any time.
    pub(crate) strays: Vec<Flight>,
    pub(crate) completions: Vec<Completion>,
    /// How many more calls fail at each place.
    pub(crate) outages: BTreeMap<String, u8>,
    /// For each place: when the next retry is free, and how many are earned.
    budgets: BTreeMap<String, (u64, u64)>,
    retries: BTreeSet<Key>,
    unanswered: usize,
    pub(crate) books: BTreeMap<SagaId, Books>,
    pub(crate) losses: crate::loss::Losses,
}

#[derive(Clone, Default)]
pub(crate) struct World<'a> {
    pub(crate) plans: &'a [SagaDefinition],
    pub(crate) plant: Option<Plant>,
    pub(crate) machine: Machine,
    /// The last checkpoint and the durable log after it, as the next start reads them.
    pub(crate) disk: Replay,
    pub(crate) state: State,
    pub(crate) seen: BTreeSet<&'static str>,
}

pub(crate) fn key(saga: &SagaId, run: &SagaRun) -> Key {
    Key {
        saga: saga.clone(),
        step: run.step,
        undo: run.undo,
        attempt: run.attempt,
    }
}

impl<'a> World<'a> {
    pub(crate) fn new(plans: &'a [SagaDefinition], plant: Option<Plant>) -> Self {
        let mut world = Self {
            plans,
            plant,
            ..Self::default()
        };
        world.state.books = (0..plans.len())
            .map(|n| (n.to_string().into(), Books::default()))
            .collect();
        world.restart().expect("an empty log has no effects");
        world
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (&self.state, format!("{:?}", self.machine)).hash(&mut hasher);
        self.disk
            .clone()
            .into_open()
            .for_each(|one| one.hash(&mut hasher));
        hasher.finish()
    }

    pub(crate) fn sometimes(&mut self, happened: bool, what: &'static str) {
        self.seen.extend(happened.then_some(what));
    }

    pub(crate) fn books(&mut self, id: &SagaId) -> &mut Books {
        self.state.books.entry(id.clone()).or_default()
    }

    pub(crate) fn take_effect(&mut self, key: &Key) -> Checked {
        let (steps, mut step) = (&plans::of(self.plans, &key.saga).steps, key.step);
        if key.undo && self.plant == Some(Plant::WrongOrder) {
            step = self.books(&key.saga).owed_undos(steps).next().unwrap_or(step);
        }
        let is_late = self.books(&key.saga).late.contains(&step);
        self.sometimes(key.undo && is_late, "late success undone");
        self.books(&key.saga).enter(steps, step, key.undo)
    }

    pub(crate) fn step(&mut self, event: Event) -> Checked {
        let effects = self.machine.step(self.state.now, event);
        effects.into_iter().try_for_each(|effect| self.perform(effect))
    }

    pub(crate) fn ask(&mut self, request: u64, id: SagaId, ask: Ask) -> Checked {
        let ended = self.state.archive.get(&id).cloned();
        self.state.unanswered += 1;
        self.step(Event::Request {
            request,
            id,
            ended,
            ask,
        })
    }

    fn perform(&mut self, effect: Effect) -> Checked {
        match effect {
            Effect::Append { record, force } => {
                self.observe(&record);
                self.state.tail.push_back(Entry::Saga(record, force));
            }
            Effect::Call(call) => self.call(call)?,
            Effect::Changed(record) => {
                let next = self.state.unreported.pop_front();
                let next = next.filter(|(stored, _)| stored.progress == record.progress);
                let (_, forced) = next.ok_or("a change was shown before it was durable")?;
                self.state
                    .shown
                    .insert(record.saga_id.as_str().into(), (record, forced));
            }
            Effect::Reply(request, reply) => {
                self.state.unanswered -= 1;
                let Ok(record) = reply else {
                    // A restored log does not know the actions that were sent after its backup.
                    let is_unknown = self.state.losses.happened && request != START;
                    return require(
                        matches!(request, CANCEL | ORDER) || is_unknown,
                        "a start or completion was refused",
                    );
                };
                let id = record.saga_id.as_str().into();
                let shown = self.state.shown.get(&id).map(|(shown, _)| &shown.progress);
                require(shown == Some(&record.progress), "a reply was not durable")?;
                self.books(&id).cancelled |= request == CANCEL;
                self.sometimes(request == CANCEL, "cancelled");
                if let Some(completion) = self.state.completions.get_mut(request as usize) {
                    completion.is_acknowledged = true;
                }
            }
        }
        Ok(())
    }

    /// Notes what only the record shows of HTTP steps, because their services are told nothing.
    fn observe(&mut self, record: &SagaRecord) {
        let (id, shown) = (record.saga_id.as_str().into(), progress(record));
        for run in shown.runs.iter().filter(|run| run.abandoned) {
            if self.is_http(&key(&id, run)) {
                self.books(&id).late.insert(run.step);
            }
        }
        let last = shown.history.last().map_or("", |note| &note.text);
        self.sometimes(last.starts_with("it waits"), "undo held back");
        self.sometimes(last.starts_with("refused, but"), "refusal asked again");
        self.sometimes(last.contains("it is not repeatable"), "not repeated");
    }

    fn call(&mut self, call: Call) -> Checked {
        let until = matches!(call.work, Work::Http(_)).then_some(self.state.now + crate::http::LIFETIME_MS);
        let asks = match &call.work {
            Work::Http(call) => Asks::of(&call.request),
            _ => Asks::Never,
        };
        let (is_action, must_not_run, undoes) = match call.work {
            Work::Action(_, action) => {
                let is_template = action
                    .operation
                    .starts_with(covenant_saga::TEMPLATE_PREFIX.as_bytes());
                require(!is_template, "an action was sent with its placeholders")?;
                (true, action.cancel, Key::parse(&action.undoes))
            }
            Work::Http(_) => (true, false, None),
            Work::Transaction { only_ask, .. } => (false, only_ask, None),
        };
        if is_action || call.key.attempt > 0 {
            let is_stored = self
                .state
                .shown
                .get(&call.key.saga)
                .is_some_and(|(record, forced)| {
                    let mut runs = progress(record).runs.into_iter();
                    let run = runs.find(|run| key(&call.key.saga, run) == call.key);
                    run.is_some_and(|run| !is_action || (*forced && run.state() == StepState::Running))
                });
            require(is_stored, "an action or a new id was sent before its force")?;
        }
        let key = call.key;
        if let Some(attempt) = key.attempt.checked_sub(1) {
            let before = Key {
                attempt,
                ..key.clone()
            };
            let is_spent = match self.state.outcomes.get(&before) {
                None => self.state.losses.decisions.contains(&before),
                Some(outcome) => !matches!(outcome, Answer::Done(_) | Answer::Accepted),
            };
            require(
                is_spent,
                "a new id was used while the one before could take effect",
            )?;
            self.seen.insert("new id");
        }
        self.state.calls.push(Flight {
            key,
            is_action,
            must_not_run,
            undoes,
            answer: None,
            until,
            asks,
        });
        Ok(())
    }

    pub(crate) fn answer(&mut self, key: Key, answer: Answer) -> Checked {
        use Answer::{Accepted, Cancelled, Done, Refused};
        if self.state.retries.remove(&key) && matches!(answer, Done(_) | Accepted | Refused(_) | Cancelled) {
            self.budget(&key).1 += 1;
        }
        self.step(Event::Answer(key, answer))
    }

    fn budget(&mut self, key: &Key) -> &mut (u64, u64) {
        let place = plans::place(self.plans, key).into();
        self.state.budgets.entry(place).or_default()
    }

    fn runs(&self, state: StepState) -> Vec<Key> {
        let mut keys = Vec::new();
        for id in self.state.books.keys() {
            let runs = self.machine.latest(id).map(progress).unwrap_or_default().runs;
            let runs = runs.iter().filter(|run| run.state() == state);
            keys.extend(runs.map(|run| key(id, run)));
        }
        keys
    }

    /// Lets time pass to the next timer, and checks the retries that it starts against the budget (G6).
    pub(crate) fn tick(&mut self) -> Checked {
        let now = self.state.now.max(self.machine.next_deadline().unwrap_or(0));
        self.state.now = now;
        // A deadline can give up an accepted or stuck run, whose cancellation is a retry in the same tick.
        let states = [StepState::Waiting, StepState::Accepted, StepState::Stuck];
        let waiting = states.map(|state| self.runs(state)).concat();
        self.step(Event::Tick)?;
        let waited = |key: &Key| {
            waiting
                .iter()
                .any(|one| (&one.saga, one.step, one.undo) == (&key.saga, key.step, key.undo))
        };
        for key in self.runs(StepState::Running).into_iter().filter(waited) {
            let (free_at, earned) = self.budget(&key);
            if now >= *free_at {
                *free_at = now + RETRY_INTERVAL_MS;
            } else {
                *earned = earned.checked_sub(1).ok_or("the retry budget was exceeded")?;
                self.seen.insert("earned retry");
            }
            self.state.retries.insert(key);
        }
        Ok(())
    }

    /// Makes so many entries durable, without telling the machine.
    pub(crate) fn store(&mut self, count: usize) -> Checked {
        for entry in self.state.tail.drain(..count).collect::<Vec<_>>() {
            match entry {
                Entry::Saga(record, forced) => {
                    let id = record.saga_id.as_str().into();
                    self.state.durable += 1;
                    self.state.unreported.push_back((record.clone(), forced));
                    match self.disk.apply(record) {
                        Some(ended) => drop(self.state.archive.insert(id, ended)),
                        None => self.sometimes(self.state.archive.contains_key(&id), "opened again"),
                    }
                }
                Entry::Decision(key, answer) => {
                    if matches!(answer, Answer::Done(_)) {
                        self.take_effect(&key)?;
                    }
                    self.state.outcomes.insert(key, answer);
                }
            }
        }
        Ok(())
    }

    pub(crate) fn flush(&mut self, count: usize) -> Checked {
        self.store(count)?;
        self.step(Event::Durable(self.state.durable))
    }

    pub(crate) fn checkpoint(&mut self) {
        self.disk = Replay::default();
        for record in self.machine.durable_from("") {
            self.disk.apply(record.clone());
        }
    }

    pub(crate) fn restart(&mut self) -> Checked {
        for call in std::mem::take(&mut self.state.calls) {
            if call.is_action && call.answer.is_none() {
                self.abandon(call);
            }
        }
        let state = &mut self.state;
        state.tail.clear();
        state.budgets.clear();
        state.retries.clear();
        (state.durable, state.unanswered) = (0, 0);
        let stored = state.unreported.drain(..);
        state
            .shown
            .extend(stored.map(|one| (one.0.saga_id.as_str().into(), one)));
        for completion in &mut state.completions {
            completion.is_sent = completion.is_acknowledged;
        }
        let is_paced = self.plant != Some(Plant::NoRetryBudget);
        let limits = Limits {
            retries_per_second: 1_000 / if is_paced { RETRY_INTERVAL_MS } else { 1 },
            ..Limits::default()
        };
        let effects;
        (self.machine, effects) = Machine::recover(limits, state.now, self.disk.clone());
        effects.into_iter().try_for_each(|effect| self.perform(effect))
    }

    pub(crate) fn check_at_rest(&mut self) -> Checked {
        for (id, books) in &self.state.books {
            let record = self.machine.latest(id).or(self.state.archive.get(id));
            let record = record.ok_or("a saga was lost")?;
            // Nobody can say what the HTTP services did, so the saga must not claim to know.
            if Saga::of(record).has_lost_history() && progress(record).http_unrecorded {
                continue;
            }
            let is_lost = Saga::of(record).has_lost_history() && self.state.losses.happened;
            require(!is_lost, "a saga with a lost history cannot be resumed")?;
            books.close(&plans::of(self.plans, id).steps, record)?;
            self.seen.insert(covenant_saga::word(record.state()));
        }
        require(self.state.unanswered == 0, "a request got no reply")
    }
}
