//! Admits the events of requests and votes to the feed.
//!
//! A vote whose events cannot be taken counts as NO, so no transaction commits without its events (E3, E8).

use covenant_proto::v1;
use covenant_rules::coordinator::{Event, SessionId};
use covenant_rules::{NoReason, ToCoordinator, TransactionId, Vote, Xid};
use tonic::{Code, Status};

use super::Driver;
use crate::feed::FEED_FULL;
use crate::refusal;
use crate::transactions::callers::Caller;

impl Driver {
    /// Refuses a caller's new transaction with events while the feed is full. A repeat gets its answer.
    pub(super) fn check_feed_has_room(&mut self, id: &TransactionId) -> Result<(), Status> {
        match self
            .feed
            .why_full()
            .filter(|_| self.machine.attempt_of(id).is_none())
        {
            Some(why) => Err(refusal::new(Code::ResourceExhausted, FEED_FULL, why)),
            None => Ok(()),
        }
    }

    /// Collects a vote's events before the machine gets the vote. If that fails, it counts as a NO, so the YES that follows
    /// is answered with ABORT (C14).
    pub(super) fn take_events(&mut self, session: SessionId, message: &ToCoordinator, events: &[v1::Event]) {
        let (&ToCoordinator::Vote(xid, Vote::Yes), Some(voter)) = (message, self.sessions.open.get(&session))
        else {
            return;
        };
        if !self.machine.awaits_vote(xid, &voter.name, voter.lineage) {
            return;
        }
        let no = match self.feed.why_full().filter(|_| !self.is_step(xid)) {
            Some(why) => NoReason::new(FEED_FULL, &why),
            None => match self.feed.undecided.add(xid, &voter.name, events) {
                Ok(()) => return,
                Err(why) => NoReason::new("INVALID_EVENTS", &why),
            },
        };
        self.step(Event::Message {
            session,
            message: ToCoordinator::Vote(xid, Vote::No(no)),
            known: None,
        });
    }

    /// Whether a saga runs this attempt. Its events are never refused, because it could then neither end nor be undone.
    fn is_step(&self, xid: Xid) -> bool {
        self.machine.view_of_attempt(xid).is_some_and(|view| {
            let mut requests = self.machine.attached_callers(&view.transaction_id);
            requests.any(|request| matches!(self.transactions.callers.get(&request), Some(Caller::Step(_))))
        })
    }
}
