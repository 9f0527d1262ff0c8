//! Answers a participant that asks for the decision on its branch (section 5). The first match of Q1 to Q9 wins.

use super::undecidable::Cause;
use super::{AlarmCode, Coordinator, State};
use crate::{Decision, Lineage, Name, Outcome, ToCoordinator, ToParticipant, Xid};

/// The answer to an inquiry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum InquiryAnswer {
    /// A durable COMMIT names the asker, or the attempt is presumed to have committed (Q1, Q8).
    Commit,
    /// The attempt was aborted, has committed without the asker, or is presumed to have aborted (Q3, Q7).
    Abort,
    /// The attempt is running, and has no durable decision yet (Q6).
    Pending,
    /// The log may have lost the decision (Q2, Q4, Q5, Q9). There is an alarm unless a quarantined record is the cause.
    Unknown(Option<AlarmCode>),
}

impl InquiryAnswer {
    pub(super) fn decision(self) -> Option<Decision> {
        match self {
            Self::Commit => Some(Decision::Commit),
            Self::Abort => Some(Decision::Abort),
            Self::Pending | Self::Unknown(_) => None,
        }
    }
}

impl Coordinator {
    /// The attempt that the driver must look up in the archive before it passes this message to `step`, if any.
    #[must_use]
    pub fn wants_archive(&self, message: &ToCoordinator) -> Option<Xid> {
        let xid = match message {
            ToCoordinator::Inquire(xid)
            | ToCoordinator::Report(xid, _)
            | ToCoordinator::Vote(xid, crate::Vote::Yes) => *xid,
            ToCoordinator::LostState(xid) if xid.presumes_commit() => *xid,
            ToCoordinator::Vote(_, crate::Vote::No(_) | crate::Vote::ReadOnly)
            | ToCoordinator::Ack(_)
            | ToCoordinator::LostState(_)
            | ToCoordinator::ForgetAck(_) => return None,
        };
        (!self.transactions.contains_key(&xid) && !self.durable.open.contains_key(&xid)).then_some(xid)
    }

    /// The answer to the lineage `asker` about `xid`. `known` is the archived outcome.
    pub(super) fn answer(&self, xid: Xid, asker: Lineage, known: Option<&Outcome>) -> InquiryAnswer {
        let resolved = self
            .durable
            .resolved
            .get(&xid)
            .map(|resolved| resolved.answer(asker));
        let own = xid.lineage == self.lineage || self.durable.former.contains(&xid.lineage);
        let durable = self.durable.open.get(&xid).map(|open| &*open.outcome).or(known);
        let commits = durable.is_some_and(|outcome| outcome.xid == xid && outcome.commits(asker));
        if own && (commits || resolved == Some(Decision::Commit)) {
            return InquiryAnswer::Commit; // Q1
        }
        if xid.lineage != self.lineage {
            return InquiryAnswer::Unknown(Some(AlarmCode::ForeignLineage)); // Q2
        }
        if resolved == Some(Decision::Abort) {
            return InquiryAnswer::Abort; // Q3
        }
        let current = xid.is_of_start(self.incarnation);
        let minted = self.durable.has_start_of(xid) && !(current && xid.seq >= self.next_seq);
        if self.is_suspect() || !minted || self.was_lost(xid, durable) {
            let alarm = if minted {
                AlarmCode::Suspect
            } else {
                AlarmCode::NeverMinted
            };
            return InquiryAnswer::Unknown(Some(alarm)); // Q4
        }
        if self.is_behind_quarantine(xid, durable) {
            return InquiryAnswer::Unknown(None); // Q5
        }
        match self.transactions.get(&xid).map(|transaction| transaction.state) {
            Some(State::Preparing | State::Deciding) => InquiryAnswer::Pending, // Q6
            None if xid.presumes_commit()
                && durable.is_none()
                && !self.durable.collecting.contains_key(&xid) =>
            {
                if self.durable.is_presumable(xid) {
                    InquiryAnswer::Commit // Q8
                } else {
                    InquiryAnswer::Unknown(Some(AlarmCode::NotPresumed)) // Q9
                }
            }
            Some(State::Committing | State::Committed | State::Aborting | State::Aborted) | None => {
                InquiryAnswer::Abort // Q7
            }
        }
    }

    /// Q4 after SUSPECT was cleared: the lost tail may have held this attempt's decision.
    fn was_lost(&self, xid: Xid, durable: Option<&Outcome>) -> bool {
        let cleared = self.durable.cleared.as_ref();
        cleared.is_some_and(|cleared| xid.incarnation.counter < cleared.start)
            && durable.is_none()
            && !self.transactions.contains_key(&xid)
    }

    /// Q5: a quarantined record may be this attempt's decision.
    pub(super) fn is_behind_quarantine(&self, xid: Xid, durable: Option<&Outcome>) -> bool {
        let otherwise_known = durable.is_some() || self.transactions.contains_key(&xid);
        let hidden = self.quarantine.hides_an_attempt() && !xid.is_of_start(self.incarnation);
        self.quarantine.shows_attempt(xid) || (hidden && !otherwise_known)
    }

    /// An inquiry, or a YES that came after the decision (C14).
    pub(super) fn answer_inquiry(
        &mut self,
        session: super::SessionId,
        participant: &Name,
        asker: Lineage,
        xid: Xid,
        known: Option<&Outcome>,
    ) {
        let answer = self.answer(xid, asker, known);
        let cause = match answer {
            InquiryAnswer::Unknown(Some(_)) => Some(Cause::Lost),
            InquiryAnswer::Unknown(None) => Some(Cause::Quarantined),
            InquiryAnswer::Commit | InquiryAnswer::Abort | InquiryAnswer::Pending => None,
        };
        self.note_undecidable(participant, xid, cause);
        let message = match answer {
            InquiryAnswer::Commit => ToParticipant::Commit(xid),
            InquiryAnswer::Abort => ToParticipant::Abort(xid),
            InquiryAnswer::Pending => ToParticipant::Pending(xid),
            InquiryAnswer::Unknown(alarm) => {
                if let Some(code) = alarm {
                    self.alarm(code, Some(participant), Some(xid));
                }
                ToParticipant::Unknown(xid)
            }
        };
        self.send(session, message);
    }
}
