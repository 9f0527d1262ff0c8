//! Checks that nothing is forgotten too early: low-water marks, END, tombstones and heuristics (S6, S10).

use super::*;

/// S6: low-water marks only rise and never pass an attempt that may still be sent. END waits for every YES voter, and archiving
/// waits for END. Under presumed commit, neither waits for a commit, and SETTLED waits for every abort.
#[derive(Default)]
pub(super) struct ForgetRule {
    /// The highest low-water mark that this start, or an old owner, sent to each participant log.
    sent: BTreeMap<(Lineage, Option<covenant_rules::Incarnation>), Floor>,
    retention: retention::Retention,
}

impl Check for ForgetRule {
    fn see(&mut self, history: &History, seen: &Seen<'_>) -> Result<()> {
        self.retention.see(history, seen)?;
        let below = |xid: Xid, floor: Option<&Floor>| floor.is_some_and(|floor| xid.is_below(*floor));
        match *seen {
            // After a crash, an acknowledged COMMIT without END is sent again, even below the low-water mark (P8).
            Seen::CoordinatorStarted(..) => self.sent.clear(),
            Seen::FloorSent(who, log, floor) => {
                let before = self.sent.insert((log, history.deposed), floor);
                ensure!(before <= Some(floor), "{before:?} falls to {floor:?}");
                for (&xid, outcome) in &history.commits {
                    let passed =
                        history.lineage() == Some(xid.lineage) && xid.is_below(floor) && names(outcome, log);
                    if passed
                        && !xid.presumes_commit()
                        && history.is(xid, log, |it| !it.committed_durably && !it.by_hand_durably)
                    {
                        let given_up =
                            history.is_unreadable(xid) || history.forgets.contains(&(xid, name_of(who)));
                        ensure!(given_up, "the floor passed {xid}, which is still owed");
                    }
                }
            }
            Seen::Sent(_, log, &ToParticipant::Prepare { xid, .. })
                if below(xid, self.sent.get(&(log, history.deposed))) =>
            {
                bail!("PREPARE of {xid} below the floor")
            }
            Seen::Wrote(_, log, Shown::Prepared(xid, ..)) => {
                let floor = history.floors.get(&(log, xid.lineage));
                ensure!(!below(xid, floor), "{xid} is prepared below the floor");
            }
            Seen::Said(_, log, &ToCoordinator::LostState(xid)) => {
                let committed = history.is(xid, log, |it| it.committed_durably);
                ensure!(!committed, "the tombstone of {xid} went too early");
            }
            Seen::Appended(&Record::Settled(xid)) => {
                let mut asks = history.of(xid).filter(|(_, branch)| branch.may_ask());
                ensure!(
                    asks.next().is_none(),
                    "{xid} is settled, and a branch may still ask"
                );
            }
            Seen::Appended(&Record::End(xid)) if !xid.presumes_commit() => {
                let commit = history.commits.get(&xid).context("END without COMMIT")?;
                for (name, log) in commit.yes_voters() {
                    let key = (xid, name.clone());
                    let hazard = matches!(history.heuristics.get(&key), Some((_, Heuristic::Hazard)));
                    let done = history.is(xid, log, |it| it.committed_durably || it.by_hand_durably)
                        || hazard && history.forgets.contains(&key);
                    ensure!(done, "END of {xid}, and {name} has not committed");
                }
            }
            Seen::Archived(outcome) if outcome.aborted.is_none() && !history.ended.contains(&outcome.xid) => {
                bail!("COMMIT of {} leaves the log without END", outcome.xid)
            }
            _ => {}
        }
        Ok(())
    }
}

/// S10: a branch that contradicts the decision has a durable record until an operator's FORGET.
#[derive(Default)]
pub(super) struct HeuristicAccounting {
    told_to_forget: BTreeSet<Branch>,
}

impl Check for HeuristicAccounting {
    fn see(&mut self, history: &History, seen: &Seen<'_>) -> Result<()> {
        match *seen {
            Seen::Appended(&Record::End(xid))
                if history.commits.contains_key(&xid) && !xid.presumes_commit() =>
            {
                for (name, log) in history.commits[&xid].yes_voters() {
                    let key = (xid, name.clone());
                    let waits = history.heuristics.get(&key).is_some_and(|(of, _)| *of == log)
                        && history.is(xid, log, |it| it.by_hand_durably && !it.forgotten_durably);
                    let gone = history.lost_logs.contains(&log) && history.forgets.contains(&key);
                    ensure!(!waits || gone, "END of {xid} before {name} has forgotten");
                }
            }
            Seen::Appended(Record::Forget { xid, participant, by }) if by.is_none() => {
                let harmless = match history.heuristics.get(&(*xid, participant.clone())) {
                    Some(&(log, Heuristic::Commit)) => history.commits(*xid, log),
                    Some(&(log, Heuristic::Abort)) => !history.commits(*xid, log),
                    _ => false,
                };
                ensure!(harmless, "damage of {xid} is forgotten without an operator");
            }
            Seen::Received(log, &ToParticipant::Forget(xid)) => drop(self.told_to_forget.insert((xid, log))),
            Seen::Wrote(_, log, Shown::Forgotten(xid)) if !self.told_to_forget.contains(&(xid, log)) => {
                bail!("{xid} is forgotten, and nobody said so")
            }
            _ => {}
        }
        Ok(())
    }

    fn quiet(&self, cluster: &Cluster) -> Result<()> {
        let history = &cluster.history;
        for (&(xid, log), branch) in &history.branches {
            let differs = |what| (what == Decision::Commit) != history.commits(xid, log);
            let gone = history.lost_logs.contains(&log) || history.lineage() != Some(xid.lineage);
            if branch.by_hand_durably && branch.by_hand.is_some_and(differs) && !gone {
                let key = (xid, history.name(log).context("a log of nobody")?);
                ensure!(history.heuristics.contains_key(&key), "damage of {xid} is lost");
            }
        }
        Ok(())
    }
}
