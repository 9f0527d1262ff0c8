//! Answers Execute, GetTransaction and AbortTransaction by the one table of section 7.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::{Coordinator, Effect, Execute, Member, Refusal, Reply, RequestId, State, View};
use crate::{
    AbortReason, Fingerprint, Noted, Outcome, OutcomeKind, Record, TransactionId, UnixMillis, UnknownCause,
    Wait, Xid, is_resource_list,
};

/// What section 7 says about an id, whichever call asks.
enum Found {
    /// R1: an attempt is under way (PREPARING, DECIDING or ABORTING).
    Running(Xid),
    /// R2: a retained outcome; still COMMITTING if an attempt is given.
    Decided(Box<View>, Option<Xid>),
    /// R3, R4: the answer is UNKNOWN, and nothing is run.
    Unknown(UnknownCause),
    /// R4: it is older than what is retained.
    Expired,
    /// Nothing is known of it.
    Nothing,
}

impl Coordinator {
    pub(super) fn execute(&mut self, request: RequestId, mut execute: Execute, known: Option<&Outcome>) {
        let sorted = execute.branches.windows(2).all(|pair| pair[0].0 < pair[1].0);
        let within = !execute.branches.is_empty() && execute.branches.len() <= self.limits.max_branches;
        assert!(
            sorted && within && execute.timeout_ms <= self.limits.max_deadline_ms,
            "Execute out of bounds"
        );
        if !self.serving {
            return self.reply(request, Reply::Refused(Refusal::Recovering));
        }
        let id = &execute.transaction_id;
        let attempt = self.attempt_of(id);
        if self.is_other_content(id, attempt, execute.fingerprint, known) {
            return self.reply(request, Reply::Refused(Refusal::OtherContent));
        }
        match self.find(id, attempt, Some(execute.created), known) {
            Found::Running(xid) => {
                self.attach(request, xid, execute.wait);
            }
            Found::Decided(_, Some(xid)) if execute.wait == Wait::Completed => {
                self.attach(request, xid, Wait::Completed);
            }
            Found::Decided(view, _) => self.reply(request, Reply::Transaction(view)),
            Found::Unknown(cause) => self.reply_unknown(request, id.clone(), cause),
            Found::Expired => self.reply_closed(request, id.clone(), OutcomeKind::Expired),
            Found::Nothing => match self.may_run(&mut execute) {
                Ok(()) => self.begin(request, execute),
                Err(refusal) => self.reply(request, Reply::Refused(refusal)),
            },
        }
    }

    pub(super) fn get(
        &mut self,
        request: RequestId,
        id: &TransactionId,
        created: Option<UnixMillis>,
        known: Option<&Outcome>,
    ) {
        if !self.serving {
            return self.reply(request, Reply::Refused(Refusal::Recovering));
        }
        match self.find(id, self.attempt_of(id), created, known) {
            Found::Running(xid) => {
                let view = Box::new(self.view(xid));
                self.reply(request, Reply::Transaction(view));
            }
            Found::Decided(view, _) => self.reply(request, Reply::Transaction(view)),
            Found::Unknown(cause) => self.reply_unknown(request, id.clone(), cause),
            Found::Expired => self.reply_closed(request, id.clone(), OutcomeKind::Expired),
            Found::Nothing => match created.and_then(|created| self.ahead(created)) {
                Some(refusal) => self.reply(request, Reply::Refused(refusal)),
                None => self.reply_closed(request, id.clone(), OutcomeKind::NotFound),
            },
        }
    }

    /// AbortTransaction.
    pub(super) fn abort_call(
        &mut self,
        request: RequestId,
        id: &TransactionId,
        created: Option<UnixMillis>,
        by: AbortReason,
        known: Option<&Outcome>,
    ) {
        if !self.serving {
            return self.reply(request, Reply::Refused(Refusal::Recovering));
        }
        match self.find(id, self.attempt_of(id), created, known) {
            Found::Running(xid) => {
                let attached = self.attach(request, xid, Wait::Decided);
                let state = self.transactions.get(&xid).map(|transaction| transaction.state);
                // A call that is refused runs nothing.
                if attached && state == Some(State::Preparing) {
                    self.abort(xid, by);
                }
            }
            Found::Decided(view, _) => self.reply(request, Reply::Transaction(view)),
            Found::Unknown(cause) => self.reply_unknown(request, id.clone(), cause),
            Found::Expired => self.reply_closed(request, id.clone(), OutcomeKind::Expired),
            Found::Nothing => match created {
                None => self.reply_closed(request, id.clone(), OutcomeKind::NotFound),
                Some(created) => self.fence(request, id, created, &by),
            },
        }
    }

    /// R7: aborts an id that never ran, to stop an Execute that may still arrive.
    ///
    /// An agent's sweep aborts for the deadline (A9). That is an ordinary outcome and does not count against `max_fences`,
    /// because a prepared branch keeps its locks until the fence exists. For the same reason it may be ahead of a clock that
    /// was set back.
    fn fence(&mut self, request: RequestId, id: &TransactionId, created: UnixMillis, by: &AbortReason) {
        let reason = if *by == AbortReason::Deadline {
            AbortReason::Deadline
        } else {
            AbortReason::Fence
        };
        if let Some(refusal) = self.ahead(created).filter(|_| reason == AbortReason::Fence) {
            return self.reply(request, Reply::Refused(refusal));
        }
        if let Err(refusal) = self.admit_outcome(reason == AbortReason::Fence) {
            return self.reply(request, Reply::Refused(refusal));
        }
        self.begin_fence(request, id.clone(), created, reason);
    }

    fn begin_fence(
        &mut self,
        request: RequestId,
        transaction_id: TransactionId,
        created: UnixMillis,
        reason: AbortReason,
    ) {
        if reason == AbortReason::Fence {
            self.retention.fence_begun();
        }
        let xid = self.mint();
        let decided = self.decide_time();
        let outcome = Outcome {
            xid,
            transaction_id: transaction_id.clone(),
            fingerprint: None,
            created,
            decided,
            aborted: Some(reason),
            branches: alloc::vec::Vec::new(),
            heuristic: None,
            trace: Noted::default(),
        };
        let mut fence = super::Transaction::committing(&outcome, |_| true);
        fence.state = State::Aborting;
        fence.aborted = outcome.aborted.clone();
        fence.callers.push((request, Wait::Decided));
        self.ids.insert(transaction_id, xid);
        self.transactions.insert(xid, fence);
        self.append(Record::Abort(Arc::new(outcome)), true);
    }

    /// The attempt of an id that is running, or else one that is decided and not finished.
    #[must_use]
    pub fn attempt_of(&self, id: &TransactionId) -> Option<Xid> {
        let attempts = self.ids.attempts(id);
        attempts.max_by_key(|xid| (self.transactions.contains_key(xid), *xid))
    }

    /// Whether the id is known with another fingerprint. A fence matches every fingerprint.
    fn is_other_content(
        &self,
        id: &TransactionId,
        attempt: Option<Xid>,
        asked: Fingerprint,
        known: Option<&Outcome>,
    ) -> bool {
        let running = attempt.and_then(|xid| self.transactions.get(&xid));
        let fingerprint = match running {
            Some(transaction) => transaction.fingerprint,
            None => self
                .retained(id, attempt, known)
                .and_then(|outcome| outcome.fingerprint),
        };
        fingerprint.is_some_and(|fingerprint| fingerprint != asked)
    }

    /// The retained outcome of an id that is not running.
    fn retained<'a>(
        &'a self,
        id: &TransactionId,
        attempt: Option<Xid>,
        known: Option<&'a Outcome>,
    ) -> Option<&'a Outcome> {
        let open = attempt.and_then(|xid| self.durable.open.get(&xid));
        let archived = known.filter(|outcome| {
            outcome.transaction_id == *id && outcome.retained_by() >= self.durable.retained_since
        });
        open.map(|open| &*open.outcome).or(archived)
    }

    /// R1 to R4, with what [`Coordinator::attempt_of`] says of the id.
    fn find(
        &self,
        id: &TransactionId,
        attempt: Option<Xid>,
        created: Option<UnixMillis>,
        known: Option<&Outcome>,
    ) -> Found {
        if let Some((xid, transaction)) = attempt.and_then(|xid| Some((xid, self.transactions.get(&xid)?))) {
            return match transaction.state {
                State::Preparing | State::Deciding | State::Aborting => Found::Running(xid),
                State::Committing | State::Committed | State::Aborted => {
                    Found::Decided(Box::new(self.view_of(xid, transaction)), Some(xid))
                }
            };
        }
        if let Some(outcome) = self.retained(id, attempt, known) {
            return Found::Decided(Box::new(self.view_of_outcome(outcome)), None);
        }
        if let Some(view) = self.resolved_view(id) {
            return Found::Decided(Box::new(view), None);
        }
        // Whether an earlier start may have run the id. R5 allows `created` to be ahead of the clock.
        let earlier = created.is_none_or(|created| created <= self.latest_of_earlier);
        let behind_quarantine = self.quarantine.shows_id(id) || (self.quarantine.hides_an_id() && earlier);
        if behind_quarantine {
            return Found::Unknown(UnknownCause::Quarantined); // R3
        }
        if self.is_suspect() {
            return Found::Unknown(UnknownCause::Suspect); // R3
        }
        if self.may_be_of_the_lost_tail(created) {
            return Found::Unknown(UnknownCause::TailLost); // R3
        }
        match created {
            Some(created) if created < self.durable.birth => Found::Unknown(UnknownCause::BeforeBirth),
            Some(created) if created < self.durable.retained_since => Found::Expired,
            Some(_) | None => Found::Nothing,
        }
    }

    /// The latest `created` that an earlier start may have accepted (R5).
    #[must_use]
    pub fn latest_of_earlier(&self) -> UnixMillis {
        self.latest_of_earlier
    }

    /// Until when a new id is UNKNOWN and not run, because SUSPECT was cleared (R3); `None` if it never was.
    #[must_use]
    pub fn new_ids_unknown_until(&self) -> Option<UnixMillis> {
        let cleared = self.durable.cleared.as_ref()?;
        // R5 allows `created` to be this far ahead of the clock.
        Some(cleared.at.saturating_add(self.limits.max_created_ahead_ms))
    }

    /// R3 after SUSPECT was cleared. It stops applying once such an id would be EXPIRED anyway.
    fn may_be_of_the_lost_tail(&self, created: Option<UnixMillis>) -> bool {
        self.new_ids_unknown_until().is_some_and(|last| {
            last >= self.durable.retained_since && created.is_none_or(|created| created <= last)
        })
    }

    /// R5, R6 and the bounds.
    fn may_run(&mut self, execute: &mut Execute) -> Result<(), Refusal> {
        if let Some(refusal) = self.ahead(execute.created) {
            return Err(refusal);
        }
        let max_bytes = self.limits.max_in_progress_bytes;
        // A participant that does not answer must leave room for the others.
        let max_bytes_of_one = max_bytes.div_ceil(2);
        let max_owed = self.limits.max_in_progress_per_participant;
        let (mut holds_too_much, mut owes_too_much) = (false, false);
        for (name, operation) in &mut execute.branches {
            let known = self.participants.get_key_value(name);
            // X2: a list for a resource needs no vote, so it must never stand for a participant, nor the reverse.
            let fits =
                |known: &Member| !known.is_retired() && known.is_resource() == is_resource_list(operation);
            let Some((shared, known)) = known.filter(|(_, known)| fits(known)) else {
                return Err(Refusal::ParticipantUnknown(name.clone()));
            };
            holds_too_much |= known.operation_bytes + operation.len() > max_bytes_of_one;
            owes_too_much |= known.owed.len() >= max_owed;
            // Use the participant table's shared name, which is likely in the cache, and free the request's copy.
            *name = shared.clone();
        }
        if let Some(refusal) = self.drain_refusal(execute.branches.iter().map(|(name, _)| name)) {
            return Err(refusal);
        }
        let exhausted = |bound, value: usize| Refusal::Exhausted {
            bound,
            value: value as u64,
        };
        if self.transactions.len() >= self.limits.max_in_progress {
            return Err(exhausted("max_in_progress", self.limits.max_in_progress));
        }
        if self.operation_bytes + execute.operation_bytes() > max_bytes {
            return Err(exhausted("max_in_progress_bytes", max_bytes));
        }
        if holds_too_much {
            let bound = "max_in_progress_bytes of one participant";
            return Err(exhausted(bound, max_bytes_of_one));
        }
        if owes_too_much {
            return Err(exhausted("max_in_progress_per_participant", max_owed));
        }
        self.admit_outcome(false)
    }

    fn ahead(&self, created: UnixMillis) -> Option<Refusal> {
        let now = self.wall();
        let max_ahead_ms = self.limits.max_created_ahead_ms;
        (created > now + max_ahead_ms).then_some(Refusal::CreatedAhead {
            created,
            now,
            max_ahead_ms,
        })
    }

    /// Attaches the caller to a running attempt. At `max_attached_callers`, refuses the call and returns `false`.
    pub(super) fn attach(&mut self, request: RequestId, xid: Xid, wait: Wait) -> bool {
        let max = self.limits.max_attached_callers;
        let Some(transaction) = self.transactions.get_mut(&xid) else {
            return false;
        };
        if transaction.callers.len() >= max {
            self.reply(request, Reply::Refused(Refusal::attached_callers(max)));
            return false;
        }
        transaction.callers.push((request, wait));
        true
    }

    /// The callers that wait for an answer about this id, at most `max_attached_callers`.
    pub fn attached_callers(&self, id: &TransactionId) -> impl Iterator<Item = RequestId> {
        let running = self.attempt_of(id).and_then(|xid| self.transactions.get(&xid));
        let callers = running.map(|transaction| transaction.callers.iter());
        callers.into_iter().flatten().map(|(request, _)| *request)
    }

    pub(super) fn caller_left(&mut self, request: RequestId, id: &TransactionId) {
        let running = self
            .attempt_of(id)
            .and_then(|xid| self.transactions.get_mut(&xid));
        if let Some(transaction) = running {
            transaction.callers.retain(|(attached, _)| *attached != request);
        }
    }

    fn reply_unknown(&mut self, request: RequestId, transaction_id: TransactionId, cause: UnknownCause) {
        let view = View::unknown(transaction_id, cause, self.durable.retained_since);
        self.reply(request, Reply::Transaction(Box::new(view)));
    }

    fn reply_closed(&mut self, request: RequestId, transaction_id: TransactionId, outcome: OutcomeKind) {
        let view = View::closed(transaction_id, outcome, self.durable.retained_since);
        self.effects.push(Effect::Reply {
            request,
            reply: Reply::Transaction(Box::new(view)),
        });
    }
}
