//! Compares what the databases remember of a log that is lost, wholly or since a backup (A23).
//!
//! No inventory can show that a database lacks commits which the log has lost too. Only another database can: it has a
//! proof that this one lacks, or has stored a higher mark after this copy's time. Neither says which databases a
//! transaction used, so the result is a doubt, and is listed as UNKNOWN.

use std::collections::{BTreeMap, BTreeSet};

use covenant_agent::BranchId;
use covenant_proto::log::v1::LossRecord;
use covenant_proto::v1::Loss;
use covenant_rules::coordinator::Coordinator;
use covenant_rules::{Floor, Lineage, Name, TransactionId, UnixMillis};

use crate::commits::log_created;
use crate::list::{Losses, MAX_LOSSES, OLDER, REPLACED};
use crate::time::{millis, timestamp};

/// The most logs that are remembered for one database.
pub const MAX_OTHER_LOGS: usize = 16;

/// The most branches that are remembered for one database and one log.
pub const MAX_OTHER_BRANCHES: usize = 20_000;

/// The most databases that are compared.
const MAX_DATABASES: usize = 256;

/// The most transactions that are listed for one database. Its span of time covers the others.
const MAX_NAMED: usize = 1_000;

/// How far the clock of a lost coordinator may have been ahead of its successor's.
const CLOCKS_MS: UnixMillis = 60_000;

const REPLACED_DETAIL: &str = "the databases have worked with another log until this time, and this coordinator lacks its \
    outcomes and events. Start the coordinator on that log if it exists. If it is lost, or is another coordinator's, settle this entry";
const SPAN_DETAIL: &str = "the log has lost the commits of this time, and another database has newer ones than this one. If it \
    failed over or was restored, compare your own tables and correct its keys; if not, it lacks nothing";
const NAMED_DETAIL: &str = "the log has lost this commit, and this database has no trace of it; check whether the transaction used it";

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
    /// Whether a database has stored new marks between two reports.
    has_advanced: bool,
    /// Whether a database had it before it met this log. One that came later cannot be what this log has replaced.
    came_first: bool,
}

impl Log {
    fn reach(&self) -> UnixMillis {
        self.databases.values().map(Remains::reach).max().unwrap_or(0)
    }

    /// Whether it belongs to another coordinator that shares the databases.
    fn is_alive(&self, own: &OwnLog<'_>) -> bool {
        self.reach() > own.began + if self.has_advanced { 0 } else { CLOCKS_MS }
    }
}

fn id(prefix: &str, log: Lineage) -> String {
    format!("{prefix}{:016x}", log.0 >> 64)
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
        let take = |(lineage, log): (&Lineage, &mut Log)| Some((*lineage, log.databases.remove(database)?));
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

    /// Returns the records to write, in order.
    #[must_use]
    pub fn plan(&self, losses: &Losses, own: &OwnLog<'_>) -> Vec<LossRecord> {
        // A log without times was lost before the upgrade, and an operator has dealt with it.
        let used = self.logs.iter().filter(|(_, log)| {
            let mut all = log.databases.values();
            all.clone().any(|one| one.has_commits) && all.any(|one| one.stored.is_some())
        });
        let (former, foreign): (Vec<_>, Vec<_>) = used.partition(|(lineage, _)| own.former.contains(lineage));
        let (alive, dead): (Vec<_>, Vec<_>) = foreign.into_iter().partition(|(_, log)| log.is_alive(own));
        let mut changes = Vec::new();
        for (lineage, _) in alive {
            let entries = losses.with_id(id(REPLACED, *lineage));
            changes.extend(entries.filter(|one| !one.settled).map(withdrawn));
            for entry in losses.with_id(id(OLDER, *lineage)) {
                changes.extend(withdraw_doubts(losses, entry));
            }
        }
        // Each log's successor has compared the databases, so only the last one counts.
        let former = former.into_iter().max_by_key(|(_, log)| log.reach());
        let is_listed = |lineage: Lineage| losses.with_id(id(REPLACED, lineage)).next().is_some();
        let dead = dead
            .into_iter()
            .filter(|(lineage, log)| log.came_first || is_listed(**lineage));
        let dead = dead.max_by_key(|(_, log)| log.reach());
        let dead = dead.filter(|(_, log)| former.is_none_or(|(_, former)| former.reach() < log.reach()));
        if let Some((lineage, log)) = dead.filter(|(lineage, _)| !is_listed(**lineage)) {
            changes.push(open(Loss {
                id: id(REPLACED, *lineage),
                until: Some(timestamp(log.reach())),
                detail: REPLACED_DETAIL.into(),
                ..Loss::default()
            }));
        }
        if let Some((lineage, log)) = former {
            for name in log.databases.keys() {
                changes.extend(compare(losses, own, (*lineage, log), name));
            }
        }
        // The databases of a log that may still be written were read at different moments.
        if let Some((lineage, log)) = dead.filter(|(_, log)| log.reach() <= own.began) {
            // A database without marks of that log is empty or older than the log, unless it was added after the recovery.
            let is_settled = losses.with_id(id(REPLACED, *lineage)).any(|one| one.settled);
            for name in
                (self.reporters.iter()).filter(|name| !is_settled || log.databases.contains_key(*name))
            {
                changes.extend(compare(losses, own, (*lineage, log), name));
            }
        }
        changes
    }
}

/// Takes an unsettled span off the list, with the transactions that were listed beside it.
fn withdraw_doubts(losses: &Losses, span: &LossRecord) -> Vec<LossRecord> {
    let Some(Loss { database, .. }) = span.loss.as_ref().filter(|_| !span.settled) else {
        return Vec::new();
    };
    let is_named = |loss: &Loss| loss.database == *database && loss.detail == NAMED_DETAIL;
    let named = losses
        .records()
        .filter(|one| one.loss.as_ref().is_some_and(is_named));
    named.chain([span]).map(withdrawn).collect()
}

/// Compares a database with each other one only once, because the evidence changes when an operator deletes proofs. Its
/// span names those others, and is stored as settled if they showed nothing.
fn compare(
    losses: &Losses,
    own: &OwnLog<'_>,
    (lineage, log): (Lineage, &Log),
    name: &Name,
) -> Vec<LossRecord> {
    let (nothing, mut changes) = (Remains::default(), Vec::new());
    let this = log.databases.get(name).unwrap_or(&nothing);
    let mut record = LossRecord {
        settled: true,
        ..LossRecord::default()
    };
    if let Some(stored) = losses.entries.get(&(id(OLDER, lineage), name.to_string())) {
        let has_reported = |other: &String| log.databases.keys().any(|one| one.as_str() == other);
        // The agent had reached the wrong copy.
        let is_newer =
            |span: &Loss| millis(span.time) < this.stored && span.participants.iter().all(has_reported);
        match !stored.settled && stored.loss.as_ref().is_some_and(is_newer) {
            true => changes = withdraw_doubts(losses, stored),
            false => record = stored.clone(),
        }
    }
    let mut span = record.loss.take().unwrap_or_default();
    let is_new = |other: &Name| other != name && !span.participants.contains(&other.to_string());
    let others = Vec::from_iter(log.databases.iter().filter(|(other, _)| is_new(other)));
    if others.is_empty() {
        return changes;
    }
    let (mut until, mut named) = (None, BTreeMap::<_, Vec<String>>::new());
    for (other_name, other) in others {
        span.participants.push(other_name.to_string());
        until = until.max(later_mark(own, lineage, this, other));
        for branch in lacking(own, this, other) {
            until = until.max(Some(branch.created));
            let has = named.entry((branch.created, &branch.transaction_id, branch.deadline));
            has.or_default().push(other_name.to_string());
        }
    }
    let room = MAX_NAMED.min(MAX_LOSSES.saturating_sub(losses.entries.len()));
    for ((created, id, deadline), mut participants) in named.into_iter().rev().take(room) {
        participants.dedup();
        changes.push(open(Loss {
            id: id.to_string(),
            database: name.to_string(),
            time: Some(timestamp(created)),
            until: Some(timestamp(deadline)),
            participants,
            detail: NAMED_DETAIL.into(),
            ..Loss::default()
        }));
    }
    span.participants.sort();
    record.settled &= until.is_none();
    record.loss = Some(Loss {
        id: id(OLDER, lineage),
        database: name.to_string(),
        time: this.stored.map(timestamp),
        until: Some(timestamp(
            until.max(millis(span.until)).max(this.stored).unwrap_or(0),
        )),
        detail: SPAN_DETAIL.into(),
        ..span
    });
    changes.push(record);
    changes
}

/// When `other` stored a mark whose commits `this` may lack. Their proofs are deleted, so they cannot be named.
fn later_mark(own: &OwnLog<'_>, log: Lineage, this: &Remains, other: &Remains) -> Option<UnixMillis> {
    let last = Floor {
        seq: other.low_water.seq.saturating_sub(1),
        ..other.low_water
    };
    // A copy has every branch that was prepared before its time.
    let is_later = this.low_water < other.low_water && Some(this.reach()) < other.stored;
    // These began after this copy stored its mark, so each is an attempt above that mark.
    let above = this
        .proven
        .iter()
        .filter(|one| this.stored.is_some_and(|stored| one.created >= stored));
    let above = BTreeSet::from_iter(above.map(|one| &one.transaction_id)).len() as u64;
    let has_all = Floor {
        seq: this.low_water.seq.saturating_add(above),
        ..this.low_water
    } >= other.low_water;
    other
        .stored
        .filter(|_| is_later && !has_all && !(own.has_attempt)(log, last))
}

/// The commits that `other` has proofs of, and `this` may lack.
fn lacking<'a>(own: &OwnLog<'_>, this: &Remains, other: &'a Remains) -> Vec<&'a BranchId> {
    let known = BTreeSet::from_iter(
        this.proven
            .iter()
            .chain(&this.prepared)
            .map(|one| &one.transaction_id),
    );
    // The agents do not delete the proofs of a transaction at the same moment.
    let may_be_deleted = |one: &BranchId| this.low_water > other.low_water && Some(one.created) < this.stored;
    let is_lacking = |one: &&BranchId| {
        !known.contains(&one.transaction_id)
            && !may_be_deleted(one)
            && !(own.has_transaction)(&one.transaction_id)
    };
    other.proven.iter().filter(is_lacking).collect()
}

#[cfg(test)]
mod tests;
