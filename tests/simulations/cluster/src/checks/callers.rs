//! Checks that what callers are told is true and stays true (S11).

use super::*;

/// S11, heuristics apart: after COMMITTED no branch aborts, after ABORTED no attempt commits, until the id is EXPIRED.
#[derive(Default)]
pub(super) struct CallerTruth {
    told: BTreeMap<TransactionId, OutcomeKind>,
    /// Attempts reported to a caller as COMMITTED, and attempts with an aborted branch.
    committed: BTreeSet<Xid>,
    aborted: BTreeSet<Xid>,
    expired: BTreeSet<TransactionId>,
    /// Ids from a lost coordinator log. Earlier answers about them can no longer be honoured.
    orphaned: BTreeSet<TransactionId>,
}

impl Check for CallerTruth {
    fn see(&mut self, history: &History, seen: &Seen<'_>) -> Result<()> {
        match *seen {
            Seen::Told(view) if !self.orphaned.contains(&view.transaction_id) => self.told(history, view)?,
            Seen::DiskLost(Node::Coordinator) => self.orphaned.extend(history.minted.values().cloned()),
            Seen::Forced(Record::Commit(outcome)) => {
                let id = &outcome.transaction_id;
                let excused = self.expired.contains(id) || self.orphaned.contains(id);
                let aborted = self.told.get(id) == Some(&OutcomeKind::Aborted);
                ensure!(excused || !aborted, "{id} was told ABORTED and commits");
            }
            Seen::Wrote(_, log, Shown::Aborted(xid)) => {
                self.aborted.insert(xid);
                let named = history.commits(xid, log) || !history.commits.contains_key(&xid);
                let broken = self.committed.contains(&xid) && named && !history.by_hand(xid);
                ensure!(!broken, "{xid} was told COMMITTED, and a branch aborts");
            }
            _ => {}
        }
        Ok(())
    }
}

impl CallerTruth {
    fn told(&mut self, history: &History, view: &View) -> Result<()> {
        use OutcomeKind::{Aborted, Committed, Expired, NotFound};
        let (id, now) = (&view.transaction_id, view.outcome);
        if matches!(now, Committed | Aborted | NotFound) && !self.expired.contains(id) {
            let before = self.told.get(id).copied().unwrap_or(now);
            ensure!(before == now, "{id} was told {before:?} and is told {now:?}");
            let commits = history.commits.values().any(|one| one.transaction_id == *id);
            ensure!(now == Committed || !commits, "{id} committed, and is {now:?}");
        }
        match now {
            Committed | Aborted => drop(self.told.insert(id.clone(), now)),
            Expired => drop(self.expired.insert(id.clone())),
            _ => {}
        }
        if let (Committed, Some(xid)) = (now, view.xid) {
            self.committed.insert(xid);
            let broken = self.aborted.contains(&xid) && !history.by_hand(xid);
            ensure!(!broken, "{id} is told COMMITTED, and a branch of it aborted");
        }
        Ok(())
    }
}
