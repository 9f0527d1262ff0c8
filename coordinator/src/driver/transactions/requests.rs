//! Turns callers' requests into events of the machine, and its replies into their answers.
//!
//! Each request is looked up in the archive first, so the machine never takes a retained id for a new one. An archive
//! that cannot be read ends the loop.

use std::sync::Arc;

use covenant_fault::CrashPoint;
use covenant_rules::coordinator::{Event, Reply, RequestId};
use covenant_rules::{AbortReason, Outcome, TransactionId, UnixMillis, Xid};
use tonic::Status;

use crate::driver::Driver;
use crate::driver::handle::{ExecuteCall, Pending};
use crate::transactions::archive::Found;
use crate::transactions::callers::Caller;
use crate::transactions::reply::Reported;
use crate::{Error, refusal};

impl Driver {
    pub(in crate::driver) fn execute(&mut self, call: ExecuteCall, caller: Caller) {
        let admitted = self.admit(&call).and_then(|known| match known {
            None if !call.1.is_empty() => self.check_feed_has_room(&call.0.transaction_id).map(|()| None),
            known => Ok(known),
        });
        match admitted {
            Ok(known) => self.begin(call, known, caller),
            Err(status) => caller.answer(Err(status)),
        }
    }

    pub(in crate::driver) fn begin(
        &mut self,
        (mut execute, events): ExecuteCall,
        known: Option<Arc<Outcome>>,
        caller: Caller,
    ) {
        let request = self.transactions.register(caller);
        if let Some(traced) = &mut self.operators.traced {
            traced.called(request, &mut execute);
        }
        let before =
            (!events.is_empty()).then(|| (execute.transaction_id.clone(), self.machine.in_progress()));
        let effects = self.decide(Event::Execute {
            request,
            execute,
            known,
        });
        // A repeated or refused request starts no attempt, so its events are dropped.
        if let Some((id, running)) = before
            && self.machine.in_progress() > running
            && let Some(xid) = self.machine.attempt_of(&id)
        {
            self.feed.undecided.begin(xid, events);
        }
        // With only XA resources, these effects already have the COMMIT record that takes the events.
        self.perform(effects);
    }

    /// Checks that new work is accepted, and returns the archived outcome of the id, if any.
    pub(in crate::driver) fn admit(
        &mut self,
        (execute, events): &ExecuteCall,
    ) -> Result<Option<Arc<Outcome>>, Status> {
        let id = &execute.transaction_id;
        self.feed.undecided.admit(events)?;
        self.check_takes_work()?;
        self.check_may_run(execute)?;
        self.lifecycle
            .crash
            .at(CrashPoint::CExecuteReceived, Some(id.as_str()));
        self.detach_gone_callers(id);
        self.check_lookup(self.transactions.archive.by_id(id))
    }

    pub(crate) fn check_takes_work(&self) -> Result<(), Status> {
        self.lifecycle.check_not_stopping()?;
        self.check_room()
    }

    /// Refuses new records while the log is behind or the disk is full.
    pub(crate) fn check_room(&self) -> Result<(), Status> {
        if self.storage.journal.is_backlogged() {
            let bound = covenant_journal::limits::MAX_BACKLOG_BYTES;
            let what = "writes to the log cannot keep up";
            return Err(refusal::exhausted("MAX_BACKLOG_BYTES", bound, what));
        }
        let leadership = self.lifecycle.leadership.as_ref();
        if let Some(why) = leadership.and_then(|leadership| leadership.why_full()) {
            return Err(refusal::new(tonic::Code::ResourceExhausted, "ETCD_FULL", why));
        }
        if let Some(why) = self.storage.why_gone() {
            let code = tonic::Code::ResourceExhausted;
            return Err(refusal::new(code, "DATA_DIRECTORY_LOST", why));
        }
        if self.storage.room.is_full() {
            return Err(refusal::disk_full(self.storage.room.path()));
        }
        Ok(())
    }

    /// Looks up the current state of an id (section 7).
    pub(crate) fn get(&mut self, id: TransactionId, created: Option<UnixMillis>) -> Result<Reported, Status> {
        let (sender, pending) = Pending::new();
        let event = Event::Get {
            known: self.check_lookup(self.transactions.archive.by_id(&id))?,
            request: self.transactions.register(Caller::Unary(sender)),
            transaction_id: id,
            created,
        };
        self.step(event);
        pending.now()
    }

    pub(crate) fn abort(
        &mut self,
        id: TransactionId,
        created: Option<UnixMillis>,
        by: AbortReason,
    ) -> Result<Pending<Reported>, Status> {
        self.check_may_abort(&id, created)?;
        self.detach_gone_callers(&id);
        let (sender, pending) = Pending::new();
        let event = Event::Abort {
            known: self.check_lookup(self.transactions.archive.by_id(&id))?,
            request: self.transactions.register(Caller::Unary(sender)),
            transaction_id: id,
            created,
            by,
        };
        self.step(event);
        Ok(pending)
    }

    /// The current state of an attempt, running or archived.
    pub(crate) fn attempt(&self, xid: Xid) -> Option<Reported> {
        let view = self.machine.view_of_attempt(xid).or_else(|| {
            let outcome = self.transactions.archive.by_xid(xid).ok()?.outcome?;
            Some(self.machine.view_of_outcome(&outcome))
        })?;
        Some(Reported::new(
            Box::new(view),
            &self.transactions.unconfirmed,
            &self.machine,
        ))
    }

    /// Unwraps a lookup in the archive. Corrupt items are reported to the machine first (R3, Q5). An unreadable
    /// archive ends the loop.
    pub(crate) fn check_lookup(
        &mut self,
        found: Result<Found, Error>,
    ) -> Result<Option<Arc<Outcome>>, Status> {
        let outcome = found.and_then(|found| {
            for corrupt in found.corrupt {
                self.transactions.archive.quarantine(&corrupt)?;
                self.step(Event::Quarantined(corrupt.shows));
            }
            Ok(found.outcome)
        });
        outcome.map_err(|error| {
            self.lifecycle.failed = Some(error);
            refusal::unanswered()
        })
    }

    /// Callers that hung up must not count against `max_attached_callers`.
    fn detach_gone_callers(&mut self, id: &TransactionId) {
        let gone = |request: &RequestId| self.transactions.callers.get(request).is_none_or(Caller::is_gone);
        let left: Vec<RequestId> = self.machine.attached_callers(id).filter(gone).collect();
        for request in left {
            self.transactions.callers.remove(&request);
            let transaction_id = id.clone();
            self.step(Event::CallerLeft {
                request,
                transaction_id,
            });
        }
    }

    pub(in crate::driver) fn reply(&mut self, request: RequestId, reply: Reply) {
        if reply == Reply::Done {
            self.update_phase();
        }
        match (self.transactions.callers.remove(&request), reply) {
            (Some(Caller::Step(key)), reply) => self.step_answered(key, reply),
            (Some(caller), Reply::Transaction(view)) => {
                caller.answer(Ok(Reported::new(
                    view,
                    &self.transactions.unconfirmed,
                    &self.machine,
                )));
            }
            (Some(caller), Reply::Refused(why)) => caller.answer(Err(refusal::by_machine(why))),
            (Some(Caller::Operator(sender)), Reply::Forgotten | Reply::Done) => drop(sender.send(Ok(()))),
            // Only admin commands are answered without a transaction.
            (Some(_), Reply::Forgotten | Reply::Done) | (None, _) => {}
        }
    }
}
