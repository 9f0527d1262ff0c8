//! Compares what the databases remember of a log that is lost, wholly or since a backup (A23).
//!
//! No inventory can show that a database lacks commits which the log has lost too. Only another database can. This file
//! decides which logs are lost, and `comparison` what follows for each database.

mod comparison;

use std::collections::{BTreeMap, BTreeSet};

use covenant_agent::BranchId;
use covenant_agent::progress::Partners;
use covenant_proto::log::v1::LossRecord;
use covenant_proto::v1::Loss;
use covenant_rules::coordinator::Coordinator;
use covenant_rules::{Floor, Lineage, Name, TransactionId, UnixMillis};

use crate::commits::log_created;
use crate::list::{Losses, OLDER, REPLACED};
use crate::time::timestamp;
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

const REPLACED_DETAIL: &str = "the databases have worked with another log until this time, and this coordinator lacks its \
    outcomes and events. Start the coordinator on that log if it exists. If it is lost, or is another coordinator's, settle this entry";

/// What a database remembers of one log.
#[derive(Clone, Debug, Default)]
pub struct Remains {
    /// Every commit below it is in this copy of the database.
    pub low_water: Floor,
    /// When the marks were last stored. Older agents do not store that.
    pub stored: Option<UnixMillis>,
    /// Whether it has acknowledged a commit.
    pub has_commits: bool,
    /// The branches with a proof.
    pub proven: BTreeSet<BranchId>,
    /// The prepared branches.
    pub prepared: BTreeSet<BranchId>,
}

impl Remains {
    /// The log was in use, and this copy of the database was the current one, at this time. A prepared branch shows
    /// neither, because libraries go on preparing with a cached answer after a coordinator has died.
    fn reach(&self) -> UnixMillis {
        let created = self.proven.iter().map(|one| one.created);
        created.chain(self.stored).max().unwrap_or(0)
    }

    /// Adds an earlier report, because an operator may have ended branches or deleted proofs since.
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

/// What else a database remembers of one log, since 0.1.5.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// From this mark on, it has stored the partners of every deleted proof. `None` if an older version stored its mark.
    pub since: Option<Floor>,
    /// What it has shared with each other database.
    pub partners: Partners,
    /// Whether a later log has closed this one.
    pub is_closed: bool,
    /// Whether its agent was told that this is another coordinator's log.
    pub is_shared: bool,
}

/// The coordinator's own log.
pub struct OwnLog<'a> {
    /// When it was created or restored.
    pub began: UnixMillis,
    /// The lineages from whose backups it was restored.
    pub former: &'a [Lineage],
    /// Whether it has an attempt of this log at or above this mark.
    pub has_attempt: &'a dyn Fn(Lineage, Floor) -> bool,
    /// Whether it has this transaction, so that an inventory compares it.
    pub has_transaction: &'a dyn Fn(&TransactionId) -> bool,
}

/// When this log was created or, if it is a restored one, when it took over.
#[must_use]
pub fn log_began(machine: &Coordinator, now: UnixMillis) -> UnixMillis {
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
    logs: BTreeMap<Lineage, Log>,
    reporters: BTreeSet<Name>,
}

#[derive(Clone, Debug, Default)]
struct Log {
    databases: BTreeMap<Name, Remains>,
    evidence: BTreeMap<Name, Evidence>,
    /// Whether a database has stored new marks between two reports.
    has_advanced: bool,
    /// Whether a database had it before it met this log. One that came later cannot be what this log has replaced.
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

    /// Whether something has committed under it, and a successor would have closed it and has not.
    fn is_open(&self) -> bool {
        let is_used = self.has_commits() && self.has_time()
            || self.databases.values().any(|one| !one.proven.is_empty())
            || self.evidence.values().any(|one| !one.partners.is_empty());
        is_used && self.evidence.values().any(|one| one.since.is_some()) && !self.is_closed()
    }

    fn reach(&self) -> UnixMillis {
        self.databases.values().map(Remains::reach).max().unwrap_or(0)
    }

    /// Whether it belongs to another coordinator that shares the databases.
    fn is_alive(&self, own: &OwnLog<'_>) -> bool {
        self.is_shared() || self.reach() > own.began + if self.has_advanced { 0 } else { CLOCKS_MS }
    }
}

fn id(prefix: &str, log: Lineage) -> String {
    format!("{prefix}{:016x}", log.0 >> 64)
}

fn is_listed(losses: &Losses, log: Lineage) -> bool {
    losses.with_id(id(REPLACED, log)).next().is_some()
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
    /// Takes the report of one database. It forgets the logs that the report leaves out.
    /// `is_first` says that the database has no marks of the coordinator's own log yet.
    pub fn note(&mut self, database: &Name, reported: Vec<(Lineage, Remains)>, is_first: bool) {
        if self.reporters.len() >= MAX_DATABASES && !self.reporters.contains(database) {
            return;
        }
        self.reporters.insert(database.clone());
        let take = |(lineage, log): (&Lineage, &mut Log)| {
            log.evidence.remove(database);
            Some((*lineage, log.databases.remove(database)?))
        };
        let mut before = BTreeMap::from_iter(self.logs.iter_mut().filter_map(take));
        for (lineage, mut remains) in reported {
            let log = self.logs.entry(lineage).or_default();
            log.came_first |= is_first;
            if let Some(earlier) = before.remove(&lineage) {
                log.has_advanced |= earlier.stored < remains.stored;
                remains.keep(earlier);
            }
            log.databases.insert(database.clone(), remains);
        }
        self.logs.retain(|_, log| !log.databases.is_empty());
    }

    /// As [`OtherLogs::note`], for a database that stores its partners.
    pub(crate) fn note_evidence(
        &mut self,
        database: &Name,
        reported: Vec<(Lineage, Remains, Evidence)>,
        is_first: bool,
    ) {
        // This may be another copy than the one that reported before.
        for log in self.logs.values_mut().filter(|_| is_first) {
            log.databases.remove(database);
        }
        let split = |(log, remains, evidence)| ((log, remains), (log, evidence));
        let (remains, evidence): (_, Vec<_>) = reported.into_iter().map(split).unzip();
        self.note(database, remains, is_first);
        for (lineage, evidence) in evidence {
            if let Some(log) = self
                .logs
                .get_mut(&lineage)
                .filter(|log| log.databases.contains_key(database))
            {
                log.evidence.insert(database.clone(), evidence);
            }
        }
    }

    /// Whether an agent was told that this is another coordinator's log.
    pub(crate) fn is_shared(&self, log: Lineage) -> bool {
        self.logs.get(&log).is_some_and(Log::is_shared)
    }

    /// The logs that this one has replaced, and of which nothing waits for an operator.
    pub(crate) fn closed(&self, losses: &Losses, former: &[Lineage]) -> Vec<Lineage> {
        let is_closed = |log: &Lineage| {
            let entries = [REPLACED, OLDER].map(|prefix| losses.with_id(id(prefix, *log)));
            (former.contains(log) || is_listed(losses, *log))
                && entries.into_iter().flatten().all(|one| one.settled)
        };
        self.logs.keys().copied().filter(is_closed).collect()
    }

    /// Returns the records to write, in order.
    #[must_use]
    pub fn plan(&self, losses: &Losses, own: &OwnLog<'_>) -> Vec<LossRecord> {
        self.plan_after(losses, own, own.has_attempt, None, &mut Compared::default())
    }

    /// `has_commit` says whether the log has exactly this attempt. `reporter` has just reported, and says whether it
    /// has met this log for the first time. `compared` spares the pairs that its report cannot have changed.
    pub(crate) fn plan_after(
        &self,
        losses: &Losses,
        own: &OwnLog<'_>,
        has_commit: &dyn Fn(Lineage, Floor) -> bool,
        reporter: Option<(&Name, bool)>,
        compared: &mut Compared,
    ) -> Vec<LossRecord> {
        let (lost, cleared) = self.sort(losses, own);
        let (mut changes, mut before) = (Vec::new(), std::mem::take(compared));
        for (lineage, _) in cleared {
            let entries = losses.with_id(id(REPLACED, lineage));
            changes.extend(entries.filter(|one| !one.settled).map(withdrawn));
            for entry in losses.with_id(id(OLDER, lineage)) {
                changes.extend(withdraw_doubts(losses, entry));
            }
        }
        for (lineage, log) in lost {
            let is_former = own.former.contains(&lineage);
            if !is_former && log.has_commits() && !is_listed(losses, lineage) {
                changes.push(open(Loss {
                    id: id(REPLACED, lineage),
                    until: Some(timestamp(log.reach())),
                    detail: REPLACED_DETAIL.into(),
                    ..Loss::default()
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
                comparison.run(&self.reporters, reporter, (&mut before, compared), &mut changes);
            }
        }
        changes
    }

    /// The logs that this one may have replaced, and those that are other coordinators' concern.
    fn sort(&self, losses: &Losses, own: &OwnLog<'_>) -> (Vec<Entry<'_>>, Vec<Entry<'_>>) {
        let all = self.logs.iter().map(|(lineage, log)| (*lineage, log));
        let (former, foreign): (Vec<_>, Vec<_>) = all.partition(|(lineage, _)| own.former.contains(lineage));
        // A log that another coordinator has closed is that one's past.
        let has_neighbour = foreign.iter().any(|(_, log)| log.is_alive(own));
        let is_settled = |lineage| losses.with_id(id(REPLACED, lineage)).any(|one| one.settled);
        let is_others = |(lineage, log): &Entry<'_>| {
            log.is_alive(own) || has_neighbour && log.is_closed() && !is_settled(*lineage)
        };
        let (cleared, mut dead): (Vec<_>, Vec<_>) = foreign.into_iter().partition(is_others);
        dead.retain(|(lineage, log)| log.came_first || is_listed(losses, *lineage) || !log.has_commits());
        // An older version closes no log, so each is taken to be closed by the next. One without times was lost before
        // the upgrade.
        let last = |logs: &[Entry<'_>]| {
            let used = logs.iter().filter(|(_, log)| log.has_commits() && log.has_time());
            used.map(|(lineage, log)| (log.reach(), *lineage)).max()
        };
        let last = [last(&former), last(&dead).max(last(&former))].map(|one| Some(one?.1));
        let is_lost = |(lineage, log): &Entry<'_>| last.contains(&Some(*lineage)) || log.is_open();
        (former.into_iter().chain(dead).filter(is_lost).collect(), cleared)
    }
}

#[cfg(test)]
mod tests;
