//! Checks that each attempt has one justified decision, and that all its branches follow it (S1 to S4, S7).

use super::*;

/// S1: no two branches of an attempt end COMMITTED and ABORTED. One that the COMMIT does not name may abort (Q7).
#[derive(Default)]
pub(super) struct Agreement {
    committed: BTreeSet<Xid>,
    aborted: BTreeMap<Xid, BTreeSet<Lineage>>,
}

impl Check for Agreement {
    fn see(&mut self, history: &History, seen: &Seen<'_>) -> Result<()> {
        let Seen::Wrote(_, lineage, ref record @ (Shown::Committed(xid, _) | Shown::Aborted(xid))) = *seen
        else {
            return Ok(());
        };
        let aborted = self.aborted.entry(xid).or_default();
        match record {
            Shown::Aborted(_) => aborted.insert(lineage),
            _ => self.committed.insert(xid),
        };
        let named = |log| history.commits.get(&xid).is_none_or(|commit| names(commit, log));
        let counts = |log: &Lineage| named(*log) && !history.lost_logs.contains(log);
        let both = self.committed.contains(&xid) && aborted.iter().any(counts);
        ensure!(!both, "{xid} is COMMITTED here and ABORTED there");
        Ok(())
    }
}

/// S2: COMMIT needs all votes and a durable PREPARED at every YES voter, and takes effect only at YES voters.
pub(super) struct CommitValidity;

impl Check for CommitValidity {
    fn see(&mut self, history: &History, seen: &Seen<'_>) -> Result<()> {
        match *seen {
            Seen::Appended(Record::Commit(outcome)) => {
                for branch in &outcome.branches {
                    let (xid, name) = (outcome.xid, &branch.participant);
                    let agrees = match (&branch.vote, branch.lineage) {
                        (Some(Vote::Yes), Some(log)) => history.is(xid, log, |branch| branch.prepared),
                        (vote, _) => *vote == Some(Vote::ReadOnly),
                    };
                    ensure!(agrees, "COMMIT of {xid} without a durable YES of {name}");
                }
            }
            Seen::Sent(_, log, &ToParticipant::Commit(xid))
            | Seen::Wrote(_, log, Shown::Committed(xid, _))
                if !history.commits(xid, log) =>
            {
                bail!("{xid} commits at a branch that no durable COMMIT names")
            }
            _ => {}
        }
        Ok(())
    }
}

/// S3, checked in reverse: the reason that an ABORT gives really occurred.
#[derive(Default)]
pub(super) struct NonTriviality {
    /// Per id: the time of its first request since the coordinator started, and its shortest timeout.
    asked: BTreeMap<TransactionId, (Micros, Micros)>,
    aborts_asked: BTreeSet<TransactionId>,
    no_votes: BTreeSet<(Xid, Name)>,
    reports: BTreeSet<(Xid, Name)>,
}

impl Check for NonTriviality {
    fn see(&mut self, history: &History, seen: &Seen<'_>) -> Result<()> {
        match *seen {
            Seen::Asked(id, timeout) => {
                let (_, shortest) = self.asked.entry(id.clone()).or_insert((history.now, timeout));
                *shortest = timeout.min(*shortest);
            }
            Seen::AbortAsked(id) => drop(self.aborts_asked.insert(id.clone())),
            Seen::CoordinatorStarted(..) => self.asked.clear(),
            Seen::Heard(who, &ToCoordinator::Vote(xid, Vote::No(_))) => {
                self.no_votes.insert((xid, name_of(who)));
            }
            Seen::Heard(who, &ToCoordinator::Report(xid, _)) => {
                self.reports.insert((xid, name_of(who)));
            }
            Seen::Appended(Record::Abort(outcome)) => {
                let (id, xid) = (&outcome.transaction_id, outcome.xid);
                let reason = outcome.aborted.as_ref().context("ABORT without a reason")?;
                let happened = match reason {
                    AbortReason::VoteNo(name, _) => self.no_votes.contains(&(xid, name.clone())),
                    AbortReason::HeuristicAbort(name) => self.reports.contains(&(xid, name.clone())),
                    AbortReason::Deadline => {
                        let (begun, timeout) = self.asked.get(id).copied().unwrap_or_default();
                        // A clock may run fast by a tenth.
                        history.now >= begun + timeout - timeout / 10
                    }
                    AbortReason::Caller | AbortReason::Operator | AbortReason::Fence => {
                        self.aborts_asked.contains(id)
                    }
                    AbortReason::LineageChanged(name) => {
                        let mut lost = history.lost_logs.iter();
                        lost.any(|log| history.name(*log).as_ref() == Some(name))
                    }
                };
                ensure!(happened, "{xid} aborts for {reason:?}, which never happened");
            }
            _ => {}
        }
        Ok(())
    }
}

/// S4: one decision per attempt, no COMMIT after an ABORT was sent, and no branch is ever told both.
#[derive(Default)]
pub(super) struct Stability {
    told: BTreeMap<Branch, Decision>,
    abort_left: BTreeSet<Xid>,
    decided: BTreeSet<Xid>,
}

impl Check for Stability {
    fn see(&mut self, history: &History, seen: &Seen<'_>) -> Result<()> {
        match *seen {
            Seen::Appended(record @ (Record::Commit(outcome) | Record::Abort(outcome))) => {
                let xid = outcome.xid;
                ensure!(self.decided.insert(xid), "a second decision of {xid}");
                let reversed = matches!(record, Record::Commit(_)) && self.abort_left.contains(&xid);
                ensure!(!reversed, "COMMIT of {xid} after its ABORT left");
            }
            Seen::Lost(Record::Commit(outcome) | Record::Abort(outcome)) => {
                self.decided.remove(&outcome.xid);
            }
            Seen::Sent(_, log, &ToParticipant::Commit(xid)) => {
                let before = self.told.insert((xid, log), Decision::Commit);
                ensure!(before != Some(Decision::Abort), "COMMIT of {xid} after ABORT");
            }
            Seen::Sent(_, log, &ToParticipant::Abort(xid)) => {
                if !history.commits.contains_key(&xid) {
                    self.abort_left.insert(xid);
                }
                let before = self.told.insert((xid, log), Decision::Abort);
                let committed = history.commits(xid, log) || before == Some(Decision::Commit);
                ensure!(!committed, "ABORT of {xid} to a branch of its COMMIT");
            }
            _ => {}
        }
        Ok(())
    }
}

/// S7: a decision is presumed only where section 5 allows it, and never to a caller.
pub(super) struct Presumption;

impl Check for Presumption {
    fn see(&mut self, history: &History, seen: &Seen<'_>) -> Result<()> {
        match *seen {
            Seen::Sent(.., &ToParticipant::Abort(xid)) => may_abort(history, xid)?,
            // S2 checks that the COMMIT is true. This checks that the log could know it.
            Seen::Sent(.., &ToParticipant::Commit(xid)) if !history.resolved.contains_key(&xid) => {
                ensure!(
                    !history.is_unreadable(xid),
                    "COMMIT of {xid}, whose record is damaged or lost"
                );
            }
            Seen::Told(view) if view.outcome == OutcomeKind::Aborted => {
                let known = view.xid.is_some_and(|xid| history.aborts.contains_key(&xid));
                ensure!(known, "{} is told ABORTED by presumption", view.transaction_id);
            }
            _ => {}
        }
        Ok(())
    }
}

fn may_abort(history: &History, xid: Xid) -> Result<()> {
    // RESOLVED(COMMIT) also aborts the branches that it does not name. S4 checks the named ones.
    let recorded = history.aborts.contains_key(&xid) || history.resolved.contains_key(&xid);
    let why_not = match history.decided.get(&xid) {
        decided if recorded || decided == Some(&Decision::Abort) => return Ok(()),
        Some(_) if !history.commits.contains_key(&xid) => "its COMMIT is being forced",
        None if history.is_current(xid) => "it is not decided",
        _ if history.lineage() != Some(xid.lineage) => "it is of another log",
        _ if !history
            .starts
            .iter()
            .any(|(log, start)| *log == xid.lineage && xid.is_of_start(*start)) =>
        {
            "its start was never durable"
        }
        _ if history.suspect => "the log lost its tail",
        _ if history.is_unreadable(xid) => "its record is damaged or lost",
        _ => return Ok(()),
    };
    bail!("ABORT of {xid}, although {why_not}")
}
