//! Keeps the list of commits that databases have lost, until an operator has corrected the data and *settled* them
//! (A15, A16).
//!
//! Each change is one record with the loss's whole state, so a record may be replayed twice. The list includes changes
//! that are not durable yet, and whoever makes one waits for it before answering.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};

use covenant_agent::{BranchId, Undecided, Verdict, xa};
use covenant_proto::log::v1::LossRecord;
use covenant_proto::time::{millis, timestamp};
use covenant_proto::v1::Loss;
use covenant_rules::coordinator::{Coordinator, View};
use covenant_rules::{BranchState, Floor, Name, UnixMillis};

use crate::kind::Kind;

/// The most losses that are kept, including settled ones. Every checkpoint writes them all again.
pub(crate) const MAX_LOSSES: usize = 100_000;

/// The losses of all databases, including the settled ones.
#[derive(Clone, Debug, Default)]
pub struct Losses {
    /// Every entry, by its id and its database. The other fields are indexes of this one.
    pub(crate) entries: BTreeMap<(String, String), LossRecord>,
    /// The keys that must be refused, because an unsettled entry stands for them.
    keys: BTreeSet<RefusedKey>,
    /// For each database, the times and ids of the lost transactions that wait for an operator.
    open: BTreeMap<String, BTreeSet<(UnixMillis, String)>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RefusedKey {
    database: String,
    /// `None` stands for every key of the database, because the lost ones are not known.
    key: Option<String>,
    /// The id of the entry.
    id: String,
}

/// The entry's key in [`Losses::entries`].
pub(crate) fn place(loss: &Loss) -> (String, String) {
    (loss.id.clone(), loss.database.clone())
}

/// The business key that must be refused because of this entry, if it is unsettled. An entry that stands for commits
/// which are not listed one by one refuses every key.
fn lost_key(record: &LossRecord) -> Option<RefusedKey> {
    let loss = record.loss.as_ref().filter(|_| !record.settled)?;
    let key = match Kind::of(loss) {
        Kind::Behind(_) | Kind::Unlisted(_) => None,
        _ if loss.key_database == loss.database => Some(loss.key.clone()),
        _ => return None,
    };
    let (database, id) = (loss.database.clone(), loss.id.clone());
    Some(RefusedKey { database, key, id })
}

/// The time and the id, if this is a single commit that is certainly lost and is unsettled.
fn open_transaction(record: &LossRecord) -> Option<(UnixMillis, String)> {
    let loss = record.loss.as_ref()?;
    let time = millis(loss.time).filter(|_| !record.settled && Kind::of(loss) == Kind::Lost)?;
    Some((time, loss.id.clone()))
}

/// The entry that says that `database` lacks this committed transaction.
pub(crate) fn of_view(view: &View, database: &Name) -> Loss {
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
    /// Adds, replaces or withdraws one entry. Applying a record twice changes nothing.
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

    /// The entry for a commit whose branch a new trigger may have missed (A28). `None` if the transaction has not committed
    /// in this database or is listed already, or if the list is full.
    #[must_use]
    pub fn untriggered(&self, view: &View, name: &Name, branch: &BranchId) -> Option<LossRecord> {
        let loss = Loss {
            until: Some(timestamp(branch.deadline)),
            detail: Kind::Untriggered.entry().detail,
            ..of_view(view, name)
        };
        let is_new = !self.entries.contains_key(&place(&loss)) && self.entries.len() < MAX_LOSSES;
        (is_new && matches!(Verdict::of_listed(branch, view, name), Verdict::Commit(_))).then(|| LossRecord {
            loss: Some(loss),
            ..LossRecord::default()
        })
    }

    /// The low-water mark to send to a participant, which takes all commits below it for done. It is the lowest
    /// possible one while the database's oldest unsettled loss is recent, so the stored mark stays below that commit. The
    /// agent then finds the loss again at its next start if this list is lost, or if a dump that lacks the correction
    /// is restored.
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

    /// Whether the database's oldest unsettled loss lies in the younger half of the retained time. After that, its mark
    /// must rise again, because proofs must be deleted before their outcomes expire.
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
        self.with_id(id.to_owned())
            .filter_map(|one| one.loss.as_ref().filter(|_| !one.settled))
    }

    /// The entries of all databases with this id, including the settled ones.
    pub(crate) fn with_id(&self, id: String) -> impl Iterator<Item = &LossRecord> {
        let later = self.entries.range((id.clone(), String::new())..);
        later
            .take_while(move |((other, _), _)| *other == id)
            .map(|(_, one)| one)
    }

    /// The unsettled entry for which this branch's proof may be the only evidence outside the log. A time range lists
    /// only some of its transactions.
    #[must_use]
    pub fn needing_proof(&self, branch: &BranchId) -> Option<&Loss> {
        let ids = [branch.transaction_id.to_string(), Kind::behind(branch.log).id()];
        let mut entries = ids.into_iter().flat_map(|id| self.with_id(id));
        entries.find(|one| !one.settled)?.loss.as_ref()
    }

    /// What may be done with a prepared branch. One that reappears after its loss was settled is left to an operator,
    /// because committing it would repeat the correction.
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

    /// The id of the unsettled entry because of which this database may lack this key, although a transaction has used
    /// it.
    pub(crate) fn of_key(&self, database: &Name, key: &str) -> Option<&str> {
        if self.keys.is_empty() {
            return None;
        }
        [Some(key), None].into_iter().find_map(|key| {
            let first = RefusedKey {
                database: database.to_string(),
                key: key.map(str::to_owned),
                id: String::new(),
            };
            let next = self.keys.range(&first..).next()?;
            (next.database == first.database && next.key == first.key).then_some(&*next.id)
        })
    }

    /// Drops the settled losses whose outcomes have expired, because no agent can report those again.
    pub fn expire(&mut self, retained_since: UnixMillis) {
        let is_old = |loss: &Loss| Kind::of(loss) == Kind::Lost && millis(loss.time) < Some(retained_since);
        (self.entries).retain(|_, one| !(one.settled && one.loss.as_ref().is_some_and(is_old)));
    }
}
