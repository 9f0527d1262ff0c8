//! Handles admin commands: checks each against the table of section 11, forces its record, then carries it out.
//!
//! FORGET, RESOLVED and SUSPECT_CLEARED have their own records; every other command is a CONTROL record. An Abort command
//! that no longer applies once its record is durable is refused then. The record says only that it was given.

use alloc::vec::Vec;

use super::{Coordinator, Member, Order, Refusal, Reply, RequestId, State};
use crate::orders::{
    AttemptState, Case, Denial, DrainState, HeuristicState, LogState, NameState, QuarantineState,
    RecordState, RetentionState, judge,
};
use crate::{AbortReason, Control, Lineage, Name, Operator, Outcome, Record, Wait, Xid};

const LOSS_BEING_RECORDED: Denial = Denial {
    code: "NEW_LOSS",
    why: "a participant has just shown that more of the log was lost",
    instead: "read the status again before you clear SUSPECT",
};

impl Coordinator {
    pub(super) fn operate(&mut self, request: RequestId, order: Order, by: Operator) {
        if !self.serving {
            return self.reply(request, Reply::Refused(Refusal::Recovering));
        }
        if let Err(denial) = self.may(&order) {
            return self.reply(request, Reply::Refused(Refusal::Denied(denial)));
        }
        let record = match order {
            Order::Forget { xid, participant } => return self.forget_call(request, xid, &participant, by),
            Order::Decide {
                xid,
                decision,
                participants,
                ..
            } => Record::Resolved {
                xid,
                decision,
                voters: self.lineages(&participants),
                by,
            },
            Order::ClearSuspect => Record::SuspectCleared {
                at: self.wall(),
                start: self.incarnation.counter,
                by,
            },
            Order::Control(what) => Record::Control { what, by },
        };
        self.append(record, true);
        self.pending_commands.insert(self.appended, request);
    }

    /// Checks whether a command is allowed now, by the table of section 11.
    ///
    /// # Errors
    /// The reason for the refusal, and what to do instead.
    pub fn may(&self, order: &Order) -> Result<(), Denial> {
        judge(self.case(order))?;
        // The command's record would follow that SUSPECT record, and clear a loss that no operator has seen.
        if *order == Order::ClearSuspect && self.suspecting {
            return Err(LOSS_BEING_RECORDED);
        }
        Ok(())
    }

    /// Pairs the command with the current state of its subject.
    #[must_use]
    pub fn case(&self, order: &Order) -> Case {
        match order {
            Order::Forget { xid, participant } => Case::Forget(self.heuristic_state(*xid, participant)),
            Order::Decide { xid, known, .. } => Case::Decide(self.record_state(*xid, known.as_deref())),
            Order::ClearSuspect => Case::ClearSuspect(self.log_state()),
            Order::Control(Control::Abort(xid)) => Case::Abort(self.attempt_state(*xid)),
            Order::Control(Control::Retry(xid)) => Case::Retry(self.attempt_state(*xid)),
            Order::Control(Control::Pause(xid)) => Case::Pause(self.attempt_state(*xid)),
            Order::Control(Control::Resume(xid)) => Case::Resume(self.attempt_state(*xid)),
            Order::Control(Control::Drain(whom)) => Case::Drain(self.drain_state(whom.as_ref())),
            Order::Control(Control::Undrain(whom)) => Case::Undrain(self.drain_state(whom.as_ref())),
            Order::Control(Control::Retire(name)) => Case::Retire(self.name_state(name)),
            Order::Control(Control::Retain(limits)) => Case::Retain(if *limits == self.limits.retention() {
                RetentionState::Same
            } else {
                RetentionState::Other
            }),
            Order::Control(Control::Dismiss) => Case::Dismiss(self.quarantine_state()),
        }
    }

    /// Carries out a command whose record became durable.
    pub(super) fn run_command(&mut self, what: Option<&Control>) {
        let request = self.pending_commands.remove(&self.durable_lsn);
        match what {
            // Applying the record to the durable state was the whole effect.
            None | Some(Control::Drain(_) | Control::Undrain(_) | Control::Dismiss) => {}
            Some(Control::Abort(xid)) => return self.abort_by_command(request, *xid),
            Some(Control::Retry(xid) | Control::Resume(xid)) => self.deliver_now(*xid),
            Some(Control::Pause(xid)) => self.set_timer(*xid, None),
            Some(Control::Retire(name)) => self.retired(name),
            Some(Control::Retain(limits)) => self.retain(*limits),
        }
        if let Some(request) = request {
            self.reply(request, Reply::Done);
        }
    }

    fn abort_by_command(&mut self, request: Option<RequestId>, xid: Xid) {
        // Votes may have come while the command was being forced.
        let refused = judge(Case::Abort(self.attempt_state(xid))).err();
        if let (Some(request), Some(denial)) = (request, refused) {
            return self.reply(request, Reply::Refused(Refusal::Denied(denial)));
        }
        let attached = request.is_none_or(|request| self.attach(request, xid, Wait::Decided));
        if refused.is_none() && attached {
            self.abort(xid, AbortReason::Operator);
        }
    }

    /// Takes the name from its holder, as if another lineage took it (C4, C12). A holder that joined while the command
    /// was being forced keeps the name, as if it had joined afterwards.
    fn retired(&mut self, name: &Name) {
        let joined = self.participants.get(name).and_then(Member::full_session);
        self.name_taken(name, Lineage::NOBODY);
        if let Some(known) = self.participants.get_mut(name) {
            known.retire();
        }
        match joined {
            Some((session, lineage)) => self.take_in_full(name, lineage, session),
            None => self.wait_for_holder(name),
        }
        self.drop_retired(name);
    }

    /// Removes a retired name once nothing refers to it.
    pub(super) fn drop_retired(&mut self, name: &Name) {
        let is_free = |known: &Member| known.is_retired() && known.is_idle();
        if self.participants.get(name).is_some_and(is_free) && !self.durable.participants.contains_key(name) {
            self.participants.remove(name);
        }
    }

    /// Calls `drop_retired` for the participants of a finished transaction.
    pub(super) fn drop_left_over(&mut self, finished: &Outcome) {
        // Nearly always the durable state has every name, so there is none to drop.
        if self.participants.len() > self.durable.participants.len() {
            for branch in &finished.branches {
                self.drop_retired(&branch.participant);
            }
        }
    }

    /// The drained participants; `None` is the whole coordinator.
    pub fn drained(&self) -> impl Iterator<Item = Option<&Name>> {
        self.durable.drained.keys().map(Option::as_ref)
    }

    /// Whether an operator paused the deliveries of an attempt.
    #[must_use]
    pub fn is_paused(&self, xid: Xid) -> bool {
        !self.durable.paused.is_empty() && self.durable.paused.contains_key(&xid)
    }

    /// The refusal for new work, if the coordinator or one of these participants is drained.
    pub(super) fn drain_refusal<'a>(&self, mut names: impl Iterator<Item = &'a Name>) -> Option<Refusal> {
        if self.durable.drained.is_empty() {
            return None;
        }
        if self.durable.drained.contains_key(&None) {
            return Some(Refusal::Drained(None));
        }
        let drained = names.find(|name| self.durable.drained.contains_key(&Some((*name).clone())));
        drained.map(|name| Refusal::Drained(Some(name.clone())))
    }

    fn log_state(&self) -> LogState {
        // A second command behind one that is being forced has nothing left to clear, unless a new loss lies between them.
        let mut pending = self.pending.iter();
        let is_cleared = pending.any(|(_, record)| matches!(record, Record::SuspectCleared { .. }));
        if self.suspecting || (self.is_suspect() && !is_cleared) {
            LogState::Suspect
        } else {
            LogState::Whole
        }
    }

    fn attempt_state(&self, xid: Xid) -> AttemptState {
        match self.transactions.get(&xid).map(|transaction| transaction.state) {
            Some(State::Preparing) => AttemptState::Preparing,
            Some(State::Deciding) => AttemptState::Deciding,
            Some(State::Aborting) => AttemptState::Aborting,
            Some(State::Committing) if self.is_paused(xid) => AttemptState::Paused,
            Some(State::Committing) => AttemptState::Committing,
            Some(State::Committed | State::Aborted) | None => AttemptState::NotRunning,
        }
    }

    fn heuristic_state(&self, xid: Xid, participant: &Name) -> HeuristicState {
        use crate::Heuristic::{Abort, Commit, Hazard, Mixed};
        let Some(entry) = self.durable.heuristic_entry(xid, participant) else {
            return HeuristicState::Nothing;
        };
        match self.transactions.get(&xid).map(|transaction| transaction.state) {
            Some(State::Preparing | State::Deciding | State::Aborting) => return HeuristicState::Undecided,
            Some(State::Committing | State::Committed | State::Aborted) | None => {}
        }
        match (entry.forget.is_some(), entry.what, entry.damage) {
            (true, _, _) => HeuristicState::Forgetting,
            (false, Hazard | Mixed, _) => HeuristicState::Hazard,
            (false, Commit | Abort, Some(false)) => HeuristicState::Harmless,
            (false, Commit | Abort, Some(true) | None) => HeuristicState::Damage,
        }
    }

    fn record_state(&self, xid: Xid, known: Option<&Outcome>) -> RecordState {
        let durable = self.durable.open.get(&xid).map(|open| &*open.outcome).or(known);
        // A command that is being forced counts, or two opposite decisions would both be told to participants.
        let decides =
            |(_, record): &(_, Record)| matches!(record, Record::Resolved { xid: of, .. } if *of == xid);
        if self.durable.resolved.contains_key(&xid) || self.pending.iter().any(decides) {
            RecordState::Decided
        } else if durable.is_none() && self.is_behind_quarantine(xid, None) {
            RecordState::Quarantined
        } else {
            RecordState::Legible
        }
    }

    fn drain_state(&self, whom: Option<&Name>) -> DrainState {
        // A drain behind a Retire that is being forced would stay on the name, where nobody could lift it.
        let is_gone = |name| self.name_state(name) == NameState::Unknown || self.is_being_retired(name);
        if whom.is_some_and(is_gone) {
            DrainState::Unknown
        } else if self.durable.drained.contains_key(&whom.cloned()) {
            DrainState::Drained
        } else {
            DrainState::Open
        }
    }

    fn is_being_retired(&self, name: &Name) -> bool {
        let retire = Control::Retire(name.clone());
        let mut pending = self.pending.iter();
        pending.any(|(_, record)| matches!(record, Record::Control { what, .. } if *what == retire))
    }

    fn name_state(&self, name: &Name) -> NameState {
        match self.participants.get(name) {
            None => NameState::Unknown,
            Some(known) if known.is_retired() => NameState::Unknown,
            Some(_) if self.full_session(name).is_some() => NameState::Joined,
            Some(_) => NameState::Away,
        }
    }

    fn quarantine_state(&self) -> QuarantineState {
        if self.durable.waiting_quarantined().any(|one| one.xid.is_none()) {
            QuarantineState::Waiting
        } else {
            QuarantineState::Nothing
        }
    }

    fn lineages(&self, names: &[Name]) -> Vec<Lineage> {
        let holders = names.iter().filter_map(|name| self.participants.get(name));
        holders.map(|known| known.lineage).collect()
    }
}
