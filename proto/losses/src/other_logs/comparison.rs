//! Decides whether one database may lack commits of a lost log, by what another one remembers (A23).
//!
//! The other one has either the proof of each commit, or has stored that it shared the commit with this one. A proof does
//! not name its databases, and an agent may just have been slow to store its mark. So the result is a doubt, and is
//! listed as UNKNOWN.

use std::collections::{BTreeMap, BTreeSet};

use covenant_agent::BranchId;
use covenant_agent::progress::Partner;
use covenant_agent::xa::Tag;
use covenant_proto::log::v1::LossRecord;
use covenant_proto::v1::Loss;
use covenant_rules::{Floor, Lineage, Name, UnixMillis};

use super::{Log, OwnLog, Remains, id, open, withdrawn};
use crate::list::{Losses, MAX_LOSSES, OLDER, REPLACED};
use crate::time::{millis, timestamp};

/// The most transactions that are listed for one database. Its span of time covers the others.
const MAX_NAMED: usize = 1_000;

/// The same for all databases after one report. That leaves room in the log's backlog.
const MAX_NAMED_AT_ONCE: usize = 10_000;

/// A span names so many other databases in any case. Beyond that it names only those that have evidence about its own.
const ALWAYS_NAMED: usize = 16;

/// A doubt that names so many lasts until the log was replaced, so no further database can add to it.
const MAX_WITNESSES: usize = 64;

const PARTNER_DETAIL: &str = "the log has lost the commits of this time. Another database has recorded commits together with this \
    one, whose marks are from before them. Unless its agent stopped just then, it has gone back: compare your own tables and correct its keys";
const SPAN_DETAIL: &str = "the log has lost the commits of this time, and another database has newer ones than this one. If it \
    failed over or was restored, compare your own tables and correct its keys; if not, it lacks nothing";
const FULL_DETAIL: &str = "the log has lost the commits of this time, and too many other databases have newer ones to compare \
    them all. If this one failed over or was restored, compare your own tables and correct its keys; if not, it lacks nothing";
/// Follows [`PARTNER_DETAIL`], which says more than [`FULL_DETAIL`] would.
const FULL_ENDING: &str = ". There are too many other databases to compare them all";
const NAMED_DETAIL: &str = "the log has lost this commit, and this database has no trace of it; check whether the transaction used it";

/// Whether the comparison of a span stops. That of a settled span goes on until something reopens it.
fn is_full(span: &Loss, stays_settled: bool) -> bool {
    span.detail == FULL_DETAIL
        || span.detail.ends_with(FULL_ENDING)
        || span.participants.len() >= MAX_WITNESSES && !stays_settled
}

fn full_detail(span: &Loss) -> String {
    match &*span.detail {
        PARTNER_DETAIL => [PARTNER_DETAIL, FULL_ENDING].concat(),
        _ => FULL_DETAIL.into(),
    }
}

/// Takes an unsettled span off the list, with the transactions that were listed beside it.
pub(super) fn withdraw_doubts(losses: &Losses, span: &LossRecord) -> Vec<LossRecord> {
    let Some(Loss { database, .. }) = span.loss.as_ref().filter(|_| !span.settled) else {
        return Vec::new();
    };
    let is_named = |loss: &Loss| loss.database == *database && loss.detail == NAMED_DETAIL;
    let named = losses
        .records()
        .filter(|one| one.loss.as_ref().is_some_and(is_named));
    named.chain([span]).map(withdrawn).collect()
}

/// What a database had reported of a log, as far as a later report of the same copy can differ.
type Summary = (
    Option<(Floor, Option<UnixMillis>, [usize; 2])>,
    Option<(Option<Floor>, usize)>,
);

/// The logs whose databases were compared after the last report.
#[derive(Clone, Debug, Default)]
pub(crate) struct Compared(BTreeMap<Lineage, BTreeMap<Name, Summary>>);

pub(super) struct Comparison<'a> {
    pub(super) losses: &'a Losses,
    pub(super) own: &'a OwnLog<'a>,
    pub(super) has_commit: &'a dyn Fn(Lineage, Floor) -> bool,
    pub(super) lineage: Lineage,
    pub(super) log: &'a Log,
}

/// One database of a pair.
struct Side<'a> {
    remains: &'a Remains,
    /// What it has stored about the other.
    partner: Partner,
    /// The commits whose proofs it has kept for an XA resource.
    stranded: Partner,
    /// Below this mark it has deleted proofs without storing that, so only marks and times can be compared.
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
    fn span(&self, name: &Name) -> Option<&LossRecord> {
        self.losses
            .entries
            .get(&(id(OLDER, self.lineage), name.to_string()))
    }

    fn partner(&self, name: &Name, other: &Name) -> Option<Partner> {
        let partners = Some(&self.log.evidence.get(name)?.partners).filter(|all| !all.is_empty())?;
        partners
            .get(&Tag::of_pair(name.as_str(), other.as_str()))
            .copied()
    }

    fn summary(&self, name: &Name) -> Summary {
        let (remains, evidence) = (self.log.databases.get(name), self.log.evidence.get(name));
        (
            remains.map(|one| (one.low_water, one.stored, [one.proven.len(), one.prepared.len()])),
            evidence.map(|one| (one.since, one.partners.len())),
        )
    }

    /// Compares all pairs the first time. Later it compares only those of a `reporter` that has news.
    pub(super) fn run(
        &self,
        all: &BTreeSet<Name>,
        reporter: Option<(&Name, bool)>,
        (before, after): (&mut Compared, &mut Compared),
        changes: &mut Vec<LossRecord>,
    ) {
        let earlier = before.0.remove(&self.lineage);
        let only = reporter.map(|(name, _)| name).filter(|_| earlier.is_some());
        let known = after.0.entry(self.lineage).or_insert(earlier.unwrap_or_default());
        let is_newcomer = |name| reporter == Some((name, true));
        match only {
            Some(name) => {
                let summary = self.summary(name);
                if known.insert(name.clone(), summary) == Some(summary) && !is_newcomer(name) {
                    return;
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
                    None if self.span(name).is_none() => continue,
                    None => {}
                }
            }
            if !self.concerns(name) {
                continue;
            }
            let room = MAX_NAMED_AT_ONCE.min(MAX_LOSSES.saturating_sub(self.losses.entries.len()));
            changes.extend(self.of(name, is_newcomer(name), only, room.saturating_sub(changes.len())));
        }
    }

    fn is_recovered(&self) -> bool {
        let mut entry = self.losses.with_id(id(REPLACED, self.lineage));
        self.own.former.contains(&self.lineage) || entry.any(|one| one.settled)
    }

    /// A database without marks of the log is empty or older than the log, unless it was added after the recovery.
    fn concerns(&self, name: &Name) -> bool {
        let databases = &self.log.databases;
        let knows_it = |other: &Name| self.partner(other, name).is_some();
        databases.contains_key(name) || !self.is_recovered() || databases.keys().any(knows_it)
    }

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
                stranded: self.partner(name, name).unwrap_or_default(),
                unnamed: since.unwrap_or(remains.low_water),
            }
        })
    }

    /// The span that a comparison goes on with, and the changes that withdraw one which is not about this copy.
    fn earlier(&self, name: &Name, this: &Remains, is_newcomer: bool) -> (LossRecord, Vec<LossRecord>) {
        let new = LossRecord {
            settled: true,
            ..LossRecord::default()
        };
        let has_reported =
            |other: &String| Name::new(other).is_ok_and(|name| self.log.databases.contains_key(&name));
        let is_newer =
            |span: &Loss| millis(span.time) < this.stored && span.participants.iter().all(has_reported);
        match self.span(name) {
            // This copy is from before the comparison, and from before any correction.
            Some(stored) if stored.settled && is_newcomer => (new, vec![withdrawn(stored)]),
            // The agent had reached the wrong copy.
            Some(stored) if !stored.settled && stored.loss.as_ref().is_some_and(is_newer) => {
                (new, withdraw_doubts(self.losses, stored))
            }
            stored => (stored.cloned().unwrap_or(new), Vec::new()),
        }
    }

    /// Compares a copy with each other database only once, because the evidence changes when an operator deletes proofs.
    /// Its span names those others, and is stored as settled if they showed nothing.
    fn of(&self, name: &Name, is_newcomer: bool, only: Option<&Name>, room: usize) -> Vec<LossRecord> {
        let nothing = Remains::default();
        let this = self.log.databases.get(name).unwrap_or(&nothing);
        let (mut record, mut changes) = self.earlier(name, this, is_newcomer);
        let mut span = record.loss.take().unwrap_or_else(|| Loss {
            detail: SPAN_DETAIL.into(),
            ..Loss::default()
        });
        let others = match only.filter(|_| changes.is_empty()) {
            Some(only) => Vec::from_iter(self.log.databases.get_key_value(only)),
            None => self.log.databases.iter().collect(),
        };
        let compared = span.participants.len();
        let (mut until, mut named) = (None, BTreeMap::<_, Vec<String>>::new());
        for (other_name, other) in others {
            if is_full(&span, record.settled && until.is_none()) {
                break;
            }
            if other_name == name || span.participants.iter().any(|one| one == other_name.as_str()) {
                continue;
            }
            let [this, other] = self.sides([(name, this), (other_name, other)]);
            if span.participants.len() >= ALWAYS_NAMED && !other.may_show_lack_of(this.remains) {
                continue;
            }
            span.participants.push(other_name.to_string());
            if self.is_behind(this.remains, other.partner) {
                span.detail = PARTNER_DETAIL.into();
                until = until.max(other.remains.stored).max(Some(other.partner.decided.0));
            }
            until = until.max(self.later_mark(this.remains, &other));
            for branch in self.lacking(&this, &other) {
                until = until.max(Some(branch.created));
                let has = named.entry((branch.created, &branch.transaction_id, branch.deadline));
                has.or_default().push(other_name.to_string());
            }
        }
        if span.participants.len() == compared {
            return changes;
        }
        if is_full(&span, record.settled && until.is_none()) {
            (until, span.detail) = (until.max(Some(self.own.began)), full_detail(&span));
        }
        for ((created, id, deadline), mut participants) in named.into_iter().rev().take(room.min(MAX_NAMED)) {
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
        let until = until.max(millis(span.until)).max(this.stored).unwrap_or(0);
        record.loss = Some(Loss {
            id: id(OLDER, self.lineage),
            database: name.to_string(),
            time: this.stored.map(timestamp),
            until: Some(timestamp(until)),
            ..span
        });
        changes.push(record);
        changes
    }

    /// Whether its mark has not passed what it has shared. A backup with the last of those commits has all, for A15.
    fn is_behind(&self, this: &Remains, shared: Partner) -> bool {
        let last = Floor {
            seq: shared.decided.1,
            ..shared.mark
        };
        this.low_water < shared.mark && !(self.has_commit)(self.lineage, last)
    }

    /// When `other` stored a mark whose commits `this` may lack, and whose partners are not known.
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

    /// The commits that `other` has proofs of, and `this` may lack.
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
        let is_passed = |one: &BranchId| {
            one.created <= other.stranded.created && other.stranded.mark <= this.remains.low_water
        };
        let is_lacking = |one: &&BranchId| {
            !known.contains(&one.transaction_id)
                && !may_be_deleted(one)
                && !is_passed(one)
                && !(self.own.has_transaction)(&one.transaction_id)
        };
        other.remains.proven.iter().filter(is_lacking).collect()
    }
}
