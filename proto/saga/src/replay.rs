//! Folds the log's records into the open sagas, and notes which of them a damaged record may concern (G11).

use std::collections::BTreeMap;

use crate::{SagaId, SagaRecord, SagaState, has_ended};

/// The open sagas of a log that is being read.
#[derive(Clone, Debug, Default)]
pub struct Replay {
    /// Each with the count of `unreadable` at its last record; `None` if a damaged record of its own followed.
    open: BTreeMap<SagaId, (SagaRecord, Option<u64>)>,
    /// Damaged records that do not show whose they are.
    unreadable: u64,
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

    /// The next record is damaged, and is about this saga or about any. A later record of a saga makes up for it.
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

    /// The whole records of the open sagas, each with whether it is surely the latest.
    pub fn into_open(self) -> impl Iterator<Item = (SagaRecord, bool)> {
        self.open
            .into_values()
            .map(move |(record, seen)| (record, seen == Some(self.unreadable)))
    }
}
