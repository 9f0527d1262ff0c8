//! Decides when a *proof*, the row that a branch commits with its work, may be deleted (A10).
//!
//! If the log is lost, a proof is all that shows that a transaction committed. So it stays while any other branch of
//! that transaction may still be prepared. In its place, the database stores the other databases as its *partners*.

use std::collections::BTreeMap;

use covenant_agent::progress::{Fate, Partner, Release};
use covenant_agent::xa::Tag;
use covenant_agent::{BranchId, Verdict};
use covenant_rules::coordinator::{BranchView, State, View};
use covenant_rules::{Floor, Lineage, Name, UnixMillis, is_branch_list};

use crate::machine::{Facts, LossMachine};

/// How long after the decision a proof waits for a partner to store its mark. Without that wait, a lost log would cast
/// doubt on whichever database had swept a moment later. Its end loses no evidence.
const PARTNER_WAIT_MS: UnixMillis = 10_000;

/// A proof that is still kept for an XA resource this long after the decision waits for an application that has
/// stopped.
const RESOURCE_WAIT_MS: UnixMillis = 5_000;

impl LossMachine {
    /// Says which proofs of the database `name` may be deleted, and which partners it must store in the same
    /// transaction. It has stored that it has every commit below `low_water`. Each proof comes with its transaction, if
    /// the log has that.
    pub fn release(
        &mut self,
        facts: Facts<'_>,
        name: &Name,
        low_water: Floor,
        proofs: &[(BranchId, Option<View>)],
    ) -> Release {
        self.database(facts, name).low_water = low_water;
        let (mut fates, mut partners) = (Vec::new(), BTreeMap::<_, Partner>::new());
        let (listed, mut marks) = (self.scans.listed(), BTreeMap::new());
        for (branch, view) in proofs {
            let verdict = view
                .as_ref()
                .map(|view| (view, Verdict::of_listed(branch, view, name)));
            let is_listed = listed.contains(branch.transaction_id.as_str());
            let Some((view, Verdict::Commit(xid))) = verdict else {
                // A log that has just replaced the agent's knows neither the commit nor its partners.
                let is_others = branch.log != facts.machine.lineage();
                fates.push(if is_listed || is_others {
                    Fate::Keep
                } else {
                    Fate::Unknown
                });
                continue;
            };
            let decided = view.decided.unwrap_or_default();
            let others = || view.branches.iter().filter(|one| one.participant != *name);
            let is_needed = others().any(|one| {
                let other = &one.participant;
                if is_resource(one) {
                    return facts.machine.is_resource(other) && !self.scans.are_after(other, decided);
                }
                let awaited = marks
                    .entry(other)
                    .or_insert_with(|| self.awaited_mark(facts, other));
                is_database(one)
                    && facts.now.abs_diff(decided) < PARTNER_WAIT_MS
                    && awaited.is_some_and(|mark| !xid.is_below(mark))
                    // A database that has lost the commit has no proof to ask about, and so never tells its mark.
                    && !facts.losses.is_settled(branch.transaction_id.as_str(), other)
            });
            let is_passed = xid.lineage == facts.machine.lineage() && xid.is_below(low_water);
            let is_finished = is_passed && view.state == Some(State::Committed);
            let commit = Partner {
                mark: Floor::above(xid),
                created: branch.created,
                decided: (decided, xid.seq),
            };
            if is_needed || is_listed || !is_finished {
                // The database notes it under its own name, so that it casts no doubt on those whose marks pass it.
                if is_finished && others().any(is_resource) && decided + RESOURCE_WAIT_MS < facts.now {
                    partners.entry(name).or_default().add(commit);
                }
                fates.push(Fate::Keep);
                continue;
            }
            fates.push(Fate::Delete);
            for one in others().filter(|one| is_database(one)) {
                partners.entry(&one.participant).or_default().add(commit);
            }
        }
        let pair = |(other, partner): (&Name, _)| (Tag::of_pair(name.as_str(), other.as_str()), partner);
        let partners = partners.into_iter().map(pair).collect();
        Release { fates, partners }
    }

    /// The mark that this database has stored. `None` if nobody may wait for it to rise, because a loss holds it back.
    fn awaited_mark(&self, facts: Facts<'_>, name: &Name) -> Option<Floor> {
        let known = self.databases.get(name);
        (!facts.losses.has_open(name)).then(|| known.map(|one| one.low_water).unwrap_or_default())
    }
}

fn is_resource(branch: &BranchView) -> bool {
    branch.lineage == Some(Lineage::RESOURCE)
}

fn is_database(branch: &BranchView) -> bool {
    !is_resource(branch) && branch.operation.0.as_deref().is_some_and(is_branch_list)
}
