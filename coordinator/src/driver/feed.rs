//! Connects the loop to the feed: collects the events of votes, and appends consumers' records.
//!
//! A vote with invalid events counts as NO, so no transaction commits without its events (E3).

use covenant_proto::log::v1::consumer_record::Change;
use covenant_proto::log::v1::{ConsumerRecord, SiteBackupRecord};
use covenant_proto::v1;
use covenant_rules::coordinator::{Event, SessionId};
use covenant_rules::{NoReason, ToCoordinator, Vote};

use super::Driver;

impl Driver {
    /// Collects a vote's events before the machine gets the vote. Invalid events count as a NO, so the YES that follows
    /// is answered with ABORT (E3, C14).
    pub(super) fn take_events(&mut self, session: SessionId, message: &ToCoordinator, events: &[v1::Event]) {
        if let (&ToCoordinator::Vote(xid, Vote::Yes), Some(voter)) =
            (message, self.sessions.open.get(&session))
            && self.machine.awaits_vote(xid, &voter.name, voter.lineage)
            && let Err(why) = self.feed.undecided.add(xid, &voter.name, events)
        {
            self.step(Event::Message {
                session,
                message: ToCoordinator::Vote(xid, Vote::No(NoReason::new("INVALID_EVENTS", &why))),
                known: None,
            });
        }
    }

    /// Writes the audit entry of a command that changes nothing in the log. The future completes when it is durable.
    ///
    /// An entry needs a record to be written with. A consumer's record without a change is ignored by every replay.
    pub(crate) fn audit(&mut self, entry: Vec<u8>) -> impl Future<Output = ()> + Send + use<> {
        let lsn = self.reserve_lsn();
        self.feed
            .change(lsn, ConsumerRecord::default(), &mut self.storage.records);
        self.storage.records.keep(entry);
        self.storage.journal.wait_durable(lsn)
    }

    /// Stores the newest site backup. The future completes when that is durable.
    pub(crate) fn note_site_backup(
        &mut self,
        record: SiteBackupRecord,
    ) -> impl Future<Output = ()> + Send + use<> {
        let lsn = self.reserve_lsn();
        self.feed.note_site_backup(record, &mut self.storage.records);
        self.storage.journal.wait_durable(lsn)
    }

    /// Appends a change of a consumer, with its entry for the audit if an admin command caused it.
    pub(crate) fn change_consumer(&mut self, consumer: &str, change: Change, audit: Option<Vec<u8>>) {
        let record = ConsumerRecord {
            consumer: consumer.to_owned(),
            change: Some(change),
        };
        let lsn = self.reserve_lsn();
        self.feed.change(lsn, record, &mut self.storage.records);
        if let Some(entry) = audit {
            self.storage.records.keep(entry);
        }
    }
}
