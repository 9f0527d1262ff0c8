//! Decides when a checkpoint is due, and gives the journal the state that replaces the log.
//!
//! One checkpoint covers all subjects at the same position of the log, and at most one runs at a time.

use covenant_journal::{ArchiveUpdates, Checkpoint, CheckpointStatus, Records};
use covenant_rules::Coordinator;

use super::Storage;
use super::append::push_record;
use crate::Error;
use crate::feed::Feed;
use crate::sagas::Sagas;
use crate::transactions::archive::OutcomeArchive;

/// A checkpoint is also taken after this many bytes of log, 64 MiB. That bounds the replay, however large the records
/// are.
const CHECKPOINT_BYTES: u64 = 64 * 1024 * 1024;

impl Storage {
    pub(crate) fn checkpoint_if_due(
        &self,
        status: CheckpointStatus,
        machine: &Coordinator,
        outcomes: &mut OutcomeArchive,
        sagas: &mut Sagas,
        feed: &mut Feed,
    ) -> Result<(), Error> {
        let records = machine.position().saturating_sub(status.lsn);
        // A checkpoint rewrites all open sagas, so they lengthen the interval to keep the cost per record constant.
        let enough = self.checkpoint_records + 4 * sagas.machine.open() as u64;
        let due =
            is_due(records, self.journal.log_bytes(), enough) && machine.position() >= sagas.recovered_at;
        if !due || status.running.is_some() || !machine.is_serving() {
            return Ok(());
        }
        outcomes.checkpointed(status.archive_end);
        let mut records = Records::new();
        for record in machine.durable_state().records() {
            push_record(&mut records, &record, false, None);
        }
        let (archive, archive_drop_before) = outcomes.checkpoint();
        let lsn = machine.position();
        tracing::debug!(
            lsn,
            records = records.len(),
            outcomes = archive.len(),
            "checkpoint"
        );
        feed.losses.expire(machine.durable_state().retained_since);
        let feed = feed.checkpoint(&mut records);
        let sagas = sagas.checkpoint(&mut records);
        let checkpoint = Checkpoint {
            lsn,
            records,
            archive,
            archive_drop_before,
        };
        Ok(self
            .journal
            .start_checkpoint(checkpoint, ArchiveUpdates { feed, sagas })?)
    }
}

fn is_due(records: u64, bytes: u64, checkpoint_records: u64) -> bool {
    records >= checkpoint_records || (records > 0 && bytes >= CHECKPOINT_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_is_due_by_records_or_by_bytes_but_not_without_records() {
        assert!(is_due(50, 1, 50));
        assert!(is_due(1, CHECKPOINT_BYTES, 50));
        assert!(!is_due(49, CHECKPOINT_BYTES - 1, 50));
        assert!(!is_due(0, CHECKPOINT_BYTES, 50));
    }
}
