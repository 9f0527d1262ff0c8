//! Decides whether one database may lack commits of a lost log, by what another one remembers (A23).
//!
//! The other one has either the *proof* row of each commit, or has deleted it and stored this one as a *partner* of the
//! commit. A proof does not name its databases, and an agent may just have been slow to store its low-water *mark*,
//! below which its database has every commit. So the result is only a doubt: one entry for a time *range*
//! ([`Kind::Behind`]), and one for each commit that can be named ([`Kind::Suspected`]).

use std::collections::{BTreeMap, BTreeSet};

use covenant_agent::BranchId;
use covenant_agent::progress::Partner;
use covenant_agent::xa::Tag;
use covenant_proto::log::v1::LossRecord;
use covenant_proto::time::{millis, timestamp};
use covenant_proto::v1::Loss;
use covenant_rules::{Floor, Lineage, Name, UnixMillis};

use super::{Log, OwnLog, Remains, Reporter, open, withdrawn};
use crate::kind::{Comparisons, Kind};
use crate::list::{Losses, MAX_LOSSES};

/// The most transactions that are listed for one database. Its time range covers the others.
const MAX_NAMED: usize = 1_000;

/// The same for all databases after one report. That leaves room in the log's backlog.
const MAX_NAMED_AT_ONCE: usize = 10_000;

/// A range lists the databases that it was compared with. Beyond this many, it lists only those that could cast doubt.
const ALWAYS_NAMED: usize = 16;

/// An unsettled range that lists this many is extended to the beginning of the own log, so no further database can add
/// to it.
const MAX_WITNESSES: usize = 64;

/// Whether no further database is compared for this range. While it stays settled, it may list any number.
fn is_full(range: &Loss, stays_settled: bool) -> bool {
    Comparisons::of(range).is_full || range.participants.len() >= MAX_WITNESSES && !stays_settled
}

/// Takes an unsettled range off the list, with the transactions that were listed beside it.
pub(super) fn withdraw_doubts(losses: &Losses, range: &LossRecord) -> Vec<LossRecord> {
    let Some(Loss { database, .. }) = range.loss.as_ref().filter(|_| !range.settled) else {
        return Vec::new();
    };
    let is_named = |loss: &Loss| loss.database == *database && Kind::of(loss) == Kind::Suspected;
    let named = losses
        .records()
        .filter(|one| !one.settled && one.loss.as_ref().is_some_and(is_named));
    named.chain([range]).map(withdrawn).collect()
}

/// The parts of a database's report that can change. Two reports of one copy with equal summaries give the same result.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Summary {
    low_water: Option<Floor>,
    stored: Option<UnixMillis>,
    /// How many branches are proven, and how many prepared.
    branches: Option<[usize; 2]>,
    since: Option<Floor>,
    partners: Option<usize>,
}

/// For each log that was compared after the last report, what each database had reported then.
pub(crate) type Compared = BTreeMap<Lineage, BTreeMap<Name, Summary>>;

/// Compares the databases' reports about the lost log `lineage`.
pub(super) struct Comparison<'a> {
    pub(super) losses: &'a Losses,
    pub(super) own: &'a OwnLog<'a>,
    /// Whether the own log has exactly this attempt, as it does if it was restored from a backup with that commit.
    pub(super) has_commit: &'a dyn Fn(Lineage, Floor, UnixMillis) -> bool,
    pub(super) lineage: Lineage,
    pub(super) log: &'a Log,
}

/// One database of a pair.
struct Side<'a> {
    remains: &'a Remains,
    /// The commits that it has shared with the other, and whose proofs it has deleted. Empty unless both store
    /// partners.
    partner: Partner,
    /// The finished commits whose proofs it still has, only because an XA resource may need them.
    held: Partner,
    /// Below this mark it has deleted proofs without storing their partners, so only marks and times can be compared.
    unnamed: Floor,
}

impl Side<'_> {
    /// Whether it can cast doubt on that database, now or after a branch was committed or an outcome has expired.
    fn may_show_lack_of(&self, this: &Remains) -> bool {
        let has_branches = !self.remains.proven.is_empty() || !self.remains.prepared.is_empty();
        has_branches || this.low_water < self.partner.mark.max(self.unnamed)
    }
}

impl Comparison<'_> {
    /// This database's entry for this log.
    fn range(&self, name: &Name) -> Option<&LossRecord> {
        self.losses
            .entries
            .get(&(Kind::behind(self.lineage).id(), name.to_string()))
    }

    /// What `name` has stored about its commits with `other`.
    fn partner(&self, name: &Name, other: &Name) -> Option<Partner> {
        let partners = Some(&self.log.evidence.get(name)?.partners).filter(|all| !all.is_empty())?;
        partners
            .get(&Tag::of_pair(name.as_str(), other.as_str()))
            .copied()
    }

    fn summary(&self, name: &Name) -> Summary {
        let (remains, evidence) = (self.log.databases.get(name), self.log.evidence.get(name));
        Summary {
            low_water: remains.map(|one| one.low_water),
            stored: remains.and_then(|one| one.stored),
            branches: remains.map(|one| [one.proven.len(), one.prepared.len()]),
            since: evidence.and_then(|one| one.since),
            partners: evidence.map(|one| one.partners.len()),
        }
    }

    /// Adds the records for `all` databases to `changes`, and returns the summaries for the next run. Given `earlier`
    /// summaries, it compares only the pairs with the `reporter`, and only if that one has news.
    pub(super) fn run(
        &self,
        all: &BTreeSet<Name>,
        reporter: Option<Reporter<'_>>,
        earlier: Option<BTreeMap<Name, Summary>>,
        changes: &mut Vec<LossRecord>,
    ) -> BTreeMap<Name, Summary> {
        let only = reporter.map(|one| one.name).filter(|_| earlier.is_some());
        let mut known = earlier.unwrap_or_default();
        let is_newcomer = |name| reporter.is_some_and(|one| one.is_new_copy && one.name == name);
        match only {
            Some(name) => {
                let summary = self.summary(name);
                if known.insert(name.clone(), summary) == Some(summary) && !is_newcomer(name) {
                    return known;
                }
            }
            None => known.extend(all.iter().map(|name| (name.clone(), self.summary(name)))),
        }
        let is_recovered = self.is_recovered();
        for name in all {
            let mut only = only.filter(|only| *only != name);
            // Only this report may have shown that a database without marks is concerned.
            if let Some(reporter) = only.filter(|_| is_recovered && !self.log.databases.contains_key(name)) {
                match self.partner(reporter, name) {
                    Some(_) => only = None,
                    None if self.range(name).is_none() => continue,
                    None => {}
                }
            }
            if !self.concerns(name) {
                continue;
            }
            let room = MAX_NAMED_AT_ONCE.min(MAX_LOSSES.saturating_sub(self.losses.entries.len()));
            changes.extend(self.of(name, is_newcomer(name), only, room.saturating_sub(changes.len())));
        }
        known
    }

    /// Whether an operator has dealt with the log's loss, by restoring its backup or by settling its entry.
    fn is_recovered(&self) -> bool {
        let mut entry = self.losses.with_id(Kind::replaced(self.lineage).id());
        self.own.former.contains(&self.lineage) || entry.any(|one| one.settled)
    }

    /// Whether this database must be compared. One without marks of the log may be an empty or a very old copy. After
    /// the recovery, it is taken for a newly added database, unless another names it as a partner.
    fn concerns(&self, name: &Name) -> bool {
        let databases = &self.log.databases;
        let knows_it = |other: &Name| self.partner(other, name).is_some();
        databases.contains_key(name) || !self.is_recovered() || databases.keys().any(knows_it)
    }

    /// What can be compared of this pair, in the same order.
    fn sides<'a>(&self, pair: [(&Name, &'a Remains); 2]) -> [Side<'a>; 2] {
        let since = pair.map(|(name, _)| match self.log.databases.contains_key(name) {
            true => self.log.evidence.get(name)?.since,
            false => Some(Floor::default()),
        });
        [0, 1].map(|at| {
            // Partners count only if both store them.
            let ((name, remains), since) = (pair[at], since[1 - at].and(since[at]));
            Side {
                remains,
                partner: since.and(self.partner(name, pair[1 - at].0)).unwrap_or_default(),
                held: self.partner(name, name).unwrap_or_default(),
                unnamed: since.unwrap_or(remains.low_water),
            }
        })
    }

    /// The entry that a comparison adds to. That is a new, settled one if the stored entry is about another copy of the
    /// database. The second value then has the records that withdraw the stored one.
    fn earlier(&self, name: &Name, this: &Remains, is_newcomer: bool) -> (LossRecord, Vec<LossRecord>) {
        let new = LossRecord {
            settled: true,
            ..LossRecord::default()
        };
        let has_reported =
            |other: &String| Name::new(other).is_ok_and(|name| self.log.databases.contains_key(&name));
        let is_newer =
            |range: &Loss| millis(range.time) < this.stored && range.participants.iter().all(has_reported);
        match self.range(name) {
            // This copy is from before the comparison, and from before any correction.
            Some(stored) if stored.settled && is_newcomer => (new, vec![withdrawn(stored)]),
            // The agent had reached the wrong copy.
            Some(stored) if !stored.settled && stored.loss.as_ref().is_some_and(is_newer) => {
                (new, withdraw_doubts(self.losses, stored))
            }
            stored => (stored.cloned().unwrap_or(new), Vec::new()),
        }
    }

    /// The records that follow from comparing `name` with `only` one other database, or with all. It names at most
    /// `room` commits.
    ///
    /// Each pair is compared only once, because the evidence changes when an operator deletes proofs. So the entry
    /// lists those others, and is stored even if they showed nothing, as a settled one.
    fn of(&self, name: &Name, is_newcomer: bool, only: Option<&Name>, room: usize) -> Vec<LossRecord> {
        let nothing = Remains::default();
        let this = self.log.databases.get(name).unwrap_or(&nothing);
        let (mut record, mut changes) = self.earlier(name, this, is_newcomer);
        let mut range = (record.loss.take()).unwrap_or(Kind::behind(self.lineage).entry());
        let others = match only.filter(|_| changes.is_empty()) {
            Some(only) => Vec::from_iter(self.log.databases.get_key_value(only)),
            None => self.log.databases.iter().collect(),
        };
        let compared = range.participants.len();
        let (mut until, mut named) = (None, BTreeMap::<_, Vec<String>>::new());
        for (other_name, other) in others {
            if is_full(&range, record.settled && until.is_none()) {
                break;
            }
            if other_name == name || range.participants.iter().any(|one| one == other_name.as_str()) {
                continue;
            }
            let [this, other] = self.sides([(name, this), (other_name, other)]);
            if range.participants.len() >= ALWAYS_NAMED && !other.may_show_lack_of(this.remains) {
                continue;
            }
            range.participants.push(other_name.to_string());
            if self.is_behind(this.remains, other.partner) {
                Comparisons::note_witness(&mut range);
                until = until.max(other.remains.stored).max(Some(other.partner.decided.0));
            }
            until = until.max(self.later_mark(this.remains, &other));
            for branch in self.lacking(&this, &other) {
                until = until.max(Some(branch.created));
                let has = named.entry((branch.created, &branch.transaction_id, branch.deadline));
                has.or_default().push(other_name.to_string());
            }
        }
        if range.participants.len() == compared {
            return changes;
        }
        if is_full(&range, record.settled && until.is_none()) {
            until = until.max(Some(self.own.began));
            Comparisons::note_full(&mut range);
        }
        for ((created, id, deadline), mut participants) in named.into_iter().rev().take(room.min(MAX_NAMED)) {
            participants.dedup();
            changes.push(open(Loss {
                id: id.to_string(),
                database: name.to_string(),
                time: Some(timestamp(created)),
                until: Some(timestamp(deadline)),
                participants,
                ..Kind::Suspected.entry()
            }));
        }
        range.participants.sort();
        record.settled &= until.is_none();
        let until = until.max(millis(range.until)).max(this.stored).unwrap_or(0);
        record.loss = Some(Loss {
            database: name.to_string(),
            time: this.stored.map(timestamp),
            until: Some(timestamp(until)),
            ..range
        });
        changes.push(record);
        changes
    }

    /// Whether the mark of `this` is below commits that another database has `shared` with it. If the own log has the
    /// last of them, it has them all, and the inventory finds what is lost.
    fn is_behind(&self, this: &Remains, shared: Partner) -> bool {
        let last = Floor {
            seq: shared.decided.1,
            ..shared.mark
        };
        this.low_water < shared.mark && !(self.has_commit)(self.lineage, last, shared.decided.0)
    }

    /// If `other` has deleted proofs without storing partners, and `this` may lack those commits: when `other` stored
    /// its mark.
    fn later_mark(&self, this: &Remains, other: &Side<'_>) -> Option<UnixMillis> {
        let (mark, stored) = (other.unnamed, other.remains.stored);
        let last = Floor {
            seq: mark.seq.saturating_sub(1),
            ..mark
        };
        // A copy has every branch that was prepared before its time.
        let is_later = this.low_water < mark && Some(this.reach()) < stored;
        // These began after this copy stored its mark, so each is an attempt above that mark.
        let above = this
            .proven
            .iter()
            .filter(|one| this.stored.is_some_and(|stored| one.created >= stored));
        let above = BTreeSet::from_iter(above.map(|one| &one.transaction_id)).len() as u64;
        let has_all = Floor {
            seq: this.low_water.seq.saturating_add(above),
            ..this.low_water
        } >= mark;
        stored.filter(|_| is_later && !has_all && !(self.own.has_attempt)(self.lineage, last))
    }

    /// The branches that `other` has a proof of, whose transactions have left no trace in `this` and are not in the own
    /// log.
    fn lacking<'a>(&self, this: &Side<'_>, other: &Side<'a>) -> Vec<&'a BranchId> {
        if other.remains.proven.is_empty() {
            return Vec::new();
        }
        let traces = this.remains.proven.iter().chain(&this.remains.prepared);
        let known = BTreeSet::from_iter(traces.map(|one| &one.transaction_id));
        // The agents do not delete the proofs of a transaction at the same moment.
        let may_be_deleted = |one: &BranchId| {
            this.partner.mark > other.partner.mark && one.created <= this.partner.created
                || this.unnamed > other.remains.low_water && Some(one.created) < this.remains.stored
        };
        let is_passed =
            |one: &BranchId| one.created <= other.held.created && other.held.mark <= this.remains.low_water;
        let is_lacking = |one: &&BranchId| {
            !known.contains(&one.transaction_id)
                && !may_be_deleted(one)
                && !is_passed(one)
                && !(self.own.has_transaction)(&one.transaction_id)
        };
        other.remains.proven.iter().filter(is_lacking).collect()
    }
}
