//! Checks that nothing is sent before its record is durable, and that no identity is used twice (S5, S12, S13).

use super::*;

/// S5: each message and answer follows the force that section 2 asks for.
pub(super) struct SendAfterForce;

impl Check for SendAfterForce {
    fn see(&mut self, history: &History, seen: &Seen<'_>) -> Result<()> {
        match *seen {
            Seen::Sent(who, _, message) => {
                let durable = match *message {
                    ToParticipant::Prepare { xid, .. } if xid.presumes_commit() => {
                        history.collected.contains(&xid)
                    }
                    ToParticipant::Commit(xid) => history.commits.contains_key(&xid),
                    ToParticipant::Forget(xid) => history.forgets.contains(&(xid, name_of(who))),
                    ToParticipant::ReportRecorded(xid) => {
                        history.heuristics.contains_key(&(xid, name_of(who)))
                    }
                    _ => true,
                };
                ensure!(durable, "{} left before its force", history.down(message));
            }
            Seen::Said(_, log, message) => {
                let durable = match *message {
                    ToCoordinator::Vote(xid, Vote::Yes) => history.is(xid, log, |it| it.prepared),
                    ToCoordinator::Ack(xid) if xid.presumes_commit() => {
                        !history.is(xid, log, BranchTruth::may_ask)
                    }
                    // Below the low-water mark a forgotten branch is acknowledged as well (P8).
                    ToCoordinator::Ack(xid) => {
                        history.is(xid, log, |it| it.committed_durably || it.forgotten_durably)
                    }
                    ToCoordinator::Report(xid, _) => history.is(xid, log, |it| it.by_hand_durably),
                    ToCoordinator::ForgetAck(xid) => {
                        !history.is(xid, log, |it| it.by_hand.is_some() && !it.forgotten_durably)
                    }
                    _ => true,
                };
                ensure!(durable, "{} left before its force", history.up(message));
            }
            Seen::Told(view) => {
                let durable = match (view.outcome, view.xid) {
                    (OutcomeKind::Committed, Some(xid)) => history.commits.contains_key(&xid),
                    (OutcomeKind::Aborted, Some(xid)) => history.aborts.contains_key(&xid),
                    _ => true,
                };
                ensure!(durable, "told before its force: {}", crate::show::view(view));
            }
            _ => {}
        }
        Ok(())
    }
}

/// S12: incarnations only rise, xids are unique, a foreign xid gets no decision, and a replaced session is ignored.
#[derive(Default)]
pub(super) struct Identity {
    /// The highest durable start of each log.
    starts: BTreeMap<Option<Lineage>, u64>,
    operations: BTreeMap<(Xid, usize), std::sync::Arc<[u8]>>,
}

impl Check for Identity {
    fn see(&mut self, history: &History, seen: &Seen<'_>) -> Result<()> {
        let mut started = |log, counter| {
            let before = self.starts.insert(log, counter);
            ensure!(before < Some(counter), "start {counter} follows {before:?}");
            Ok(())
        };
        match *seen {
            Seen::Forced(Record::Incarnation(start)) => started(history.lineage(), start.counter)?,
            Seen::WroteDurably(log, Shown::Incarnation(start)) => started(Some(log), start.counter)?,
            Seen::Sent(who, _, message) => match message {
                ToParticipant::Prepare {
                    xid,
                    transaction_id,
                    operation,
                    ..
                } => {
                    let is_own = history
                        .deposed
                        .map_or(history.is_current(*xid), |old| xid.is_of_start(old));
                    ensure!(is_own, "PREPARE of {xid}, of another start");
                    let first = self.operations.entry((*xid, who)).or_insert(operation.clone());
                    let same = history.minted[xid] == *transaction_id && first == operation;
                    ensure!(same, "{xid} is also {transaction_id}");
                }
                ToParticipant::Commit(xid) | ToParticipant::Abort(xid) => {
                    let own = history.lineage() == Some(xid.lineage);
                    ensure!(own, "a decision of {xid}, an attempt of another log");
                }
                _ => {}
            },
            Seen::HeardReplaced(effects) => ensure!(effects == 0, "a replaced session was heard"),
            _ => {}
        }
        Ok(())
    }
}

/// S13: after a failed force, that process sends and writes nothing.
#[derive(Default)]
pub(super) struct ForceFailure {
    failed: BTreeSet<Node>,
}

impl Check for ForceFailure {
    fn see(&mut self, history: &History, seen: &Seen<'_>) -> Result<()> {
        let node = match *seen {
            // The deposed owner is not the process whose force failed.
            _ if history.deposed.is_some() => return Ok(()),
            Seen::Replayed(who, _) | Seen::Said(who, ..) | Seen::Wrote(who, ..) => Node::Participant(who),
            _ => Node::Coordinator,
        };
        match *seen {
            Seen::ForceFailed(node) => drop(self.failed.insert(node)),
            Seen::CoordinatorStarted(..) | Seen::Replayed(..) => drop(self.failed.remove(&node)),
            Seen::Sent(..) | Seen::Told(_) | Seen::Appended(_) | Seen::Said(..) | Seen::Wrote(..) => {
                ensure!(!self.failed.contains(&node), "{node} outlives a failed force");
            }
            _ => {}
        }
        Ok(())
    }
}
