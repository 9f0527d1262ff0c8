//! Compares a database with the coordinator's commits before each session, and decides what the session's first
//! message, Hello, promises (A12, A15).
//!
//! In every snapshot of an intact database, a committed branch is prepared, has committed its *proof* row, or is below
//! the stored *low-water mark*, a place in the order of attempts. A restore takes the mark back together with the data,
//! so the mark says where the comparison must begin.
//!
//! The comparison is a fixed sequence of questions, so it is a function over [`Sources`] and not a part of the machine.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use covenant_rules::{Floor, Lineage, Xid};

use crate::branch::{BranchId, Marks};

/// The most missing commits in one report. The newest are kept, because callers may still repeat those.
const MAX_MISSING: usize = 50_000;

/// A commit that the database must have.
#[derive(Clone)]
pub struct Commit {
    /// The attempt.
    pub xid: Xid,
    /// Its branches in this database.
    pub branches: Vec<BranchId>,
    /// Whether an operator has corrected the data after its loss. It must not be committed then.
    pub is_settled: bool,
}

/// A part of the coordinator's commits, oldest first.
#[derive(Clone)]
pub struct Page {
    /// The commits.
    pub commits: Vec<Commit>,
    /// The attempt after which the next page begins, if there is one.
    pub next: Option<Xid>,
}

/// What the database lacks.
pub struct Report {
    /// The stored low-water mark for the coordinator's own log.
    pub low_water: Floor,
    /// The commits with a branch that is gone, oldest first.
    pub missing: Vec<Xid>,
    /// The oldest missing commit, if the list had no room for it.
    pub first_omitted: Option<Xid>,
    /// Whether the highest acknowledged attempt is missing.
    pub lacks_newest: bool,
}

/// A request to the database or to the coordinator that is under way.
pub trait Pending<T, E>: Future<Output = Result<T, E>> + Send {}

impl<T, E, F: Future<Output = Result<T, E>> + Send> Pending<T, E> for F {}

/// The database and the coordinator, which answer the questions of an inventory. Each answer is newer than its question.
pub trait Sources<E> {
    /// Reads the database's low-water mark for this log, if it has stored one.
    fn low_water(&mut self, log: Lineage) -> impl Pending<Option<Floor>, E>;
    /// Says for each branch whether it is prepared and, if so, whether the agent may finish it.
    fn prepared(&mut self, branches: &[BranchId]) -> impl Pending<Vec<Option<bool>>, E>;
    /// Commits a prepared branch.
    fn commit(&mut self, branch: &BranchId) -> impl Pending<(), E>;
    /// Says for each branch whether it has a proof, and reads the log's marks in the same snapshot.
    fn proofs(&mut self, log: Lineage, branches: &[BranchId]) -> impl Pending<(Vec<bool>, Marks), E>;
    /// Says whether the database has any proof of this log.
    fn has_any_proof(&mut self, log: Lineage) -> impl Pending<bool, E>;
    /// Asks the coordinator for a log's commits at or above a mark.
    fn commits(&mut self, log: Lineage, mark: Option<Floor>, after: Option<Xid>) -> impl Pending<Page, E>;
    /// Asks the coordinator for the branches of a commit. `None` if its outcome has expired.
    fn committed_branches(&mut self, xid: Xid) -> impl Pending<Option<Vec<BranchId>>, E>;
    /// Has the coordinator store the losses, and say whether the database is an old copy.
    fn report(&mut self, report: Report) -> impl Pending<bool, E>;
}

/// What the comparison says about the database.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Found {
    /// It has every commit that it acknowledged, or the coordinator's list explains the rest.
    Accounted,
    /// It has the newest commit that it acknowledged, or another database holds the name. No more is known.
    HasNewest,
    /// It must not be used before an operator has accepted it.
    OldCopy,
}

impl Found {
    /// The `promised` mark for Hello, which the coordinator refuses unless it is above the `acknowledged` attempt. The
    /// `stored` mark alone would mislead: it is raised ahead in steps, so an old copy may have it, and a replica with
    /// all commits may not.
    #[must_use]
    pub fn promised(self, stored: Floor, acknowledged: Option<Xid>) -> Floor {
        match (self, acknowledged) {
            (Self::OldCopy, _) => Floor::default(),
            (Self::Accounted, Some(xid)) => stored.max(Floor::above(xid)),
            (Self::Accounted | Self::HasNewest, _) => stored,
        }
    }
}

/// What an agent knows before it compares.
pub struct Inventory<'a> {
    /// The lineage of the coordinator's log.
    pub log: Lineage,
    /// The lineages from whose backups that log was restored.
    pub former: &'a [Lineage],
    /// The highest attempt that the holder of the agent's name has acknowledged.
    pub acknowledged: Option<Xid>,
    /// The database's low-water mark for the coordinator's own log.
    pub low_water: Floor,
}

impl Inventory<'_> {
    /// Compares, commits what is still prepared, and reports the rest.
    ///
    /// # Errors
    /// The first error of the sources. The inventory may be repeated from its beginning.
    pub async fn take<E>(&self, sources: &mut impl Sources<E>) -> Result<Found, E> {
        self.take_noting(sources, &mut Vec::new()).await
    }

    /// As [`Inventory::take`]. It adds the proofs that it has found to `proven`, so that they can be checked again
    /// later.
    pub(crate) async fn take_noting<E>(
        &self,
        sources: &mut impl Sources<E>,
        proven: &mut Vec<(BranchId, Xid)>,
    ) -> Result<Found, E> {
        // A database that has a mark for this log was compared with the former logs before it got that mark.
        let is_new = self.low_water == Floor::default();
        let mut logs = Vec::from_iter(self.former.iter().rev().copied().filter(|_| is_new));
        logs.push(self.log);
        let (mut missing, mut first_omitted) = (VecDeque::new(), None);
        for log in logs {
            let (mark, mut after) = (sources.low_water(log).await?, None);
            loop {
                let page = sources.commits(log, mark, after).await?;
                missing.extend(lacking(sources, log, &page.commits, proven).await?);
                let omitted = missing.drain(..missing.len().saturating_sub(MAX_MISSING)).next();
                (first_omitted, after) = (first_omitted.or(omitted), page.next);
                if after.is_none() {
                    break;
                }
            }
        }
        let lacks_newest = self.lacks_newest(sources).await?;
        let report = Report {
            low_water: self.low_water,
            missing: missing.into(),
            first_omitted,
            lacks_newest,
        };
        Ok(match sources.report(report).await? {
            true => Found::OldCopy,
            false if !lacks_newest => Found::Accounted,
            // The name is another database's, whose acknowledgements say nothing about this one.
            false => Found::HasNewest,
        })
    }

    /// Whether the highest acknowledged attempt is missing. This needs no list of commits, nor even its outcome.
    async fn lacks_newest<E>(&self, sources: &mut impl Sources<E>) -> Result<bool, E> {
        let Some(xid) = self.acknowledged.filter(|xid| !xid.is_below(self.low_water)) else {
            return Ok(false);
        };
        let branches = sources.committed_branches(xid).await?;
        let has_proofs = match branches {
            Some(branches) => !sources.proofs(self.log, &branches).await?.0.contains(&false),
            // The outcome has expired. An intact database has not deleted that proof, so it has at least one.
            None => sources.has_any_proof(self.log).await?,
        };
        // A statement of an earlier session may have deleted the proofs meanwhile.
        let mark = sources.low_water(self.log).await?;
        Ok(!has_proofs && !mark.is_some_and(|mark| xid.is_below(mark)))
    }
}

/// Commits the branches that are still prepared, as on a replica that has only the PREPARE. Returns the attempts with a
/// branch that is gone.
async fn lacking<E>(
    sources: &mut impl Sources<E>,
    log: Lineage,
    commits: &[Commit],
    found: &mut Vec<(BranchId, Xid)>,
) -> Result<Vec<Xid>, E> {
    let (mut owners, mut branches) = (Vec::new(), Vec::new());
    for commit in commits {
        branches.extend_from_slice(&commit.branches);
        owners.resize(branches.len(), commit);
    }
    if branches.is_empty() {
        return Ok(Vec::new());
    }
    // The proofs are read last, because another session may be committing a branch now.
    let mut prepared = sources.prepared(&branches).await?;
    for (at, branch) in branches.iter().enumerate() {
        if prepared[at] == Some(true) && !owners[at].is_settled {
            sources.commit(branch).await?;
        }
    }
    // The database may have lost a branch since it was listed, and the commit's OK is no evidence.
    if prepared.contains(&Some(true)) {
        prepared = sources.prepared(&branches).await?;
    }
    let (proven, marks) = sources.proofs(log, &branches).await?;
    let kept = (0..branches.len()).filter(|at| proven[*at]);
    found.extend(kept.map(|at| (branches[at].clone(), owners[at].xid)));
    let gone = (0..branches.len()).filter(|at| prepared[*at].is_none() && !proven[*at]);
    let mut gone = Vec::from_iter(gone.map(|at| owners[at].xid));
    gone.retain(|xid| !xid.is_below(marks.low_water));
    gone.dedup();
    Ok(gone)
}
