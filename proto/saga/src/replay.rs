//! Folds the log's records into the open sagas, and notes which of them a damaged record may concern (G11).

use std::collections::{BTreeMap, BTreeSet};

use covenant_proto::v1::StepWork;

use crate::results::{http_services, is_http, works};
use crate::{Saga, SagaId, SagaRecord, SagaState, has_ended};

/// The open sagas of a log that is being read.
#[derive(Clone, Debug, Default)]
pub struct Replay {
    /// Each saga's last record, with the value of `unreadable` then; `None` if a later record of it is damaged.
    open: BTreeMap<SagaId, (SagaRecord, Option<u64>)>,
    /// The number of damaged records whose saga is unknown.
    unreadable: u64,
    pub(crate) is_paused: bool,
}

impl Replay {
    /// Takes the next record. Returns the whole record of a saga that has ended, for the archive.
    pub fn apply(&mut self, mut record: SagaRecord) -> Option<SagaRecord> {
        if let Some((before, _)) = self.open.remove(&*record.saga_id)
            && record.start.is_empty()
        {
            record.start = before.start;
        }
        if has_ended(record.state()) {
            return Some(record);
        }
        self.open
            .insert(record.saga_id.as_str().into(), (record, Some(self.unreadable)));
        None
    }

    /// Notes a damaged record of the saga `id`, or of an unknown one. A saga's later intact record replaces it.
    pub fn damaged(&mut self, id: Option<&str>, now: u64) {
        let Some(id) = id else { return self.unreadable += 1 };
        let unknown = SagaRecord {
            saga_id: id.into(),
            state: SagaState::Stuck.into(),
            time_unix_ms: now,
            ..SagaRecord::default()
        };
        self.open.entry(id.into()).or_insert((unknown, None)).1 = None;
    }

    /// H13: the log may lack its end, so these sagas must do nothing until [`Machine::resume`](crate::Machine::resume).
    pub fn pause(&mut self) {
        self.is_paused = true;
    }

    /// N9: halts each saga that has a step anywhere but at the services that were restored with the log, because it may
    /// have gone on there. Returns how many there are, and their HTTP services.
    pub fn halt_outside(
        &mut self,
        now: u64,
        is_restored: impl Fn(&str) -> bool,
    ) -> (usize, BTreeSet<String>) {
        let is_inside = |work: &StepWork| {
            work.branches.is_empty()
                && !is_http(work)
                && work.action.iter().all(|one| is_restored(&one.service))
        };
        let (mut count, mut services) = (0, BTreeSet::new());
        for (record, seen) in self.open.values_mut() {
            let mut saga = Saga::of(record);
            if *seen != Some(self.unreadable) || !works(saga.steps()).all(is_inside) {
                let named = saga.start.definition.iter().flat_map(http_services);
                services.extend(named.map(str::to_owned));
                saga.now = now;
                saga.lose_history();
                record.progress = saga.record().progress;
                record.set_state(SagaState::Stuck);
                count += 1;
            }
        }
        (count, services)
    }

    /// The whole records of the open sagas, each with whether it is surely the latest.
    pub fn into_open(self) -> impl Iterator<Item = (SagaRecord, bool)> {
        self.open
            .into_values()
            .map(move |(record, seen)| (record, seen == Some(self.unreadable)))
    }
}
