//! The participant's table (protocol.md, section 4), with each fault beside the row that it breaks.

use covenant_rules::ToCoordinator::{Ack, ForgetAck, LostState};
use covenant_rules::ToParticipant::{Abort, Commit, Forget, Pending, Prepare, ReportRecorded, Unknown};
use covenant_rules::{NoReason, ToCoordinator, ToParticipant, Vote, Xid};

use super::Fault::*;
use super::store::State::{ByHand, Committed, Forgotten, Prepared};
use super::store::{Branch, Store};

fn no(code: &str) -> Vote {
    Vote::No(NoReason::new(code, "as asked"))
}

impl Store {
    pub(super) fn message(&mut self, message: ToParticipant) {
        let reply = match message {
            Prepare {
                xid,
                transaction_id,
                operation,
                ..
            } => self.prepare(Branch {
                xid: xid.to_bytes().into(),
                transaction_id: transaction_id.to_string(),
                operation: String::from_utf8_lossy(&operation).into(),
                since: Some(std::time::Instant::now()),
                ..Branch::default()
            }),
            Commit(xid) => Some(self.commit(xid)),
            Abort(xid) => self.abort(xid),
            Pending(xid) if TakesPendingForAbort.is_on() => self.abort(xid),
            Unknown(xid) if TakesUnknownForAbort.is_on() => self.abort(xid),
            Pending(_) | Unknown(_) | ReportRecorded(_) => None,
            Forget(xid) => self.forget(xid),
        };
        self.out.extend(reply);
        // P3: the attempt that a waiting PREPARE is blocked by may have ended.
        for branch in std::mem::take(&mut self.waiting) {
            let vote = self.prepare(branch);
            self.out.extend(vote);
        }
    }

    fn is_below_low_water(&self, xid: Xid) -> bool {
        xid.is_below(self.low_water(xid.lineage.0))
    }

    fn prepare(&mut self, new: Branch) -> Option<ToCoordinator> {
        let xid = new.xid();
        let Some(old) = self.written.branches.iter().find(|one| one.xid() == xid) else {
            let vote = self.vote(&new);
            match vote {
                Some(Vote::Yes) => self.written.branches.push(new),
                Some(_) => {}
                None => self.waiting.push(new),
            }
            return Some(ToCoordinator::Vote(xid, vote?));
        };
        match old.state {
            _ if old.operation != new.operation || old.transaction_id != new.transaction_id => None, // P21
            Prepared if ForgetsItsVote.is_on() => Some(ToCoordinator::Vote(xid, no("BUSY"))),
            Prepared => Some(ToCoordinator::Vote(xid, Vote::Yes)), // P11
            Committed => Some(Ack(xid)),                           // P17
            ByHand(_) => Some(old.report()),                       // P18
            Forgotten(_) => None,                                  // P20
        }
    }

    /// P1 to P6. Returns `None` while the vote must wait, as when another attempt is prepared.
    fn vote(&self, new: &Branch) -> Option<Vote> {
        if self.is_below_low_water(new.xid()) && !VotesBelowLowWater.is_on() {
            return Some(no(NoReason::BELOW_FLOOR));
        }
        let branches = &self.written.branches;
        let is_attempt = |branch: &&Branch| branch.transaction_id == new.transaction_id;
        if branches.iter().filter(is_attempt).any(Branch::has_effect) && !RunsTwice.is_on() {
            return Some(no(NoReason::DUPLICATE_TRANSACTION));
        }
        if branches.iter().filter(is_attempt).any(Branch::is_prepared) {
            return RefusesItsRetry.is_on().then(|| no("BUSY"));
        }
        let holds = |branch: &Branch| {
            let is_lost = branch.since.is_none() && RestoresNoHolds.is_on();
            branch.operation == "take" && branch.is_prepared() && !is_lost
        };
        let is_sold = |branch: &Branch| branch.operation == "once" && branch.has_effect();
        Some(match &*new.operation {
            "ponder" => return None,
            "once" if branches.iter().any(is_sold) => no("SOLD"),
            "add" | "once" => Vote::Yes,
            "look" if PreparesToLook.is_on() => Vote::Yes,
            "look" => Vote::ReadOnly,
            "take" if HoldsNothing.is_on() => Vote::Yes,
            "take" if branches.iter().any(holds) => no("TAKEN"),
            "take" => Vote::Yes,
            _ => no("REFUSED"),
        })
    }

    fn commit(&mut self, xid: Xid) -> ToCoordinator {
        let Some(branch) = self.written.branches.iter_mut().find(|one| one.xid() == xid) else {
            // An unknown branch is acknowledged only below the low-water mark (P8).
            return match self.is_below_low_water(xid) {
                true if !MissesWhatItForgot.is_on() => Ack(xid),
                false if HidesWhatItLost.is_on() => Ack(xid),
                _ => LostState(xid),
            };
        };
        let is_copy = !self.fresh.insert(xid);
        let is_applied = match branch.state {
            _ if is_copy && StumblesOverCopies.is_on() => return LostState(xid),
            Prepared => !(AppliesNothing.is_on() || LosesTheOperation.is_on() && branch.since.is_none()),
            Committed => AppliesAgain.is_on(),
            ByHand(false) if ObeysTooLate.is_on() => true,
            Forgotten(_) if AnswersWhatItForgot.is_on() => return LostState(xid),
            Forgotten(true) => return Ack(xid),                     // P20
            ByHand(_) | Forgotten(false) => return branch.report(), // P18, P20
        };
        self.written.added += usize::from(is_applied && branch.operation == "add");
        branch.state = Committed;
        Ack(xid) // P15, P17
    }

    /// Rolls the branch back, and ignores an unknown one (P7, P10).
    fn abort(&mut self, xid: Xid) -> Option<ToCoordinator> {
        self.waiting.retain(|one| one.xid() != xid);
        let branches = &mut self.written.branches;
        let at = branches.iter().position(|one| one.xid() == xid)?;
        match branches[at].state {
            Prepared if branches[at].since.is_none() && AbortsLate.is_on() => self.late.push(xid),
            Prepared if KeepsAfterAbort.is_on() => {}
            Prepared => drop(branches.remove(at)),
            Committed if UndoesOnAbort.is_on() => {
                self.written.added -= 1;
                branches.remove(at);
            }
            ByHand(_) => return Some(branches[at].report()), // P18
            Committed | Forgotten(_) => {}                   // P20, P21
        }
        None
    }

    /// P7, P19 to P21.
    fn forget(&mut self, xid: Xid) -> Option<ToCoordinator> {
        if let Some(branch) = self.written.branches.iter_mut().find(|one| one.xid() == xid) {
            match branch.state {
                ByHand(is_commit) => {
                    // A report may be repeated at any time, so here one always crosses FORGET.
                    self.out.push(branch.report());
                    branch.state = Forgotten(is_commit);
                }
                Forgotten(_) => {}
                Prepared | Committed => return None,
            }
        } else if ForgetsNothingUnknown.is_on() {
            return Some(LostState(xid));
        }
        Some(ForgetAck(xid))
    }
}
