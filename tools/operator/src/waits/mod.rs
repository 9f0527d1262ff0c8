//! Reads who waits for whose locks, and the recent deadlocks.

pub mod graph;
pub mod status;
pub mod view;

use std::collections::BTreeMap;

use covenant_client::v1::lock_service_client::LockServiceClient;
use covenant_client::v1::{
    DatabaseBranch, DatabaseBranchState, Deadlock, ListWaitsRequest, ListWaitsResponse, LockOwner, LockWait,
    WaitReporter,
};
use covenant_client::{Client, Error, bounded};
use covenant_kit::READ_TIMEOUT;
use covenant_kit::exit::Failure;

use crate::search;
use graph::Graph;

/// Which waits and deadlocks to show. An empty field matches all.
#[derive(Clone, Copy, Default)]
pub struct Filter<'a> {
    /// The name of a database or another participant.
    pub participant: &'a str,
    /// A transaction's id.
    pub transaction_id: &'a str,
}

impl Filter<'_> {
    fn is_at(&self, participant: &str) -> bool {
        self.participant.is_empty() || self.participant == participant
    }

    fn has(&self, deadlock: &Deadlock) -> bool {
        let id = self.transaction_id;
        let is_own = |wait: &LockWait| wait.waiter.as_ref().is_some_and(|one| one.transaction_id == id);
        deadlock.cycle.iter().any(|wait| self.is_at(&wait.participant))
            && (id.is_empty() || deadlock.victim == id || deadlock.cycle.iter().any(is_own))
    }
}

/// A branch in doubt that others wait for.
pub struct BlockingBranch {
    /// The database or participant that has it.
    pub participant: String,
    /// The branch.
    pub owner: LockOwner,
    /// How many waits are directly behind it.
    pub waits: usize,
    /// What its agent reports about it, if anything.
    pub reported: Option<DatabaseBranch>,
}

/// What the coordinator knows about lock waits.
pub struct Waits {
    /// The waits that match the filter, and those of their blockers.
    pub graph: Graph,
    /// How many waits the coordinator listed, before the filter.
    pub listed: u64,
    /// How many waits the coordinator knows.
    pub total: u64,
    /// The branches in doubt among the blockers in `graph`.
    pub in_doubt: Vec<BlockingBranch>,
    /// The recent deadlocks that match the filter, newest first.
    pub deadlocks: Vec<Deadlock>,
    /// Those that report their waits now, whatever the filter: a wait anywhere may be part of a cycle.
    pub reporters: Vec<WaitReporter>,
    /// The databases whose agents do not report waits now.
    pub silent: Vec<String>,
}

impl Waits {
    /// Asks the coordinator. It fails if the filter names an unknown participant.
    pub async fn read(client: &Client, filter: Filter<'_>) -> Result<Self, Failure> {
        let (mut found, operators) = (Self::of(ask(client).await?, filter), client.operators());
        let reports = |name: &str| found.reporters.iter().any(|one| one.participant == name);
        // A mistyped name must not look like a database where nobody waits.
        if !filter.participant.is_empty() && !reports(filter.participant) {
            search::participant(client, filter.participant).await?;
        }
        let mut silent = Vec::from_iter(
            operators
                .databases(READ_TIMEOUT)
                .await?
                .into_iter()
                .filter(|one| !crate::view::database::is_resource(one))
                .map(|one| one.name),
        );
        if !filter.participant.is_empty() && !silent.iter().any(|name| name == filter.participant) {
            silent.push(filter.participant.to_owned());
        }
        silent.retain(|name| !reports(name));
        found.silent = silent;
        if !found.in_doubt.is_empty() {
            found.explain(operators.all_database_branches("", "", READ_TIMEOUT).await?);
        }
        Ok(found)
    }

    /// The part of an answer that matches the filter.
    pub fn of(mut answer: ListWaitsResponse, filter: Filter<'_>) -> Self {
        let listed = answer.waits.len() as u64;
        let graph =
            Graph::new(answer.waits).around(filter.transaction_id, |wait| filter.is_at(&wait.participant));
        let blocking = |(participant, owner, waits): (&str, &LockOwner, usize)| BlockingBranch {
            participant: participant.to_owned(),
            owner: owner.clone(),
            waits,
            reported: None,
        };
        answer.deadlocks.retain(|one| filter.has(one));
        Self {
            in_doubt: graph.branches_in_doubt().map(blocking).collect(),
            graph,
            listed,
            total: answer.total,
            deadlocks: answer.deadlocks,
            reporters: answer.reporters,
            silent: Vec::new(),
        }
    }

    /// Adds what the agents report about the branches in doubt.
    pub fn explain(&mut self, mut reported: Vec<DatabaseBranch>) {
        reported.retain(|one| !one.transaction_id.is_empty() && crate::databases::is_prepared(one));
        // Of a transaction's branches in one database, the last one stays, and should be one that needs an operator.
        reported.sort_by_key(|one| one.state() != DatabaseBranchState::Prepared);
        let reported = BTreeMap::from_iter(
            reported
                .iter()
                .map(|one| ((&one.database, &one.transaction_id), one)),
        );
        for one in &mut self.in_doubt {
            let found = reported.get(&(&one.participant, &one.owner.transaction_id));
            one.reported = found.copied().cloned();
        }
    }
}

async fn ask(client: &Client) -> Result<ListWaitsResponse, Error> {
    let call = |channel, until| async move {
        let mut service = LockServiceClient::new(channel);
        service.list_waits(bounded(ListWaitsRequest {}, until)).await
    };
    Ok(client.link().ask(READ_TIMEOUT, call).await?.into_inner())
}
