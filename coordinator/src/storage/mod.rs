//! Writes the log and replays it. All subjects share one journal, so one force and one backup cover them all.

pub(crate) mod append;
pub(crate) mod appender;
mod checkpoints;
pub(crate) mod crash;
pub(crate) mod recovery;

use covenant_journal::{Journal, Records, Room};

use crate::Config;

pub(crate) struct Storage {
    pub(crate) journal: Journal,
    /// Appends of this round.
    pub(crate) records: Records,
    /// The audit entry of the running admin command; it is written with the command's record.
    pub(crate) audit_entry: Option<Vec<u8>>,
    pub(crate) room: Room,
    /// The absolute path of the data directory.
    pub(crate) directory: String,
    pub(crate) checkpoint_records: u64,
}

impl Storage {
    pub(crate) fn new(journal: Journal, config: &Config) -> Self {
        Self {
            journal,
            records: Records::new(),
            audit_entry: None,
            room: Room::of(&config.data_dir),
            directory: config.store(),
            checkpoint_records: config.log.checkpoint_records,
        }
    }

    /// What to tell operators if the data directory was removed or replaced.
    pub(crate) fn why_gone(&self) -> Option<String> {
        (self.journal.is_gone()).then(|| covenant_journal::gone_text(self.room.path()))
    }

    /// Adds the running admin command's entry, if there is one, to this round's appends.
    pub(crate) fn keep_audit_entry(&mut self) {
        if let Some(entry) = self.audit_entry.take() {
            self.records.keep(entry);
        }
    }

    /// Hands this round's appends to the journal as one batch. It does not wait for them.
    pub(crate) fn flush(&mut self) {
        if !self.records.is_empty() {
            self.journal.append(&self.records);
            self.records.clear();
        }
    }
}
