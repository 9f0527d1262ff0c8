//! Checks that everything ends once the faults have ended, and that nothing is kept for ever (L1 to L4).

use super::*;

/// L1: every transaction gets a durable decision.
pub(super) fn leaves_preparing(cluster: &Cluster) -> Result<()> {
    for view in cluster.coordinator().context("c is down")?.running_after(None) {
        if let Some(state @ (State::Preparing | State::Deciding | State::Aborting)) = view.state {
            bail!("{} stays {state:?}", view.transaction_id);
        }
    }
    Ok(())
}

/// L2: no branch stays in doubt or keeps its hold.
pub(super) fn doubt_ends(cluster: &Cluster) -> Result<()> {
    for who in 0..cluster.participants() {
        let ledger = cluster.ledger(who).context("a participant is down")?;
        let held = ledger.prepared().map(|(xid, _)| xid);
        if let Some(xid) = held.chain(cluster.in_doubt(who)).next() {
            bail!("{xid} stays in doubt at {}", name_of(who));
        }
    }
    Ok(())
}

/// L3: every transaction reaches END, every heuristic is forgotten, and every caller is told.
pub(super) fn reaches_end(cluster: &Cluster) -> Result<()> {
    let machine = cluster.coordinator().context("c is down")?;
    if let Some(view) = machine.running_after(None).next() {
        bail!("{} stays {:?}", view.transaction_id, view.state);
    }
    if let Some((xid, name)) = machine.durable_state().heuristics.keys().next() {
        bail!("the heuristic of {xid} at {name} stays");
    }
    for caller in &cluster.callers {
        let id = &caller.transaction.transaction_id;
        ensure!(caller.heard_healed, "nobody tells the caller of {id}");
    }
    Ok(())
}

/// Every participant has rejoined and the cluster is idle. L1 to L4 would miss a locked-out participant that owes
/// nothing.
pub(super) fn convergence(cluster: &Cluster) -> Result<()> {
    cluster.unrest().map_or(Ok(()), |what| bail!(what))
}

/// L4: the fold keeps nothing finished, and a participant keeps no branch below its low-water mark. A participant's log keeps
/// tombstones only while they are too few to justify a FLOOR record.
#[derive(Default)]
pub(super) struct Bounded {
    /// The number of tombstones in each participant log that are not below its last FLOOR record.
    too_young: BTreeMap<Lineage, usize>,
}

impl Check for Bounded {
    fn see(&mut self, history: &History, seen: &Seen<'_>) -> Result<()> {
        if let Seen::Wrote(_, log, Shown::Floor(of, floor)) = *seen {
            let above = history.branches.iter().filter(|((xid, own), it)| {
                *own == log && xid.lineage == of && !xid.is_below(floor) && (it.committed || it.forgotten)
            });
            self.too_young.insert(log, above.count());
        }
        Ok(())
    }

    fn quiet(&self, cluster: &Cluster) -> Result<()> {
        let history = &cluster.history;
        let coordinator = cluster.coordinator.process.as_ref().context("c is down")?;
        if let Some((xid, _)) = coordinator.machine.durable_state().open.iter().next() {
            bail!("{xid} is finished and not archived");
        }
        let (retained, most) = (
            coordinator.archive.by_xid.len(),
            history.limits.max_retained_outcomes,
        );
        ensure!(retained as u64 <= most, "{retained} outcomes are retained");
        for participant in &cluster.participants {
            let process = participant.process.as_ref().context("a ledger is down")?;
            let (log, machine) = (process.lineage, process.machine.as_ref().context("not started")?);
            // A lost coordinator log sends no more low-water marks.
            let stays = |xid: &Xid| {
                history.lineage() != Some(xid.lineage) || !xid.is_below(machine.floor(xid.lineage))
            };
            let all = history.branches.keys();
            let due = all.filter(|(xid, of)| *of == log && stays(xid)).count();
            ensure!(machine.branches() <= due, "more than {due} branches are kept");
            // An attempt that an operator commits after its record was lost may already be below the low-water mark.
            let resolved = history.resolved.keys();
            let late = resolved.filter(|xid| history.is(**xid, log, |it| it.committed));
            let young = self.too_young.get(&log).unwrap_or(&0);
            let most = due + cluster.setup.floor_tombstones + 1 + young + late.count();
            let kept = process.ledger.branches();
            ensure!(kept <= most, "a log keeps {kept} branches, more than {most}");
        }
        Ok(())
    }
}
