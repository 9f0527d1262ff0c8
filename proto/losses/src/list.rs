//! Keeps the list of commits that databases have lost, until an operator has settled them (A15, A16).
//!
//! Each change is one record with the loss's whole state, so a record may be replayed twice. The list includes changes
//! that are not durable yet, and whoever makes one waits for it before answering.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};

use covenant_agent::{BranchId, Undecided, Verdict, xa};
use covenant_proto::log::v1::LossRecord;
use covenant_proto::v1::Loss;
use covenant_rules::coordinator::{Coordinator, View};
use covenant_rules::{BranchState, Floor, Name, UnixMillis};

use crate::time::{millis, timestamp};

/// The most losses that are kept, including settled ones. Every checkpoint writes them all again.
pub(crate) const MAX_LOSSES: usize = 100_000;

/// Begins the id of a span whose transactions did not fit into the list.
pub(crate) const UNLISTED: &str = "unlisted-";

/// Begins the id of a span in which a database may have lost commits together with the log.
pub(crate) const OLDER: &str = "older-";

/// Begins the id of the entry for a log that this one has replaced. It names no database.
pub(crate) const REPLACED: &str = "log-";

/// The losses of all databases, including the settled ones.
#[derive(Clone, Debug, Default)]
pub struct Losses {
    /// By id and database.
    pub(crate) entries: BTreeMap<(String, String), LossRecord>,
    /// Each database, a key that it has lost, and a transaction that used the key.
    keys: BTreeSet<[String; 3]>,
    /// For each database, the times and ids of the lost transactions that wait for an operator.
    open: BTreeMap<String, BTreeSet<(UnixMillis, String)>>,
}

pub(crate) fn place(loss: &Loss) -> (String, String) {
    (loss.id.clone(), loss.database.clone())
}

fn lost_key(record: &LossRecord) -> Option<[String; 3]> {
    let loss = record.loss.as_ref()?;
    (!record.settled && loss.key_database == loss.database)
        .then(|| [&loss.database, &loss.key, &loss.id].map(String::clone))
}

fn open_transaction(record: &LossRecord) -> Option<(UnixMillis, String)> {
    let loss = record.loss.as_ref()?;
    let time = millis(loss.time).filter(|_| !record.settled && loss.until.is_none())?;
    Some((time, loss.id.clone()))
}

/// The loss of this transaction's branches in one database.
pub fn of_view(view: &View, database: &Name) -> Loss {
    let committing = view
        .branches
        .iter()
        .filter(|one| one.state != BranchState::ReadOnly);
    let keyed = view.branches.iter().find_map(|one| {
        let key = xa::read_key(one.operation.0.as_deref()?)?;
        Some((key, one.participant.to_string()))
    });
    let (key, key_database) = keyed.unwrap_or_default();
    Loss {
        id: view.transaction_id.to_string(),
        database: database.to_string(),
        key,
        key_database,
        time: view.decided.map(timestamp),
        participants: committing.map(|one| one.participant.to_string()).collect(),
        ..Loss::default()
    }
}

impl Losses {
    /// Takes a change, whether it is new or read from the log.
    pub fn apply(&mut self, record: LossRecord) {
        let Some(loss) = &record.loss else { return };
        let before = self.entries.remove(&place(loss));
        if let Some(key) = before.as_ref().and_then(lost_key) {
            self.keys.remove(&key);
        }
        let open = self.open.entry(loss.database.clone()).or_default();
        if let Some(before) = before.as_ref().and_then(open_transaction) {
            open.remove(&before);
        }
        if !record.withdrawn {
            open.extend(open_transaction(&record));
            self.keys.extend(lost_key(&record));
            self.entries.insert(place(loss), record);
        }
    }

    /// The low-water mark that a participant is told. A database gets none while it has an unsettled loss. So the next
    /// inventory finds the loss again if this list is lost, or if a dump that lacks the correction is restored.
    #[must_use]
    pub fn low_water(&self, machine: &Coordinator, name: &Name, now: impl FnOnce() -> UnixMillis) -> Floor {
        let durable = machine.durable_state();
        // Until the first outcome has expired, the start of the log says nothing about the retention period.
        let since = Some(durable.retained_since).filter(|since| *since > durable.birth);
        let retained = || since.unwrap_or(0)..now();
        match self.holds_mark(name, retained) {
            true => Floor::default(),
            false => machine.floor(name),
        }
    }

    /// The hold ends half-way through the retention period, because proofs must be deleted before their outcomes expire.
    pub(crate) fn holds_mark(&self, name: &Name, retained: impl FnOnce() -> Range<UnixMillis>) -> bool {
        let oldest = self.open.get(name.as_str()).and_then(BTreeSet::first);
        oldest.is_some_and(|(time, _)| {
            let Range { start, end } = retained();
            *time >= start.midpoint(end)
        })
    }

    /// Whether a lost transaction of this database waits for an operator.
    #[must_use]
    pub fn has_open(&self, name: &Name) -> bool {
        self.open.get(name.as_str()).is_some_and(|open| !open.is_empty())
    }

    /// The records that a checkpoint must keep.
    pub fn records(&self) -> impl Iterator<Item = &LossRecord> {
        self.entries.values()
    }

    /// The losses that wait for an operator, from this id and database on.
    pub fn open_from(&self, from: Bound<(String, String)>) -> impl Iterator<Item = &Loss> {
        let later = self.entries.range((from, Bound::Unbounded));
        later.filter_map(|(_, one)| one.loss.as_ref().filter(|_| !one.settled))
    }

    /// The losses of one id that wait for an operator.
    pub fn open_of<'a>(&'a self, id: &'a str) -> impl Iterator<Item = &'a Loss> {
        let later = self.entries.range((id.to_owned(), String::new())..);
        let own = later.take_while(move |((other, _), _)| other == id);
        own.filter_map(|(_, one)| one.loss.as_ref().filter(|_| !one.settled))
    }

    /// The records whose ids begin like this.
    pub(crate) fn with_id(&self, prefix: String) -> impl Iterator<Item = &LossRecord> {
        let later = self.entries.range((prefix.clone(), String::new())..);
        later
            .take_while(move |((id, _), _)| id.starts_with(&prefix))
            .map(|(_, one)| one)
    }

    /// What may be done with a branch. One that comes back after its loss was settled is left to an operator.
    #[must_use]
    pub fn verdict(&self, name: &Name, branch: &BranchId, view: &View) -> Verdict {
        match Verdict::of_listed(branch, view, name) {
            Verdict::Commit(_) if self.is_settled(branch.transaction_id.as_str(), name) => {
                Verdict::Undecided(Undecided::Forgotten)
            }
            other => other,
        }
    }

    /// Whether an operator has settled this transaction's loss in this database.
    #[must_use]
    pub fn is_settled(&self, id: &str, database: &Name) -> bool {
        let found = self.entries.get(&(id.to_owned(), database.to_string()));
        found.is_some_and(|one| one.settled)
    }

    /// The loss because of which this database may lack this key, although the key was used.
    pub(crate) fn of_key(&self, database: &Name, key: &str) -> Option<&str> {
        if self.entries.is_empty() {
            return None;
        }
        let next = self
            .keys
            .range([database.as_str(), key, ""].map(str::to_owned)..)
            .next();
        let exact = next.filter(|[name, lost, _]| name == database.as_str() && lost == key);
        exact.map(|[.., id]| id.as_str()).or_else(|| {
            let spans = [OLDER, UNLISTED].map(|prefix| self.with_id(prefix.to_owned()));
            let mut spans = spans
                .into_iter()
                .flatten()
                .filter_map(|one| one.loss.as_ref().filter(|_| !one.settled));
            Some(&*spans.find(|one| one.database == database.as_str())?.id)
        })
    }

    /// Drops the settled losses whose outcomes have expired, because no agent can report those again.
    pub fn expire(&mut self, retained_since: UnixMillis) {
        let is_old = |loss: &Loss| loss.until.is_none() && millis(loss.time) < Some(retained_since);
        (self.entries).retain(|_, one| !(one.settled && one.loss.as_ref().is_some_and(is_old)));
    }
}
