//! Loses the coordinator's log, and plays the participants that are then asked what they remember (G14, G15).

use std::collections::{BTreeMap, BTreeSet};

use covenant_proto::log::v1::SagaStart;
use covenant_proto::v1::{HistoryRecord, HistoryState, SagaOrder};
use covenant_saga::{Answer, Ask, Key, Memory, Replay, Saga, SagaId, SagaRecord};

use crate::books::Checked;
use crate::moves::Move;
use crate::plans;
use crate::world::{Plant, START, World};

#[derive(Clone, Default, Hash)]
pub(crate) struct Losses {
    /// The last backup: its open sagas, its ended ones, and the ids that had an outcome then.
    backup: (Vec<SagaRecord>, BTreeMap<SagaId, SagaRecord>, BTreeSet<Key>),
    /// The transactions whose decision the coordinator has lost.
    pub(crate) decisions: BTreeSet<Key>,
    pub(crate) happened: bool,
}

impl World<'_> {
    pub(crate) fn back_up(&mut self) {
        let open = self.disk.clone().into_open().map(|(record, _)| record);
        let decided = self.state.outcomes.keys().cloned();
        self.state.losses.backup = (open.collect(), self.state.archive.clone(), decided.collect());
    }

    pub(crate) fn restore(&mut self) -> Checked {
        let (state, plans) = (&mut self.state, self.plans);
        let (open, ended, decided) = state.losses.backup.clone();
        state.losses.happened = true;
        state.outcomes.retain(|key, outcome| {
            let is_lost = plans::place(plans, key) == "t" && !decided.contains(key);
            state.losses.decisions.extend(is_lost.then(|| key.clone()));
            // Participants keep commits only.
            !is_lost || matches!(outcome, Answer::Done(_))
        });
        // G14 assumes that services have finished the undos and the new attempts that the former coordinator sent.
        for calls in [&mut state.calls, &mut state.strays] {
            calls.retain(|call| !call.key.undo && call.key.attempt == 0);
        }
        // A cancellation that no participant has seen yet is lost with the log.
        state.books.values_mut().for_each(|books| books.cancelled = false);
        state.unreported.clear();
        let stored = open.iter().chain(ended.values());
        state.shown = stored
            .map(|one| (one.saga_id.as_str().into(), (one.clone(), true)))
            .collect();
        state.archive = ended;
        self.disk = Replay::default();
        self.sometimes(!open.is_empty(), "restored");
        for record in open {
            self.disk.apply(record);
        }
        self.disk.damaged(None, self.state.now);
        self.restart()?;
        for id in Vec::from_iter(self.state.books.keys().cloned()) {
            if !self.state.shown.contains_key(&id) {
                let mut start = Box::<SagaStart>::default();
                start.definition = Some(self.definition(&id));
                self.seen.insert("recovered");
                self.ask(START, id, Ask::Recover(start))?;
            }
        }
        // An operator repeats a recovery that a crash interrupts.
        self.flush(self.state.tail.len())
    }

    /// After a loss the operator resumes each saga as `saga resolve resume` does: with a retry, unless that is refused.
    pub(crate) fn resumption(&self, id: &SagaId) -> Option<Move> {
        let state = &self.state;
        let is_quiet = state.losses.happened && state.tail.is_empty() && state.calls.is_empty();
        let saga = Saga::of(self.machine.latest(id).filter(|_| is_quiet)?);
        let is_allowed = |what: &SagaOrder| {
            let options = saga.view_with(self.memory(id, *what).as_ref()).options;
            options.iter().any(|one| one.order() == *what && one.allowed)
        };
        let both = saga
            .has_lost_history()
            .then_some([SagaOrder::Retry, SagaOrder::TurnBack])?;
        let what = both.into_iter().find(is_allowed)?;
        Some(Move::Order(id.clone(), None, what))
    }

    /// What the participants say about a saga whose history is lost.
    pub(crate) fn memory(&self, id: &SagaId, what: SagaOrder) -> Option<Memory> {
        let is_lost = Saga::of(self.machine.latest(id)?).has_lost_history();
        let record = |(key, outcome): (&Key, &Answer)| {
            let participant = plans::place(self.plans, key);
            let state = match outcome {
                _ if self.is_http(key) => return None,
                Answer::Done(_) => HistoryState::Done,
                _ if participant == "t" => return None,
                // The simulated barrier overwrites the row of an action that is undone; the real one only marks it.
                Answer::Cancelled if self.state.books[id].has(key.step, key.undo) => HistoryState::Done,
                Answer::Cancelled => HistoryState::Cancelled,
                Answer::Accepted => HistoryState::Accepted,
                _ => HistoryState::Refused,
            };
            Some(HistoryRecord {
                id: key.to_string(),
                state: state.into(),
                participant: participant.into(),
                ..HistoryRecord::default()
            })
        };
        let own = self.state.outcomes.iter().filter(|(key, _)| key.saga == *id);
        (is_lost && self.plant != Some(Plant::NoRecall)).then(|| Memory {
            records: own.filter_map(record).collect(),
            is_vouched_for: self.can_vouch(id, what, false),
            ..Memory::default()
        })
    }
}
