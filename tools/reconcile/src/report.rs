//! Holds the result of a reconciliation, and shows it as tables.

use std::collections::BTreeSet;

use covenant_client::from_timestamp;
use covenant_client::v1::HeuristicStatus;
use covenant_kit::parse::time_text;
use covenant_kit::table::{Column, Table, column};
use prost_types::Timestamp;
use serde::Serialize;

use crate::affected::{self, Affected};
use crate::difference::Difference;

/// The maximum number of differences reported. Nobody would settle more one by one.
pub(crate) const MAX_DIFFERENCES: usize = 1_000;

/// The columns of a [`Difference`].
pub const DIFFERENCES: &[Column] = &[
    column("DIFFERENCE", "kind"),
    column("TRANSACTION", "transaction_id"),
    column("PARTICIPANT", "participant"),
    column("DETAIL", "detail"),
];

/// The maximum number of skipped branches that are listed. Under load, most of them are simply being committed.
const MAX_LISTED_SKIPPED: usize = 20;

/// The columns of a [`SkippedBranch`].
const SKIPPED: &[Column] = &[
    column("PREPARED-NOT-JUDGED", "transaction_id"),
    column("PARTICIPANT", "participant"),
    column("SINCE", "since"),
];

/// The result of a reconciliation.
#[derive(Default, Serialize)]
pub struct Report {
    /// Empty if the books agree with the decisions.
    pub differences: Vec<Difference>,
    /// Whether the comparison stopped early because it found too many differences.
    pub is_cut: bool,
    /// Committed transactions that were looked for at the ledgers.
    pub(crate) transactions: u64,
    /// Effects at ledgers whose decision was looked for.
    pub(crate) effects: u64,
    /// Old holds at ledgers whose transaction was looked for.
    pub(crate) holds: u64,
    /// The number of effects whose decision is lost or not made yet.
    pub untold: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) events: Option<EventCounts>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sagas: Option<SagaCounts>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) databases: Option<DatabaseCounts>,
    /// The first transactions whose decision is lost and whose amounts at the ledgers do not add up, but whose other side
    /// may be in a database. Only their application can check them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub other_side_unknown: BTreeSet<String>,
    pub(crate) skipped: Skipped,
    /// The transactions that some databases have and others lack. This list is never cut.
    pub(crate) affected: Vec<Affected>,
    /// Heuristic mismatches and hazards whose branches were compared and need no correction any more.
    #[serde(skip)]
    pub(crate) settled_heuristics: Vec<HeuristicStatus>,
}

/// The prepared branches that may still end by themselves, so that it is too early to call them a difference.
#[derive(Default, Serialize)]
pub(crate) struct Skipped {
    count: u64,
    /// The oldest of them, oldest first.
    branches: Vec<SkippedBranch>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct SkippedBranch {
    /// In RFC 3339, which sorts by time.
    since: Option<String>,
    transaction_id: String,
    participant: String,
}

impl Skipped {
    pub(crate) fn add(&mut self, participant: &str, transaction_id: &str, since: Option<Timestamp>) {
        self.count += 1;
        self.branches.push(SkippedBranch {
            since: since.as_ref().and_then(from_timestamp).map(time_text),
            transaction_id: transaction_id.to_owned(),
            participant: participant.to_owned(),
        });
        self.branches.sort();
        self.branches.truncate(MAX_LISTED_SKIPPED);
    }
}

/// What the databases' agents have reported; [`Report::counts`] describes each count.
#[derive(Default, Serialize)]
pub(crate) struct DatabaseCounts {
    pub(crate) databases: u64,
    pub(crate) prepared: u64,
    pub(crate) foreign: u64,
}

/// What the comparison of sagas has seen; [`Report::counts`] describes each count.
#[derive(Default, Serialize)]
pub(crate) struct SagaCounts {
    pub(crate) sagas: u64,
    pub(crate) by_hand: u64,
    pub(crate) steps: u64,
    pub(crate) not_comparable: u64,
}

/// What the comparison of events has seen; [`Report::counts`] describes each count.
#[derive(Default, Serialize)]
pub(crate) struct EventCounts {
    pub(crate) transfers: u64,
    pub(crate) events: u64,
    pub(crate) notifications: u64,
    pub(crate) no_recipient: u64,
    pub(crate) by_hand: u64,
    pub(crate) possibly_repeated: u64,
    pub(crate) under_way: u64,
    pub(crate) not_comparable: u64,
}

impl Report {
    /// Keeps the first differences, as many as an operator would read.
    pub fn cut(&mut self) {
        self.is_cut |= self.differences.len() > MAX_DIFFERENCES;
        self.differences.truncate(MAX_DIFFERENCES);
    }

    /// The number of heuristics that are settled and can be forgotten.
    #[must_use]
    pub fn settled_heuristics(&self) -> usize {
        self.settled_heuristics.len()
    }

    /// The number of prepared branches that were too young to judge.
    #[must_use]
    pub fn skipped_branches(&self) -> u64 {
        self.skipped.count
    }

    /// The transactions that some databases have and others lack, oldest first.
    #[must_use]
    pub fn affected(&self) -> &[impl Serialize] {
        &self.affected
    }

    /// The same as CSV with a header.
    #[must_use]
    pub fn affected_as_csv(&self) -> String {
        affected::csv(&self.affected)
    }

    /// What was compared, and how much of each.
    #[must_use]
    pub fn counts(&self) -> Vec<(&'static str, u64)> {
        let mut counts = vec![
            ("committed transactions", self.transactions),
            ("effects at ledgers", self.effects),
            ("old holds at ledgers", self.holds),
            ("effects without a known decision", self.untold),
        ];
        if self.events.is_some() || self.databases.is_some() {
            counts.retain(|(_, count)| *count > 0);
        }
        if let Some(databases) = &self.databases {
            counts.extend([
                ("databases", databases.databases),
                ("prepared branches in databases", databases.prepared),
                ("not compared: foreign prepared transactions", databases.foreign),
            ]);
        }
        if let count @ 1.. = self.other_side_unknown.len() {
            counts.push(("not compared: the other side may be in a database", count as u64));
        }
        if let Some(events) = &self.events {
            counts.extend([
                ("committed transfers", events.transfers),
                ("events", events.events),
                ("notifications", events.notifications),
                ("notifications without address or channel", events.no_recipient),
                ("notifications resent or settled manually", events.by_hand),
                (
                    "notifications that may have arrived twice",
                    events.possibly_repeated,
                ),
                ("not compared: within the grace period", events.under_way),
                ("not compared: past retention, or lost", events.not_comparable),
            ]);
        }
        if let Some(sagas) = &self.sagas {
            counts.extend([
                ("sagas", sagas.sagas),
                ("sagas settled manually", sagas.by_hand),
                ("transactions of sagas", sagas.steps),
                (
                    "not compared: steps past retention, or lost",
                    sagas.not_comparable,
                ),
            ]);
        }
        if let count @ 1.. = self.skipped.count {
            counts.push(("not compared: prepared, and too young to judge", count));
        }
        counts
    }

    /// The report as tables: the differences, the affected transactions, the counts, and the oldest branches that were skipped.
    pub fn tables(&self) -> Vec<Table> {
        let mut table = Table::new(&["COMPARED", "COUNT"]).right(&[1]);
        for (what, count) in self.counts() {
            table.row(vec![what.to_owned(), count.to_string()]);
        }
        let mut tables = vec![Table::of(DIFFERENCES, &self.differences, false), table];
        if !self.affected.is_empty() {
            tables.insert(1, Table::of(affected::AFFECTED, &self.affected, false));
        }
        if self.skipped.count > 0 {
            tables.push(Table::of(SKIPPED, &self.skipped.branches, false));
        }
        tables
    }
}
