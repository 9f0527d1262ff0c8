//! Reads the branches in applications' databases, and matches them with what the coordinator knows.
//!
//! An agent reports about once a second, so its report may show a branch that the coordinator lists too, or that has
//! been committed since.

pub mod evidence;
pub mod keys;
pub mod manual;

use std::collections::{BTreeMap, BTreeSet};

use covenant_agent::xa::{self, Tag, XaId, is_resource_list};
use covenant_client::v1::{
    BranchState, Database, DatabaseBranch, DatabaseBranchState as State, DescribeTransactionResponse,
    ListTransactionsRequest, Loss, Outcome, Tree,
};
use covenant_client::{Client, Error, View};
use covenant_kit::READ_TIMEOUT;
use covenant_kit::object::Object;
use serde_json::json;

use crate::view;

/// How many ids one call looks up.
const LOOKED_UP: usize = 256;

/// The detail of an XA resource's branch that no scan lists.
const NOT_PROVEN: &str = "not proven: an XA resource keeps no record of how its branch ended";

/// Whether a library for SQL branches may have chosen this transaction id.
pub fn is_sql_id(id: &str) -> bool {
    id.len() == 32 && id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Whether this coordinator's branch is still prepared, and so holds its locks.
pub fn is_prepared(branch: &DatabaseBranch) -> bool {
    matches!(branch.state(), State::Prepared | State::Undecided | State::Stuck)
}

/// Whether the branch needs an operator. A state that this version does not know does.
pub fn is_finding(branch: &DatabaseBranch) -> bool {
    !matches!(branch.state(), State::Prepared | State::Foreign)
}

/// The branches of one transaction, or of all. In MySQL, an agent also sees the branches in the server's other schemas.
/// Such a foreign one is left out if its own agent reports it.
async fn reported(client: &Client, id: &str) -> Result<Vec<DatabaseBranch>, Error> {
    let mut all = client
        .operators()
        .all_database_branches("", id, READ_TIMEOUT)
        .await?;
    let own = all.iter().filter(|one| one.state() != State::Foreign);
    let own = BTreeSet::from_iter(own.map(|one| one.xa_id.clone()));
    all.retain(|one| one.state() != State::Foreign || !own.contains(&one.xa_id));
    Ok(all)
}

/// The part of what is in doubt that the agents report.
#[derive(Default)]
pub struct InDoubt {
    /// All databases, whatever the filter.
    pub databases: Vec<Database>,
    /// Findings first and foreign transactions last, each with the oldest first.
    pub branches: Vec<DatabaseBranch>,
    /// The database and the transaction id of each finding that the coordinator lists as in doubt too.
    shared: BTreeSet<(String, String)>,
}

impl InDoubt {
    /// Reads the branches that match a filter, without the ordinary ones that the coordinator lists itself.
    pub async fn read(client: &Client, filter: &ListTransactionsRequest) -> Result<Self, Error> {
        let operators = client.operators();
        let mut found = Self {
            databases: operators.databases(READ_TIMEOUT).await?,
            ..Self::default()
        };
        if found.databases.is_empty() {
            return Ok(found);
        }
        let mut reported = reported(client, "").await?;
        reported.retain(|one| matches(one, filter));
        let prepared = reported.iter().filter(|one| is_prepared(one));
        let ids = BTreeSet::from_iter(prepared.map(|one| one.transaction_id.clone()));
        let mut known = BTreeMap::new();
        for ids in Vec::from_iter(ids).chunks(LOOKED_UP) {
            let views = operators.find(ids.to_vec(), READ_TIMEOUT).await?;
            known.extend(ids.iter().cloned().zip(views));
        }
        found.add(reported, &known);
        Ok(found)
    }

    fn add(&mut self, reported: Vec<DatabaseBranch>, known: &BTreeMap<String, View>) {
        for one in reported {
            let view = known.get(&one.transaction_id).filter(|_| is_prepared(&one));
            let is_shared = view.is_some_and(|view| {
                !view::in_doubt::at_coordinator(view, &[], Some(&one.database)).is_empty()
            });
            if !is_finding(&one) && (is_shared || view.is_some_and(|view| is_acknowledged(&one, view))) {
                continue;
            }
            if is_shared {
                self.shared.insert(key(&one));
            }
            self.branches.push(one);
        }
        let since = |one: &DatabaseBranch| one.since.map(|time| (time.seconds, time.nanos));
        self.branches
            .sort_by_key(|one| (!is_finding(one), one.state() == State::Foreign, since(one)));
    }

    /// Whether one of the coordinator's own rows is about the same branch as a finding, which says more.
    pub fn replaces(&self, row: &Object) -> bool {
        let row = json!(row);
        let is_it = |(database, id): &(String, String)| {
            row["participant"] == *database && row["transaction_id"] == *id
        };
        self.shared.iter().any(is_it)
    }

    /// How many prepared branches the coordinator's own count of branches in doubt lacks.
    pub fn uncounted(&self) -> u64 {
        let is_uncounted = |one: &&DatabaseBranch| is_prepared(one) && !self.shared.contains(&key(one));
        self.branches.iter().filter(is_uncounted).count() as u64
    }
}

fn key(branch: &DatabaseBranch) -> (String, String) {
    (branch.database.clone(), branch.transaction_id.clone())
}

fn matches(branch: &DatabaseBranch, filter: &ListTransactionsRequest) -> bool {
    let id = &branch.transaction_id;
    (filter.participant.is_empty() || filter.participant == branch.database)
        && id.starts_with(&filter.id_prefix)
        && id.contains(&filter.id_contains)
        && view::age_ms(branch.since) >= filter.older_than.as_ref().map(view::millis)
}

/// The XA ids that a database's operation names; none if it is no list of branches.
fn listed(id: &str, database: &str, operation: &[u8]) -> Vec<String> {
    let (branches, tag) = (xa::read_list(id, operation), Tag::of(database));
    let text = |branch| XaId { branch, tag }.to_string();
    branches.into_iter().flatten().map(text).collect()
}

/// Whether the agent has acknowledged the commit of this very branch. `view` must have its operations. The state is unknown
/// if the database has lost that commit since, and its agent's last report may then be older than the commit.
fn is_acknowledged(branch: &DatabaseBranch, view: &View) -> bool {
    let is_lost = |state| state == BranchState::Unknown && view.outcome() == Outcome::Committed;
    view.branches.iter().any(|one| {
        one.participant == branch.database
            && (one.state() == BranchState::Committed || is_lost(one.state()))
            && !is_resource_list(&one.operation)
            && listed(&view.transaction_id, &one.participant, &one.operation).contains(&branch.xa_id)
    })
}

/// A sentence for each database that lacks this transaction or may lack it, until an operator has settled that.
pub async fn loss_warnings(client: &Client, id: &str) -> Result<Vec<String>, Error> {
    if !is_sql_id(id) {
        return Ok(Vec::new());
    }
    let all = client.operators().all_losses(READ_TIMEOUT).await?;
    let warning = |one: &Loss| {
        let lacks = if one.until.is_some() { "may lack" } else { "lacks" };
        format!(
            "The database {} {lacks} its part; `covenant reconcile` lists it.",
            one.database
        )
    };
    let own = all.iter().filter(|one| one.id == id && !one.hazard);
    Ok(own.map(warning).collect())
}

/// The branches of one transaction in the databases.
#[derive(Default)]
pub struct OfTransaction {
    /// Those that an agent reports.
    pub reported: Vec<DatabaseBranch>,
    /// The others that the transaction names, each with the state that the coordinator has for its database.
    pub named: Vec<(DatabaseBranch, String)>,
    /// The nested transactions and calls that committed, if the application recorded any.
    pub tree: Option<Tree>,
    /// Whether the application recorded a tree that cannot be read.
    pub is_tree_unreadable: bool,
}

impl OfTransaction {
    /// Reads the branches of a transaction, which the coordinator need not know.
    pub async fn read(client: &Client, id: &str, seen: &DescribeTransactionResponse) -> Result<Self, Error> {
        if !is_sql_id(id) {
            return Ok(Self::default());
        }
        let (operators, mut view) = (client.operators(), seen.transaction.clone().unwrap_or_default());
        for (branch, wait) in view.branches.iter_mut().zip(&seen.waits) {
            branch.operation.clone_from(&wait.operation);
        }
        // Only a lookup by id has the operations of a committed transaction.
        if view.outcome() == Outcome::Committed {
            let found = operators.find(vec![id.to_owned()], READ_TIMEOUT).await?;
            for (branch, whole) in view
                .branches
                .iter_mut()
                .zip(found.into_iter().flat_map(|one| one.branches))
            {
                branch.operation = whole.operation;
            }
        }
        let mut reported = reported(client, id).await?;
        reported.retain(|one| is_finding(one) || !is_acknowledged(one, &view));
        let mut named = Vec::new();
        for one in &view.branches {
            let mut ids = listed(id, &one.participant, &one.operation);
            ids.retain(|xa_id| reported.iter().all(|other| other.xa_id != *xa_id));
            named.extend(ids.into_iter().map(|xa_id| {
                let branch = DatabaseBranch {
                    database: one.participant.clone(),
                    transaction_id: id.to_owned(),
                    xa_id,
                    detail: if is_resource_list(&one.operation) {
                        NOT_PROVEN
                    } else {
                        ""
                    }
                    .to_owned(),
                    ..DatabaseBranch::default()
                };
                (branch, view::branch_state(one.state))
            }));
        }
        let tree = view::tree::read(&view);
        Ok(Self {
            reported,
            named,
            is_tree_unreadable: tree.is_err(),
            tree: tree.unwrap_or_default(),
        })
    }

    /// The rows for [`view::database::BRANCHES`], first those that are reported.
    pub fn rows(&self) -> Vec<Object> {
        let named = self.named.iter().map(|(branch, state)| {
            let shown = view::database::branch(branch).with("needs_operator", false);
            shown.with("state", state).with("state_text", state)
        });
        let reported = self.reported.iter().map(view::database::branch);
        reported.chain(named).collect()
    }

    /// A sentence about what is missing from the tree, if anything is.
    pub fn tree_note(&self) -> Option<String> {
        let unreadable = self.is_tree_unreadable.then(|| view::tree::UNREADABLE.to_owned());
        unreadable.or_else(|| view::tree::omitted(self.tree.as_ref()?))
    }

    /// One sentence for each branch that did not end, or has not ended, as the transaction's outcome says.
    pub fn warnings(&self) -> Vec<String> {
        let sentence = |one: &DatabaseBranch| {
            let (state, database) = (view::database::state(one), &one.database);
            let meaning = crate::states::explain(view::database::KIND, state).1;
            format!("A branch in the database {database} is {state}. {meaning}")
        };
        let findings = self.reported.iter().filter(|one| is_finding(one));
        findings.map(sentence).collect()
    }
}

#[cfg(test)]
mod tests;
