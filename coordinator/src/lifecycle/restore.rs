//! Gives a log that was restored from a backup, or has gone back with its database, a new lineage (protocol.md,
//! section 5 and H15).
//!
//! The copy does not know what was decided after it was taken. With the old lineage kept as *former*, its COMMITs are still
//! carried out and nothing else is presumed aborted (Q1, Q2). The log is also SUSPECT until an operator confirms that the old
//! coordinator has stopped: ids first used before that stay UNKNOWN and are not run again (R3).

use covenant_codec::MAX_FORMER_LINEAGES;
use covenant_codec::outcome::encode_outcome;
use covenant_journal::{ArchiveUpdates, Checkpoint, Journal, Opened, Records};
use covenant_rules::coordinator::{Acknowledged, DurableState};
use covenant_rules::{Lineage, Record};

use crate::Error;
use crate::storage::append::push_record;
use crate::storage::recovery::{Reader, random};

/// Rewrites a restored log under a new lineage and closes it. Returns the former lineage and the new one.
/// It blocks on the disk, so nothing else should run on the caller's task.
///
/// # Errors
/// The errors that starting on a corrupt log would give.
pub async fn renew_lineage(opened: Opened) -> Result<(Lineage, Lineage), Error> {
    let mut log = Restored::read(opened)?;
    (log.durable.suspect, log.durable.cleared) = (Some((None, log.journal.durable_lsn())), None);
    log.write().await
}

/// The state of a restored log, which may be changed before it is written again.
pub(super) struct Restored {
    pub(super) durable: DurableState,
    pub(super) reader: Reader,
    /// The outcomes that have finished since the last checkpoint.
    archive: Vec<Vec<u8>>,
    journal: Journal,
}

impl Restored {
    pub(super) fn read(opened: Opened) -> Result<Self, Error> {
        let mut log = Self {
            durable: DurableState::default(),
            reader: Reader::new(opened.replay, &opened.journal)?,
            archive: Vec::new(),
            journal: opened.journal,
        };
        while let Some(record) = log.reader.next() {
            log.apply(record);
        }
        log.reader.failed.take().map_or(Ok(log), Err)
    }

    pub(super) fn apply(&mut self, record: Record) {
        let finished = self.durable.apply(record);
        self.archive
            .extend(finished.map(|outcome| encode_outcome(&outcome)));
    }

    /// Writes it under a new lineage, and closes the journal. Returns the former lineage and the new one.
    pub(super) async fn write(self) -> Result<(Lineage, Lineage), Error> {
        let Self {
            mut durable,
            mut reader,
            archive,
            journal,
        } = self;
        let last = journal.durable_lsn();
        let lineage = Lineage(random()?);
        let former = durable
            .lineage
            .replace(lineage)
            .ok_or(Error::NoLineage { last })?;
        durable.former.insert(0, former);
        durable.former.truncate(MAX_FORMER_LINEAGES);
        // Positions and acknowledgements count per lineage; the old ones would accuse every participant of being an old copy.
        for holder in durable.participants.values_mut() {
            holder.acknowledged = Acknowledged::default();
        }
        // A list of participants proves nothing here: its attempt may have committed after the copy was taken.
        durable.collecting.clear();
        let mut records = Records::new();
        for record in durable.records() {
            push_record(&mut records, &record, false, None);
        }
        let feed = reader.feed.checkpoint(&mut records);
        let sagas = reader.sagas.checkpoint(&mut records);
        let checkpoint = Checkpoint {
            lsn: last,
            records,
            archive,
            archive_drop_before: 0,
        };
        journal.start_checkpoint(checkpoint, ArchiveUpdates { feed, sagas })?;
        // The sender lives as long as the journal.
        let _ = journal
            .checkpoints()
            .wait_for(|status| status.running.is_none())
            .await;
        journal.close()?;
        Ok((former, lineage))
    }
}
