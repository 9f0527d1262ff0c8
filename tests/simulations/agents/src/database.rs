//! Simulates a database with prepared transactions, including the ways in which real ones lose them.

use std::collections::BTreeMap;

use covenant_agent::progress::{Coverage, Partners, Row};
use covenant_agent::{BranchId, Marks};
use covenant_rules::{Decision, Incarnation, Lineage, Lsn, Noted, UnixMillis};

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum State {
    Prepared,
    /// MariaDB answered OK to a commit that did nothing. The branch is not listed until the server restarts.
    Hidden,
    Committed,
    RolledBack,
    /// The database went back to a state without it.
    Lost,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Branch {
    pub(crate) state: State,
    pub(crate) has_proof: bool,
    /// Whether it has ever been committed. A failover can make it prepared again.
    pub(crate) was_committed: bool,
    /// Whether an administrator finished it.
    pub(crate) is_manual: bool,
    /// Whether the database has ever hidden it, lost it, or taken back its end.
    pub(crate) was_disturbed: bool,
    /// Whether this copy has what an operator did about its loss.
    pub(crate) is_corrected: bool,
    pub(crate) was_settled: bool,
}

/// What the table of marks has for one log, besides the two marks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Rows {
    pub(crate) incarnation: Option<Incarnation>,
    pub(crate) position: Lsn,
    pub(crate) stored: Option<UnixMillis>,
    pub(crate) coverage: Coverage,
    pub(crate) partners: Partners,
    /// What `stored` was when the log was closed.
    pub(crate) closed_at: Option<Option<UnixMillis>>,
}

/// Only branches that were prepared are here.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Database {
    pub(crate) branches: BTreeMap<BranchId, Branch>,
    pub(crate) marks: BTreeMap<Lineage, Marks>,
    pub(crate) rows: Noted<BTreeMap<Lineage, Rows>>,
    /// The last start of the agent, for each installation.
    pub(crate) incarnations: [u64; 2],
    /// The stamp of the last hold. A failover takes it back.
    pub(crate) stamp: Noted<u64>,
}

impl Database {
    pub(crate) fn marks_of(&self, log: Lineage) -> Marks {
        self.marks.get(&log).copied().unwrap_or_default()
    }

    pub(crate) fn row(&self, log: Lineage) -> Option<Row> {
        let rows = self.rows.0.get(&log)?;
        Some(Row {
            incarnation: rows.incarnation?,
            position: rows.position,
            marks: self.marks_of(log),
        })
    }

    pub(crate) fn prepare(&mut self, id: BranchId) {
        let branch = Branch {
            state: State::Prepared,
            has_proof: false,
            was_committed: false,
            is_manual: false,
            was_disturbed: false,
            is_corrected: false,
            was_settled: false,
        };
        self.branches.insert(id, branch);
    }

    /// Returns the branch if this call finished it.
    pub(crate) fn finish(&mut self, id: &BranchId, decision: Decision) -> Option<&mut Branch> {
        let branch = self
            .branches
            .get_mut(id)
            .filter(|one| one.state == State::Prepared)?;
        branch.has_proof = decision == Decision::Commit;
        branch.was_committed |= branch.has_proof;
        branch.state = if branch.has_proof {
            State::Committed
        } else {
            State::RolledBack
        };
        Some(branch)
    }

    pub(crate) fn disturb(&mut self, id: &BranchId, state: State) {
        self.stamp.0 = 0;
        if let Some(branch) = self.branches.get_mut(id) {
            (branch.state, branch.has_proof, branch.was_disturbed) = (state, false, true);
        }
    }

    /// Becomes an earlier copy of itself. A dump has no prepared transactions.
    pub(crate) fn go_back_to(&mut self, copy: &Self, keeps_prepared: bool) {
        for (id, branch) in &mut self.branches {
            let (state, has_proof) = match copy.branches.get(id) {
                Some(old) if keeps_prepared || old.state == State::Committed => (old.state, old.has_proof),
                _ => (State::Lost, false),
            };
            branch.is_corrected = copy.branches.get(id).is_some_and(|old| old.is_corrected);
            branch.was_disturbed |= state != branch.state;
            (branch.state, branch.has_proof) = (state, has_proof);
        }
        (self.marks, self.rows) = (copy.marks.clone(), copy.rows.clone());
        self.stamp.0 = copy.stamp.0;
    }

    pub(crate) fn restart(&mut self) {
        for branch in self
            .branches
            .values_mut()
            .filter(|one| one.state == State::Hidden)
        {
            branch.state = State::Prepared;
        }
    }

    pub(crate) fn prepared(&self) -> Vec<BranchId> {
        self.those(|branch| branch.state == State::Prepared)
    }

    pub(crate) fn proofs(&self) -> Vec<BranchId> {
        self.those(|branch| branch.has_proof)
    }

    pub(crate) fn those(&self, is: impl Fn(&Branch) -> bool) -> Vec<BranchId> {
        let found = self.branches.iter().filter(|(_, branch)| is(branch));
        found.map(|(id, _)| id.clone()).collect()
    }
}
