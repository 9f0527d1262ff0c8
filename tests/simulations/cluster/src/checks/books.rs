//! Checks the ledgers: holds stay, effects happen once, and money is conserved (S8, S9, S14, S15).

use super::*;

/// S8: only a decision or an operator ends PREPARED, and the books hold exactly what the log has prepared.
#[derive(Default)]
pub(super) struct Immobility {
    commits: BTreeSet<Branch>,
    aborts: BTreeSet<Branch>,
    by_hand: BTreeSet<Branch>,
}

impl Check for Immobility {
    fn see(&mut self, history: &History, seen: &Seen<'_>) -> Result<()> {
        match *seen {
            Seen::Received(log, &ToParticipant::Commit(xid)) => drop(self.commits.insert((xid, log))),
            Seen::Received(log, &ToParticipant::Abort(xid)) => drop(self.aborts.insert((xid, log))),
            Seen::ByHand(log, xid) => drop(self.by_hand.insert((xid, log))),
            Seen::Wrote(_, log, ref record) => {
                let (allowed, xid) = match *record {
                    Shown::Committed(xid, _) => (&self.commits, xid),
                    Shown::Aborted(xid) => (&self.aborts, xid),
                    Shown::ByHand(xid, ..) => (&self.by_hand, xid),
                    _ => return Ok(()),
                };
                ensure!(allowed.contains(&(xid, log)), "{xid} ends undecided");
            }
            Seen::Replayed(who, ledger) => {
                let log = history.logs.get(&who).and_then(|logs| logs.last());
                if let Some(log) = log.filter(|log| !history.lost_logs.contains(log)) {
                    holds(history, *log, ledger)?;
                }
            }
            Seen::Stepped(log, ledger) => holds(history, log, ledger)?,
            _ => {}
        }
        Ok(())
    }
}

/// Sums debits and credits per account, over the branches of `log` that `counts` selects.
fn sums(history: &History, log: Lineage, counts: fn(&BranchTruth) -> bool) -> BTreeMap<&str, (i64, i64)> {
    let mut sums = BTreeMap::<_, (i64, i64)>::new();
    let own = history
        .branches
        .iter()
        .filter(|((_, of), it)| *of == log && counts(it));
    for (account, amount) in own.flat_map(|(_, branch)| &branch.moves) {
        let (debit, credit) = sums.entry(account.as_str()).or_default();
        *debit -= amount.min(&0);
        *credit += amount.max(&0);
    }
    sums
}

fn holds(history: &History, log: Lineage, ledger: &SimulatedLedger) -> Result<()> {
    let prepared = sums(history, log, |branch| branch.holds);
    for (name, account) in ledger.books().after(None) {
        let held = (account.pending_debit, account.pending_credit);
        let due = prepared.get(name.as_str()).copied().unwrap_or_default();
        ensure!(held == due, "{name} holds {held:?}; the log says {due:?}");
    }
    Ok(())
}

/// S9: every balance is its opening plus the effects in the log, each once.
pub(super) struct NoResurrection;

impl Check for NoResurrection {
    fn see(&mut self, history: &History, seen: &Seen<'_>) -> Result<()> {
        match *seen {
            Seen::Stepped(log, ledger) => {
                let effects = sums(history, log, BranchTruth::has_effect);
                for (name, account) in ledger.books().after(None) {
                    let (debit, credit) = effects.get(name.as_str()).copied().unwrap_or_default();
                    let (has, due) = (account.posted, history.opening(name.as_str()) - debit + credit);
                    ensure!(has == due, "{name} has {has}; the log says {due}");
                }
            }
            Seen::Wrote(.., Shown::Committed(xid, id)) => {
                let same = history.minted.get(&xid).is_none_or(|minted| minted == id);
                ensure!(same, "{xid} takes effect as {id}");
            }
            _ => {}
        }
        Ok(())
    }
}

/// S14: each ledger sums to 0, and so do an attempt's changes to customer accounts, unless there is heuristic damage.
pub(super) struct Conservation;

impl Check for Conservation {
    fn quiet(&self, cluster: &Cluster) -> Result<()> {
        let history = &cluster.history;
        for &(xid, _) in history.branches.keys() {
            let effects = history.of(xid).filter(|(_, branch)| branch.has_effect());
            let moves = effects.flat_map(|(_, branch)| &branch.moves);
            let customers = moves.filter(|(account, _)| !account.starts_with('@'));
            let sum: i64 = customers.map(|(_, amount)| amount).sum();
            let damaged = history.of(xid).any(|(log, branch)| {
                let differs = |what| (what == Decision::Commit) != history.commits(xid, log);
                branch.by_hand.is_some_and(differs) || history.lost_logs.contains(&log)
            });
            ensure!(sum == 0 || damaged || history.is_hazard(xid), "{xid} made {sum}");
        }
        for ledger in (0..cluster.participants()).filter_map(|who| cluster.ledger(who)) {
            for (currency, sum) in ledger.books().totals() {
                ensure!(sum == 0, "a ledger adds up to {sum} {currency}");
            }
        }
        Ok(())
    }
}

/// S15: at most one attempt of a transaction takes effect, heuristics apart.
#[derive(Default)]
pub(super) struct OneCommit {
    /// The attempt that committed last, per transaction and log (coordinator or participant).
    last: BTreeMap<(TransactionId, Lineage), Xid>,
}

impl Check for OneCommit {
    fn see(&mut self, history: &History, seen: &Seen<'_>) -> Result<()> {
        let mut other = |id: &TransactionId, log, xid| {
            let before = self.last.insert((id.clone(), log), xid);
            before.filter(|before| *before != xid)
        };
        match *seen {
            // An attempt that only read has no effect.
            Seen::Forced(Record::Commit(commit)) if commit.yes_voters().next().is_some() => {
                if let Some(before) = other(&commit.transaction_id, commit.xid.lineage, commit.xid) {
                    ensure!(history.by_hand(before), "a second COMMIT after {before}");
                }
            }
            Seen::Wrote(_, log, Shown::Committed(xid, id) | Shown::ByHand(xid, id, Decision::Commit)) => {
                if let Some(before) = other(id, log, xid) {
                    // A record that a crash removed had no effect.
                    let stands = history.is(before, log, BranchTruth::has_effect);
                    ensure!(!stands, "{xid} takes effect where {before} has");
                }
            }
            _ => {}
        }
        Ok(())
    }
}
