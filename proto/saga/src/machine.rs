//! Keeps all open sagas, their timers, and the effects that wait for the disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use covenant_proto::v1::StepState;
use covenant_rules::UnixMillis;

use crate::budget::{Budgets, Retry};
use crate::{
    Answer, Counts, Effect, Event, Key, KeyLengths, Limits, Replay, Saga, SagaId, SagaRecord, SagaState,
    has_ended,
};

/// The maximum number of deadlines and retries handled in one `Tick`. The rest stay due for the next.
const MAX_FIRED: usize = 256;

/// If the clock is set back this far, all retries are scheduled again. Smaller steps are not worth visiting every saga.
const RESCHEDULE_MS: u64 = 1_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct Entry {
    /// The last appended record, including the saga's start.
    pub(crate) latest: SagaRecord,
    /// The sequence number of `latest` among the records appended since the process started.
    pub(crate) number: u64,
    /// The last durable record, unless it is in the archive. It shares its bytes with `latest`.
    durable: Option<SagaRecord>,
    /// Kept only while a call is under way.
    decoded: Option<Box<Saga>>,
    /// This saga's entries in the machine's `deadlines` and `budgets`.
    deadline: Option<UnixMillis>,
    /// The flag says whether the run is an action.
    retries: Vec<(String, Retry, bool)>,
    delayed_since: Option<UnixMillis>,
}

/// The state machine of all open sagas. It uses wall-clock time, because deadlines outlive the process.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub(crate) limits: Limits,
    key_lengths: KeyLengths,
    pub(crate) now: UnixMillis,
    pub(crate) open: BTreeMap<SagaId, Box<Entry>>,
    pub(crate) bytes: usize,
    deadlines: BTreeSet<(UnixMillis, SagaId)>,
    budgets: Budgets,
    /// Retries in flight that a budget released.
    retrying: BTreeSet<Key>,
    /// The recovered sagas that neither advance nor have timers yet (H13).
    paused: BTreeSet<SagaId>,
    durable: u64,
    /// The records that are not yet durable, each with the effects that wait for it.
    appended: VecDeque<(SagaRecord, Vec<Effect>)>,
    effects: Vec<Effect>,
    pub(crate) counts: Counts,
}

impl Machine {
    /// Rebuilds the machine from a replayed log. It asks again about every call that was in flight (G4).
    #[must_use]
    pub fn recover(limits: Limits, now: UnixMillis, replay: Replay) -> (Self, Vec<Effect>) {
        Self::recover_with(limits, KeyLengths::new(), now, replay)
    }

    /// Like [`Machine::recover`], with HTTP services that limit the length of keys.
    #[must_use]
    pub fn recover_with(
        limits: Limits,
        key_lengths: KeyLengths,
        now: UnixMillis,
        replay: Replay,
    ) -> (Self, Vec<Effect>) {
        let mut machine = Self {
            limits,
            key_lengths: key_lengths.clone(),
            now,
            ..Self::default()
        };
        let is_paused = replay.is_paused;
        for (record, is_latest) in replay.into_open() {
            let id = SagaId::from(record.saga_id.as_str());
            machine.paused.extend(is_paused.then(|| id.clone()));
            let entry = machine.insert(&id, record.clone(), None);
            entry.durable = Some(record);
            let mut questions = Vec::new();
            machine.change(&id, false, |saga| {
                if !is_latest || saga.steps().is_empty() {
                    saga.lose_history();
                }
                saga.restart_graces();
                for at in saga.runs() {
                    match (saga.run(at).state(), saga.action(at)) {
                        (StepState::Running, Some(_)) => saga.answer_try(at, Answer::Interrupted),
                        (StepState::Running, None) if !is_paused => {
                            questions.push(Effect::Call(saga.call(at, true, &key_lengths)))
                        }
                        _ => {}
                    }
                }
            });
            machine.effects.append(&mut questions);
        }
        let effects = std::mem::take(&mut machine.effects);
        (machine, effects)
    }

    /// Whether this saga waits for [`Machine::resume`]. Requests that would change it must wait too.
    #[must_use]
    pub fn is_paused(&self, id: &str) -> bool {
        self.paused.contains(id)
    }

    /// Whether any saga waits for [`Machine::resume`].
    #[must_use]
    pub fn has_paused(&self) -> bool {
        !self.paused.is_empty()
    }

    /// Ends the recovery of the sagas of a [paused](Replay::pause) replay.
    pub fn resume(&mut self, now: UnixMillis) -> Vec<Effect> {
        self.now = self.now.max(now);
        let key_lengths = self.key_lengths.clone();
        for id in std::mem::take(&mut self.paused) {
            let questions = self.change(&id, false, |saga| {
                let running = saga
                    .runs()
                    .filter(|at| saga.run(*at).state() == StepState::Running);
                Vec::from_iter(running.map(|at| saga.call(at, true, &key_lengths)))
            });
            self.effects
                .extend(questions.into_iter().flatten().map(Effect::Call));
        }
        std::mem::take(&mut self.effects)
    }

    /// Takes one event, and returns what to do.
    pub fn step(&mut self, now: UnixMillis, event: Event) -> Vec<Effect> {
        let set_back = std::mem::replace(&mut self.now, now).saturating_sub(now);
        if set_back > 0 {
            self.budgets.clock_set_back(set_back);
        }
        if set_back >= RESCHEDULE_MS {
            self.change_all(|_| ());
        }
        match event {
            Event::Request {
                request,
                id,
                ended,
                ask,
            } => self.request(request, &id, ended, ask),
            Event::Answer(key, answer) => self.answer(&key, answer),
            Event::Durable(count) => self.release(count),
            Event::HistoryLost => self.change_all(Saga::lose_history),
            Event::BarrierChanged(service) => self.change_all(|saga| saga.lose_barrier(&service)),
            Event::Tick => self.fire(),
        }
        std::mem::take(&mut self.effects)
    }

    /// When the next `Tick` is due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<UnixMillis> {
        let deadline = self.deadlines.first().map(|(at, _)| *at);
        deadline.into_iter().chain(self.budgets.next_due()).min()
    }

    /// The time of the last event. If the clock is behind it, a `Tick` is due, so that the timers follow the clock.
    #[must_use]
    pub fn now(&self) -> UnixMillis {
        self.now
    }

    /// The last record of an open saga, durable or not.
    #[must_use]
    pub fn latest(&self, id: &str) -> Option<&SagaRecord> {
        self.open.get(id).map(|entry| &entry.latest)
    }

    /// The durable records of the open sagas, sorted by id and starting at `id`. The full list is a checkpoint.
    pub fn durable_from(&self, id: &str) -> impl Iterator<Item = &SagaRecord> + use<'_> {
        let entries = self.open.range::<str, _>((Bound::Included(id), Bound::Unbounded));
        entries.filter_map(|(_, entry)| entry.durable.as_ref())
    }

    /// How many sagas are open.
    #[must_use]
    pub fn open(&self) -> usize {
        self.open.len()
    }

    /// For each service, how many actions wait for its answer or for their next try. It decodes no saga.
    #[must_use]
    pub fn waiting_actions(&self) -> BTreeMap<&str, u64> {
        let mut counts = BTreeMap::new();
        for entry in self.open.values() {
            let paused = entry.retries.iter().filter(|(.., is_action)| *is_action);
            let sent = entry.decoded.iter().flat_map(|saga| {
                let running = saga
                    .runs()
                    .filter(|at| saga.run(*at).state() == StepState::Running);
                running.filter_map(|at| Some(&*saga.action(at)?.service))
            });
            for service in paused.map(|(service, ..)| &**service).chain(sent) {
                *counts.entry(service).or_default() += 1;
            }
        }
        counts
    }

    /// The last records of the sagas whose compensation has been failing since before this time, or that a long
    /// `Retry-After` holds up. It decodes no saga.
    pub fn delayed(&self, before: UnixMillis) -> impl Iterator<Item = &SagaRecord> {
        let entries = self.open.values();
        let delayed = entries.filter(move |entry| entry.delayed_since.is_some_and(|since| since < before));
        delayed.map(|entry| &entry.latest)
    }

    /// The counters since the process started.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.counts
    }

    fn change_all(&mut self, edit: impl Fn(&mut Saga)) {
        let open = self
            .open
            .iter()
            .filter(|(_, entry)| !has_ended(entry.latest.state()));
        for id in open.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.change(&id, false, &edit);
        }
    }

    /// Whether the saga got stuck while this call waited for its record. The call must then not be sent.
    fn is_stopped(&self, key: &Key) -> bool {
        let stuck = self
            .latest(&key.saga)
            .filter(|record| record.state() == SagaState::Stuck);
        stuck
            .map(Saga::of)
            .is_some_and(|saga| saga.is_halted() || saga.awaiting(key).is_none())
    }

    fn answer(&mut self, key: &Key, answer: Answer) {
        let is_real = matches!(
            answer,
            Answer::Done(_) | Answer::Accepted | Answer::Refused(_) | Answer::Cancelled
        );
        let earns = self.retrying.remove(key) && is_real;
        let earner = self.change(&key.saga, false, |saga| {
            let at = saga.awaiting(key)?;
            saga.answer_try(at, answer);
            earns.then(|| saga.blamed(at).to_owned())
        });
        if let Some(name) = earner.flatten() {
            self.budgets.earn(&name);
        }
    }

    fn fire(&mut self) {
        let interval = 1_000_u64.div_ceil(self.limits.retries_per_second);
        for _ in 0..MAX_FIRED {
            if let Some((_, id)) = self.deadlines.first().filter(|(at, _)| *at <= self.now).cloned() {
                self.change(&id, false, |_| ());
            } else if let Some((_, id, at)) = self.budgets.take(self.now, interval) {
                self.counts.retries += 1;
                let key = self.change(&id, false, |saga| {
                    saga.send(at);
                    saga.key(at)
                });
                self.retrying.extend(key);
            } else {
                return;
            }
        }
    }

    pub(crate) fn insert(
        &mut self,
        id: &SagaId,
        latest: SagaRecord,
        decoded: Option<Box<Saga>>,
    ) -> &mut Entry {
        self.bytes += size(&latest);
        self.open.entry(id.clone()).or_insert(Box::new(Entry {
            latest,
            decoded,
            ..Entry::default()
        }))
    }

    /// Removes a saga once its final record is durable.
    pub(crate) fn remove_if_ended(&mut self, id: &str) {
        if let Some(entry) = self.open.get(id)
            && has_ended(entry.latest.state())
            && entry.number <= self.durable
        {
            self.bytes -= size(&entry.latest);
            self.open.remove(id);
        }
    }

    /// Edits a saga, advances it, appends its record and emits its calls. Every change of a saga goes through here.
    pub(crate) fn change<T>(
        &mut self,
        id: &SagaId,
        is_awaited: bool,
        edit: impl FnOnce(&mut Saga) -> T,
    ) -> Option<T> {
        let entry = self.open.get_mut(id)?;
        let mut saga = entry
            .decoded
            .take()
            .unwrap_or_else(|| Box::new(Saga::of(&entry.latest)));
        saga.now = self.now;
        let (before, result) = (saga.state, edit(&mut saga));
        let is_paused = self.paused.contains(id);
        if !is_paused {
            saga.advance();
        }
        let change = std::mem::take(&mut saga.change);
        // A saga that got stuck during a pause changes only its state afterwards.
        if change.needs_record || saga.state != before {
            let mut record = saga.record();
            self.bytes = self.bytes + record.progress.len() - entry.latest.progress.len();
            entry.latest = SagaRecord {
                start: entry.latest.start.clone(),
                ..record.clone()
            };
            if before == SagaState::Unspecified || has_ended(before) {
                record.start = entry.latest.start.clone();
            }
            // A caller may wait for the end.
            let force = is_awaited || change.holds_calls || has_ended(saga.state);
            self.effects.push(Effect::Append { record, force });
            let mut held = Vec::new();
            let calls = if change.holds_calls {
                &mut held
            } else {
                &mut self.effects
            };
            let call = |at: &usize| Effect::Call(saga.call(*at, false, &self.key_lengths));
            calls.extend(change.sends.iter().map(call));
            self.appended.push_back((entry.latest.clone(), held));
            entry.number = self.durable + self.appended.len() as u64;
            self.counts.failed_compensations += change.failed_compensations;
            self.counts.count_end(before, &saga);
        }
        if !is_paused {
            entry.schedule(&saga, &mut self.deadlines, &mut self.budgets);
        }
        let runs = &saga.progress.runs;
        let is_calling = runs.iter().any(|run| run.state() == StepState::Running);
        entry.decoded = is_calling.then_some(saga);
        Some(result)
    }

    /// Emits an effect once the record with this number is durable.
    pub(crate) fn after(&mut self, number: u64, effect: Effect) {
        match number.checked_sub(self.durable + 1) {
            Some(place) => self.appended[place as usize].1.push(effect),
            None => self.effects.push(effect),
        }
    }

    fn release(&mut self, count: u64) {
        while self.durable < count
            && let Some((record, held)) = self.appended.pop_front()
        {
            self.durable += 1;
            let is_end = has_ended(record.state());
            if let Some(entry) = self.open.get_mut(&*record.saga_id) {
                entry.durable = (!is_end).then(|| record.clone());
            }
            if is_end {
                self.remove_if_ended(&record.saga_id);
            }
            self.effects.push(Effect::Changed(record));
            for effect in held {
                match effect {
                    Effect::Call(call) if self.is_stopped(&call.key) => {
                        self.answer(&call.key, Answer::Interrupted)
                    }
                    effect => self.effects.push(effect),
                }
            }
        }
    }
}

impl Entry {
    /// Replaces the saga's timers with those that it needs now.
    fn schedule(
        &mut self,
        saga: &Saga,
        deadlines: &mut BTreeSet<(UnixMillis, SagaId)>,
        budgets: &mut Budgets,
    ) {
        if let Some(at) = self.deadline.take() {
            deadlines.remove(&(at, saga.id.clone()));
        }
        for (name, retry, _) in std::mem::take(&mut self.retries) {
            budgets.remove(&name, &retry);
        }
        self.delayed_since = saga.delayed_since();
        if saga.is_halted() || has_ended(saga.state) {
            return;
        }
        let runs = |state| saga.runs().filter(move |at| saga.run(*at).state() == state);
        for at in runs(StepState::Waiting) {
            let retry = (saga.due(at), saga.id.clone(), at);
            budgets.add(saga.blamed(at), retry.clone());
            self.retries
                .push((saga.blamed(at).to_owned(), retry, saga.action(at).is_some()));
        }
        let all = runs(StepState::Waiting)
            .chain(runs(StepState::Accepted))
            .map(|at| saga.deadline(at))
            .chain(saga.runs().filter_map(|at| saga.grace_end(at)));
        self.deadline = all.filter(|at| *at > saga.now).min();
        deadlines.extend(self.deadline.map(|at| (at, saga.id.clone())));
    }
}

impl Counts {
    fn count_end(&mut self, before: SagaState, saga: &Saga) {
        match saga.state {
            state if has_ended(before) || !has_ended(state) => {}
            _ if saga.progress.by_hand => self.by_hand += 1,
            SagaState::Completed => self.completed += 1,
            _ => self.compensated += 1,
        }
    }
}

fn size(record: &SagaRecord) -> usize {
    record.start.len() + record.progress.len()
}
