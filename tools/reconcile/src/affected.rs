//! Lists the transactions that some databases have and others lack, with what the application knows them by.

use std::collections::{BTreeMap, BTreeSet};

use covenant_client::from_timestamp;
use covenant_client::v1::{DatabaseBranch, DatabaseBranchState as State, Loss};
use covenant_kit::csv::{self, Cell};
use covenant_kit::parse::time_text;
use covenant_kit::table::{Column, column};
use covenant_operator::databases::evidence::Evidence;
use prost_types::Timestamp;
use serde::Serialize;

/// The columns of [`Report::affected`](crate::Report::affected).
pub const AFFECTED: &[Column] = &[
    column("TRANSACTION", "transaction_id"),
    column("STATE", "state"),
    column("KEY", "key"),
    column("TIME", "time"),
    column("HAS", "has"),
    column("LACKS", "lacks"),
    column("UNTIL", "until"),
    column("DETAIL", "detail"),
];

/// A transaction that is or may be half done, or a time range that may have such transactions.
#[derive(Default, Serialize)]
pub(crate) struct Affected {
    transaction_id: String,
    /// LOST, UNKNOWN for a span or a doubt, or HALF_DONE or UNDECIDED if the decision is lost.
    state: &'static str,
    key: Option<String>,
    time: Option<String>,
    has: BTreeSet<String>,
    lacks: BTreeSet<String>,
    until: Option<String>,
    detail: String,
}

fn text(time: Option<Timestamp>) -> Option<String> {
    time.as_ref().and_then(from_timestamp).map(time_text)
}

/// One entry for each id, oldest first. `branches` are all that the agents report.
pub(crate) fn list(losses: &[Loss], branches: &[DatabaseBranch], evidence: &Evidence) -> Vec<Affected> {
    let mut all = BTreeMap::<&str, Affected>::new();
    for loss in losses {
        let one = all.entry(&loss.id).or_insert_with(|| Affected {
            transaction_id: loss.id.clone(),
            state: if loss.until.is_some() { "UNKNOWN" } else { "LOST" },
            key: Some(loss.key.clone()).filter(|key| !key.is_empty()),
            time: text(loss.time),
            has: loss.participants.iter().cloned().collect(),
            until: text(loss.until),
            detail: loss.detail.clone(),
            ..Affected::default()
        });
        one.has.remove(&loss.database);
        one.lacks
            .extend(Some(loss.database.clone()).filter(|name| !name.is_empty()));
    }
    for branch in branches.iter().filter(|one| one.state() == State::Undecided) {
        let id = &branch.transaction_id;
        let has = BTreeSet::from_iter(evidence.committed_in(id).into_iter().map(str::to_owned));
        let one = all.entry(id).or_insert_with(|| Affected {
            transaction_id: id.clone(),
            state: if has.is_empty() { "UNDECIDED" } else { "HALF_DONE" },
            key: evidence.key(id).map(|(key, _)| key.to_owned()),
            time: text(branch.since),
            has,
            detail: format!(
                "its decision is not known, and it is still prepared; {}",
                evidence.describe(id)
            ),
            ..Affected::default()
        });
        one.lacks.insert(branch.database.clone());
    }
    let mut all = Vec::from_iter(all.into_values());
    all.sort_by(|one, other| one.time.cmp(&other.time));
    all
}

/// The list as RFC 4180 has it, with a header.
pub(crate) fn csv(all: &[Affected]) -> String {
    let names = |names: &BTreeSet<String>| Vec::from_iter(names.iter().cloned()).join(" ");
    let line = |one: &Affected| {
        let [key, time, until] =
            [&one.key, &one.time, &one.until].map(|text| text.as_deref().unwrap_or_default());
        let (has, lacks) = (names(&one.has), names(&one.lacks));
        [
            &*one.transaction_id,
            one.state,
            key,
            time,
            &has,
            &lacks,
            until,
            &one.detail,
        ]
        .map(str::to_owned)
    };
    let lines = Vec::from_iter(all.iter().map(line));
    let header = AFFECTED.iter().map(|column| Cell::Text(column.key)).collect();
    let rows = lines.iter().map(|line| {
        let cells = line.iter().map(|text| {
            if text.is_empty() {
                Cell::Null
            } else {
                Cell::Text(text)
            }
        });
        cells.collect()
    });
    csv::write(std::iter::once(header).chain(rows))
}
