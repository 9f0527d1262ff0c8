//! The table of section 4, and each fault beside the row that it breaks.

use covenant_rules::{NoReason, ToCoordinator, ToParticipant, TransactionId, Vote, Xid};

use super::Fault;
use super::store::{Branch, State, Store};

fn no(code: &str) -> Vote {
    Vote::No(NoReason::new(code, "as asked"))
}

impl Store {
    pub(super) fn message(&mut self, message: ToParticipant) {
        match message {
            ToParticipant::Prepare {
                xid,
                transaction_id,
                operation,
                trace: _,
            } => {
                let operation = String::from_utf8_lossy(&operation).into_owned();
                self.prepare(xid, transaction_id, operation);
            }
            ToParticipant::Commit(xid) => self.commit(xid),
            ToParticipant::Abort(xid) => self.abort(xid),
            ToParticipant::Pending(xid) if self.has(Fault::TakesPendingForAbort) => self.abort(xid),
            ToParticipant::Unknown(xid) if self.has(Fault::TakesUnknownForAbort) => self.abort(xid),
            // Keep everything, and say it again.
            ToParticipant::Pending(_) | ToParticipant::Unknown(_) | ToParticipant::ReportRecorded(_) => {}
            ToParticipant::Forget(xid) => self.forget(xid),
        }
    }

    fn find(&self, xid: Xid) -> Option<usize> {
        self.written
            .branches
            .iter()
            .position(|branch| branch.xid() == xid)
    }

    fn prepare(&mut self, xid: Xid, transaction_id: TransactionId, operation: String) {
        let Some(at) = self.find(xid) else {
            match self.vote(xid, &transaction_id, &operation) {
                Some(vote) => {
                    if vote == Vote::Yes {
                        let branch = Branch::new(xid, &transaction_id, operation);
                        self.written.branches.push(branch);
                    }
                    self.out.push(ToCoordinator::Vote(xid, vote));
                }
                None => self.waiting.push((xid, transaction_id, operation)),
            }
            return;
        };
        let branch = &self.written.branches[at];
        let is_same = branch.operation == operation && branch.transaction_id == transaction_id.as_str();
        let answer = match branch.state {
            // P21.
            _ if !is_same => return,
            State::Prepared if self.has(Fault::ForgetsItsVote) => ToCoordinator::Vote(xid, no("BUSY")),
            // P11.
            State::Prepared => ToCoordinator::Vote(xid, Vote::Yes),
            // P17.
            State::Committed => ToCoordinator::Ack(xid),
            // P18.
            State::ByHand(is_commit) => branch.report(is_commit),
            // P20.
            State::Forgotten(_) => return,
        };
        self.out.push(answer);
    }

    /// P1 to P6; none as long as another attempt is prepared.
    fn vote(&self, xid: Xid, transaction_id: &TransactionId, operation: &str) -> Option<Vote> {
        if self.is_below_floor(xid) && !self.has(Fault::VotesBelowTheFloor) {
            return Some(no(NoReason::BELOW_FLOOR));
        }
        let branches = &self.written.branches;
        let is_attempt = |branch: &&Branch| branch.transaction_id == transaction_id.as_str();
        if branches.iter().filter(is_attempt).any(Branch::has_effect) && !self.has(Fault::RunsTwice) {
            return Some(no(NoReason::DUPLICATE_TRANSACTION));
        }
        if branches.iter().filter(is_attempt).any(Branch::is_prepared) {
            return self.has(Fault::RefusesItsRetry).then(|| no("BUSY"));
        }
        let holds = |branch: &Branch| {
            let is_lost = branch.is_old && self.has(Fault::RestoresNoHolds);
            branch.operation == "take" && branch.is_prepared() && !is_lost
        };
        let is_sold = |branch: &Branch| branch.operation == "once" && branch.has_effect();
        Some(match operation {
            "ponder" => return None,
            "once" if branches.iter().any(is_sold) => no("SOLD"),
            "add" | "once" => Vote::Yes,
            "look" if self.has(Fault::PreparesToLook) => Vote::Yes,
            "look" => Vote::ReadOnly,
            "take" if self.has(Fault::HoldsNothing) => Vote::Yes,
            "take" if branches.iter().any(holds) => no("TAKEN"),
            "take" => Vote::Yes,
            _ => no("REFUSED"),
        })
    }

    fn commit(&mut self, xid: Xid) {
        let Some(at) = self.find(xid) else {
            // P8.
            let is_acknowledged = if self.is_below_floor(xid) {
                !self.has(Fault::MissesWhatItForgot)
            } else {
                self.has(Fault::HidesWhatItLost)
            };
            self.out.push(if is_acknowledged {
                ToCoordinator::Ack(xid)
            } else {
                ToCoordinator::LostState(xid)
            });
            return;
        };
        let is_copy = !self.fresh.insert(xid);
        let branch = &self.written.branches[at];
        let is_lost = self.has(Fault::AppliesNothing) || self.has(Fault::LosesTheOperation) && branch.is_old;
        let is_applied = match branch.state {
            State::Prepared => !is_lost,
            State::Committed => self.has(Fault::AppliesAgain),
            State::ByHand(false) if self.has(Fault::ObeysTooLate) => true,
            // P18.
            State::ByHand(is_commit) => return self.out.push(branch.report(is_commit)),
            State::Forgotten(_) if self.has(Fault::AnswersWhatItForgot) => {
                return self.out.push(ToCoordinator::LostState(xid));
            }
            // P20.
            State::Forgotten(true) => return self.out.push(ToCoordinator::Ack(xid)),
            State::Forgotten(false) => return self.out.push(branch.report(false)),
        };
        if is_copy && self.has(Fault::StumblesOverCopies) {
            return self.out.push(ToCoordinator::LostState(xid));
        }
        if is_applied && branch.operation == "add" {
            self.written.added += 1;
        }
        self.written.branches[at].state = State::Committed;
        // P15, P17.
        self.out.push(ToCoordinator::Ack(xid));
        self.wake();
    }

    /// P7, P10.
    fn abort(&mut self, xid: Xid) {
        self.waiting.retain(|(waits, ..)| *waits != xid);
        let Some(at) = self.find(xid) else { return };
        let branch = &self.written.branches[at];
        match branch.state {
            State::Prepared if branch.is_old && self.has(Fault::AbortsLate) => self.late.push(xid),
            State::Prepared if self.has(Fault::KeepsAfterAbort) => {}
            State::Prepared => {
                self.written.branches.remove(at);
                self.wake();
            }
            State::Committed if self.has(Fault::UndoesOnAbort) => {
                self.written.added -= 1;
                self.written.branches.remove(at);
            }
            // P18.
            State::ByHand(is_commit) => self.out.push(branch.report(is_commit)),
            // P20, P21.
            State::Committed | State::Forgotten(_) => {}
        }
    }

    fn forget(&mut self, xid: Xid) {
        // A report may be repeated at any time, so here one always crosses FORGET.
        if let Some(branch) = self.find(xid).map(|at| &self.written.branches[at])
            && let State::ByHand(is_commit) = branch.state
        {
            self.out.push(branch.report(is_commit));
        }
        let is_error = self.has(Fault::ForgetsNothingUnknown);
        let answer = match self.find(xid).map(|at| &mut self.written.branches[at].state) {
            // P7.
            None if is_error => ToCoordinator::LostState(xid),
            None => ToCoordinator::ForgetAck(xid),
            // P19, P20.
            Some(state) => {
                let (State::ByHand(is_commit) | State::Forgotten(is_commit)) = *state else {
                    // P21.
                    return;
                };
                *state = State::Forgotten(is_commit);
                ToCoordinator::ForgetAck(xid)
            }
        };
        self.out.push(answer);
    }

    /// P3: whoever waited is looked at again.
    fn wake(&mut self) {
        for (xid, transaction_id, operation) in std::mem::take(&mut self.waiting) {
            self.prepare(xid, transaction_id, operation);
        }
    }
}
