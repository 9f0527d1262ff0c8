//! Appends the records that no state machine writes: those of consumers, losses, site backups and the audit log.
//!
//! They go into the current round's batch, and are not durable before the returned future, if there is one, completes.

use covenant_agent::LostTail;
use covenant_proto::log::v1::consumer_record::Change;
use covenant_proto::log::v1::{ConsumerRecord, LossRecord, SiteBackupRecord};
use covenant_rules::{Coordinator, Lsn};

use super::Storage;
use crate::feed::Feed;

pub(crate) struct Appender<'a> {
    /// It only numbers the records.
    pub(crate) machine: &'a mut Coordinator,
    pub(crate) lost_tail: &'a mut LostTail,
    pub(crate) feed: &'a mut Feed,
    pub(crate) storage: &'a mut Storage,
}

impl Appender<'_> {
    /// The position of the next record. It is noted as new, so that it does not hide that the log has lost its tail (A13).
    pub(crate) fn reserve_lsn(&mut self) -> Lsn {
        let lsn = self.machine.reserve_lsn();
        self.lost_tail.note_append(lsn);
        lsn
    }

    /// Writes the audit entry of a command that changes nothing in the log.
    ///
    /// An entry needs a record to be written with. A consumer's record without a change is ignored by every replay.
    pub(crate) fn audit(mut self, entry: Vec<u8>) -> impl Future<Output = ()> + Send + use<> {
        let (lsn, records) = (self.reserve_lsn(), &mut self.storage.records);
        self.feed.change(lsn, ConsumerRecord::default(), records);
        records.keep(entry);
        self.storage.journal.wait_durable(lsn)
    }

    /// Stores the newest site backup.
    pub(crate) fn note_site_backup(mut self, record: SiteBackupRecord) -> impl Future<Output = ()> + use<> {
        let lsn = self.reserve_lsn();
        self.feed.note_site_backup(record, &mut self.storage.records);
        self.storage.journal.wait_durable(lsn)
    }

    /// Appends a change of a consumer, with its entry for the audit if an admin command caused it.
    pub(crate) fn change_consumer(mut self, consumer: &str, change: Change, audit: Option<Vec<u8>>) {
        let (lsn, records) = (self.reserve_lsn(), &mut self.storage.records);
        let (consumer, change) = (consumer.to_owned(), Some(change));
        self.feed
            .change(lsn, ConsumerRecord { consumer, change }, records);
        audit.into_iter().for_each(|entry| records.keep(entry));
    }

    /// Appends a change of the list of losses, with its entry for the audit if an operator settles the loss.
    pub(crate) fn change_loss(mut self, mut record: LossRecord, audit: Option<Vec<u8>>) {
        let (lsn, records) = (self.reserve_lsn(), &mut self.storage.records);
        if audit.is_some() {
            record.settled_at = lsn;
        }
        self.feed.change_loss(lsn, record, records);
        audit.into_iter().for_each(|entry| records.keep(entry));
    }
}
