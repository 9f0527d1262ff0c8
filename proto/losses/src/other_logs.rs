//! Compares what the databases remember of a coordinator's log that is lost, wholly or since a backup (A23).
//!
//! A log is named by its *lineage*. If it lacks a commit that a database lacks too, only another database can show
//! that. This file decides which logs are lost, and `comparison` what follows for each database. Several coordinators
//! may share a database, so an unknown log is not always a lost one. A *mark* is a place in the order of a log's
//! *attempts*, its runs of two-phase commit.

mod comparison;

use std::collections::{BTreeMap, BTreeSet};

use covenant_agent::BranchId;
use covenant_agent::progress::Partners;
use covenant_proto::log::v1::LossRecord;
use covenant_proto::time::timestamp;
use covenant_proto::v1::Loss;
use covenant_rules::coordinator::Coordinator;
use covenant_rules::{Floor, Lineage, Name, TransactionId, UnixMillis};

use crate::commits::log_created;
use crate::kind::Kind;
use crate::list::Losses;
pub(crate) use comparison::Compared;
use comparison::{Comparison, withdraw_doubts};

/// The most logs that are remembered for one database.
pub const MAX_OTHER_LOGS: usize = 16;

/// The most branches that are remembered for one database and one log.
pub const MAX_OTHER_BRANCHES: usize = 20_000;

/// The most databases of a coordinator. It keeps a report of each, and compares them after a lost log.
pub const MAX_DATABASES: usize = 2_048;

/// How far the clock of a lost coordinator may have been ahead of its successor's.
const CLOCKS_MS: UnixMillis = 60_000;

/// What a database remembers of one log: its marks, and the branches that are still there.
#[derive(Clone, Debug, Default)]
pub struct Remains {
    /// Every commit below it is in this copy of the database.
    pub low_water: Floor,
    /// When its agent last stored its marks, by that log's clock. `None` if it stored no time.
    pub stored: Option<UnixMillis>,
    /// Whether it has acknowledged a commit.
    pub has_commits: bool,
    /// The branches that have committed, by the *proof* row that each one writes.
    pub proven: BTreeSet<BranchId>,
    /// The prepared branches.
    pub prepared: BTreeSet<BranchId>,
}

impl Remains {
    /// The latest time at which that log certainly worked with this copy, or 0. A prepared branch does not count,
    /// because libraries go on preparing with a cached answer after a coordinator has died.
    fn reach(&self) -> UnixMillis {
        let created = self.proven.iter().map(|one| one.created);
        created.chain(self.stored).max().unwrap_or(0)
    }

    /// Adds an earlier report of the same copy, because an operator may have ended branches or deleted proofs since.
    fn keep(&mut self, earlier: Self) {
        self.low_water = self.low_water.max(earlier.low_water);
        self.stored = self.stored.max(earlier.stored);
        self.has_commits |= earlier.has_commits;
        for (all, more) in [
            (&mut self.proven, earlier.proven),
            (&mut self.prepared, earlier.prepared),
        ] {
            let room = MAX_OTHER_BRANCHES.saturating_sub(all.len());
            all.extend(more.into_iter().take(room));
        }
    }
}

/// What else a database remembers of one log.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// The mark from which on it has stored the partners of every proof that it deleted. `None` if an agent that
    /// stores none has stored the low-water mark, so that `partners` may be incomplete.
    pub since: Option<Floor>,
    /// What it has shared with each other database.
    pub partners: Partners,
    /// Whether a later log has replaced this one, and an operator has settled all that followed from it.
    pub is_closed: bool,
    /// Whether its agent was told that this is another coordinator's log.
    pub is_shared: bool,
}

/// What one database remembers of the logs other than the coordinator's.
#[derive(Clone, Debug)]
pub struct LogsReport {
    /// Those logs. One that is left out is forgotten for this database.
    pub logs: Vec<(Lineage, Remains)>,
    /// More about each of them.
    pub evidence: BTreeMap<Lineage, Evidence>,
    /// The log that the agent believes to be the coordinator's.
    pub joining: Lineage,
    /// Whether the database has no marks of the coordinator's log yet. It may then be another copy than the one that
    /// reported before, so earlier reports must not count.
    pub is_first: bool,
}

/// The database whose report has just arrived.
#[derive(Clone, Copy)]
pub(crate) struct Reporter<'a> {
    pub(crate) name: &'a Name,
    pub(crate) is_new_copy: bool,
}

/// The coordinator's own log.
pub struct OwnLog<'a> {
    /// When it was created or restored.
    pub began: UnixMillis,
    /// The lineages from whose backups it was restored.
    pub former: &'a [Lineage],
    /// Whether the own log has any attempt of the given lineage at or above the mark.
    pub has_attempt: &'a dyn Fn(Lineage, Floor) -> bool,
    /// Whether the own log has this transaction. Each agent then looks for it before its next session.
    pub has_transaction: &'a dyn Fn(&TransactionId) -> bool,
}

/// When this log was created or, if it is a restored one, when an operator accepted it. Until then, it is `now`.
#[must_use]
pub(crate) fn log_began(machine: &Coordinator, now: UnixMillis) -> UnixMillis {
    let durable = machine.durable_state();
    match &durable.cleared {
        _ if durable.former.is_empty() => log_created(machine),
        Some(cleared) if !machine.is_suspect() => cleared.at,
        _ => now,
    }
}

/// The reports of all databases since the coordinator's start.
#[derive(Clone, Debug, Default)]
pub struct OtherLogs {
    /// Every log that the last report of some database names.
    logs: BTreeMap<Lineage, Log>,
    /// Every database that has reported, even with no log. At most [`MAX_DATABASES`].
    reporters: BTreeSet<Name>,
}

/// What the databases have reported about one log.
#[derive(Clone, Debug, Default)]
struct Log {
    databases: BTreeMap<Name, Remains>,
    evidence: BTreeMap<Name, Evidence>,
    /// Whether a database has stored new marks between two reports, so that somebody still writes this log.
    has_advanced: bool,
    /// Whether a database used it before it met the coordinator's log. If not, the coordinator's cannot have replaced
    /// it.
    came_first: bool,
}

type Entry<'a> = (Lineage, &'a Log);

impl Log {
    fn has_commits(&self) -> bool {
        self.databases.values().any(|one| one.has_commits)
    }

    fn has_time(&self) -> bool {
        self.databases.values().any(|one| one.stored.is_some())
    }

    fn is_shared(&self) -> bool {
        self.evidence.values().any(|one| one.is_shared)
    }

    fn is_closed(&self) -> bool {
        (self.databases.keys()).all(|name| self.evidence.get(name).is_some_and(|one| one.is_closed))
    }

    /// Whether something has committed under it, and it is not closed although its agents are new enough to store that.
    fn is_open(&self) -> bool {
        let is_used = self.has_commits() && self.has_time()
            || self.databases.values().any(|one| !one.proven.is_empty())
            || self.evidence.values().any(|one| !one.partners.is_empty());
        is_used && self.evidence.values().any(|one| one.since.is_some()) && !self.is_closed()
    }

    fn reach(&self) -> UnixMillis {
        self.databases.values().map(Remains::reach).max().unwrap_or(0)
    }

    /// Whether it belongs to another coordinator: an agent was told so, or it was in use after the own log began.
    fn is_alive(&self, own: &OwnLog<'_>) -> bool {
        self.is_shared() || self.reach() > own.began + if self.has_advanced { 0 } else { CLOCKS_MS }
    }
}

/// Whether the list says that this log was replaced, even if that is settled.
fn is_listed(losses: &Losses, log: Lineage) -> bool {
    losses.with_id(Kind::replaced(log).id()).next().is_some()
}

fn open(loss: Loss) -> LossRecord {
    LossRecord {
        loss: Some(loss),
        ..LossRecord::default()
    }
}

fn withdrawn(record: &LossRecord) -> LossRecord {
    LossRecord {
        withdrawn: true,
        ..record.clone()
    }
}

impl OtherLogs {
    /// Replaces a database's last report.
    pub(crate) fn take(&mut self, database: &Name, mut report: LogsReport) {
        if self.reporters.len() >= MAX_DATABASES && !self.reporters.contains(database) {
            return;
        }
        self.reporters.insert(database.clone());
        let take = |(lineage, log): (&Lineage, &mut Log)| {
            log.evidence.remove(database);
            Some((*lineage, log.databases.remove(database)?))
        };
        let mut before = BTreeMap::from_iter(self.logs.iter_mut().filter_map(take));
        if report.is_first {
            before.clear();
        }
        for (lineage, mut remains) in report.logs {
            let log = self.logs.entry(lineage).or_default();
            log.came_first |= report.is_first;
            if let Some(evidence) = report.evidence.remove(&lineage) {
                log.evidence.insert(database.clone(), evidence);
            }
            if let Some(earlier) = before.remove(&lineage) {
                log.has_advanced |= earlier.stored < remains.stored;
                remains.keep(earlier);
            }
            log.databases.insert(database.clone(), remains);
        }
        self.logs.retain(|_, log| !log.databases.is_empty());
    }

    /// Whether an agent was told that this is another coordinator's log.
    pub(crate) fn is_shared(&self, log: Lineage) -> bool {
        self.logs.get(&log).is_some_and(Log::is_shared)
    }

    /// The logs that this one has replaced, and of which nothing waits for an operator.
    pub(crate) fn closed(&self, losses: &Losses, former: &[Lineage]) -> Vec<Lineage> {
        let is_closed = |log: &Lineage| {
            let entries = [Kind::replaced(*log), Kind::behind(*log)].map(|kind| losses.with_id(kind.id()));
            (former.contains(log) || is_listed(losses, *log))
                && entries.into_iter().flatten().all(|one| one.settled)
        };
        self.logs.keys().copied().filter(is_closed).collect()
    }

    /// Compares all databases, and returns the records that bring the list of losses up to date, in order. It takes an
    /// attempt for known if the own log has that one or a later one.
    #[must_use]
    pub fn plan(&self, losses: &Losses, own: &OwnLog<'_>) -> Vec<LossRecord> {
        let has_commit = |log, place, _| (own.has_attempt)(log, place);
        self.plan_after(losses, own, &has_commit, None, &mut Compared::default())
    }

    /// As [`OtherLogs::plan`]. `has_commit` says whether the own log has exactly this attempt, decided at this time. With a `reporter`, only
    /// the pairs that its report can have changed since `compared` are compared again.
    pub(crate) fn plan_after(
        &self,
        losses: &Losses,
        own: &OwnLog<'_>,
        has_commit: &dyn Fn(Lineage, Floor, UnixMillis) -> bool,
        reporter: Option<Reporter<'_>>,
        compared: &mut Compared,
    ) -> Vec<LossRecord> {
        let (lost, not_ours) = self.sort(losses, own);
        let (mut changes, mut before) = (Vec::new(), std::mem::take(compared));
        for (lineage, _) in not_ours {
            let entries = losses.with_id(Kind::replaced(lineage).id());
            changes.extend(entries.filter(|one| !one.settled).map(withdrawn));
            for entry in losses.with_id(Kind::behind(lineage).id()) {
                changes.extend(withdraw_doubts(losses, entry));
            }
        }
        for (lineage, log) in lost {
            let is_former = own.former.contains(&lineage);
            if !is_former && log.has_commits() && !is_listed(losses, lineage) {
                changes.push(open(Loss {
                    until: Some(timestamp(log.reach())),
                    ..Kind::replaced(lineage).entry()
                }));
            }
            // The databases of a log that may still be written were read at different moments.
            if is_former || log.reach() <= own.began {
                let comparison = Comparison {
                    losses,
                    own,
                    has_commit,
                    lineage,
                    log,
                };
                let summaries =
                    comparison.run(&self.reporters, reporter, before.remove(&lineage), &mut changes);
                compared.insert(lineage, summaries);
            }
        }
        changes
    }

    /// The logs that this one has replaced and that must be compared, and then those that belong to other coordinators.
    /// Some are neither.
    fn sort(&self, losses: &Losses, own: &OwnLog<'_>) -> (Vec<Entry<'_>>, Vec<Entry<'_>>) {
        let all = self.logs.iter().map(|(lineage, log)| (*lineage, log));
        let (former, foreign): (Vec<_>, Vec<_>) = all.partition(|(lineage, _)| own.former.contains(lineage));
        // Beside another coordinator, a closed log is that one's past, unless its loss was settled here.
        let has_neighbour = foreign.iter().any(|(_, log)| log.is_alive(own));
        let is_settled = |lineage| {
            losses
                .with_id(Kind::replaced(lineage).id())
                .any(|one| one.settled)
        };
        let is_others = |(lineage, log): &Entry<'_>| {
            log.is_alive(own) || has_neighbour && log.is_closed() && !is_settled(*lineage)
        };
        let (others, mut dead): (Vec<_>, Vec<_>) = foreign.into_iter().partition(is_others);
        // A log with acknowledged commits is left alone if every database met it only after the own one.
        dead.retain(|(lineage, log)| log.came_first || is_listed(losses, *lineage) || !log.has_commits());
        // Not every agent closes logs, so the newest one always counts, and so does the newest that the own log
        // was restored from. One without times was lost before the upgrade.
        let last = |logs: &[Entry<'_>]| {
            let used = logs.iter().filter(|(_, log)| log.has_commits() && log.has_time());
            used.map(|(lineage, log)| (log.reach(), *lineage)).max()
        };
        let last = [last(&former), last(&dead).max(last(&former))].map(|one| Some(one?.1));
        let is_lost = |(lineage, log): &Entry<'_>| last.contains(&Some(*lineage)) || log.is_open();
        (former.into_iter().chain(dead).filter(is_lost).collect(), others)
    }
}

#[cfg(test)]
mod tests;
