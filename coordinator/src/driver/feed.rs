//! Collects the events of votes for the feed.
//!
//! A vote with invalid events counts as NO, so no transaction commits without its events (E3).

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
}
