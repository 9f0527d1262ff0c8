//! Finds out which prepared branch an InnoDB transaction is. No list of MySQL or MariaDB has both ids.
//!
//! A probe asks for a shared lock on the row that the branch has written as its *proof*, which only that branch can hold. It waits until the list of lock waits
//! has named its blocker, and is then cancelled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use covenant_agent::xa::{Tag, XaId};
use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use tokio::task::{AbortHandle, JoinSet};

use super::{Address, all_prepared};
use crate::Error;
use crate::servers::prepared::Prepared;

/// The most probes at a time. Each has a connection of its own.
const MAX_PROBES: usize = 8;

/// How long a probe waits for a look to see it, in seconds. That is longer than the longest pause between two looks.
const PROBE_TIMEOUT_S: u64 = 5;

pub(super) struct Probes {
    address: Arc<Address>,
    /// The prepared branches, as last listed, and what is known about each.
    branches: BTreeMap<XaId, Branch>,
    running: JoinSet<Result<(), Error>>,
    /// The connections of the probes that have been seen, and are still to be cancelled.
    seen: Vec<u64>,
}

#[derive(Default)]
struct Branch {
    /// Its last probe: the connection, once that is open, and the task.
    probe: Option<(Arc<OnceLock<u64>>, AbortHandle)>,
    /// InnoDB's id.
    transaction: Option<String>,
}

impl Probes {
    pub(super) fn new(address: Arc<Address>) -> Self {
        Self {
            address,
            branches: BTreeMap::new(),
            running: JoinSet::new(),
            seen: Vec::new(),
        }
    }

    /// The prepared branch that a probe has found to be this InnoDB transaction.
    pub(super) fn branch(&self, transaction: &str) -> Option<&XaId> {
        let mut all = self.branches.iter();
        all.find_map(|(id, one)| (one.transaction.as_deref() == Some(transaction)).then_some(id))
    }

    /// If this waiting connection is a probe, notes which transaction blocks it. Returns whether it is one.
    pub(super) fn learn(&mut self, waiter: u64, blockers: &[String]) -> bool {
        let is_probe =
            |one: &&mut Branch| (one.probe.as_ref()).is_some_and(|(id, _)| id.get() == Some(&waiter));
        let Some(branch) = self.branches.values_mut().find(is_probe) else {
            return false;
        };
        if let [only] = blockers {
            branch.transaction = Some(only.clone());
            self.seen.push(waiter);
        }
        true
    }

    /// Starts probes if one of these blockers is unknown. Most branches commit within milliseconds, so a branch is probed
    /// only when it is listed for the second time.
    pub(super) async fn advance(
        &mut self,
        connection: &mut Conn,
        tag: Tag,
        blockers: BTreeSet<&String>,
    ) -> Result<(), Error> {
        while let Some(probe) = self.seen.pop() {
            // It may have ended by itself.
            let _ = connection.query_drop(format!("KILL QUERY {probe}")).await;
        }
        while self.running.try_join_next().is_some() {}
        if blockers.iter().all(|id| self.branch(id).is_some()) {
            return Ok(());
        }
        let (listed, mut due) = (all_prepared(connection).await?, Vec::new());
        let mut before = std::mem::take(&mut self.branches);
        for prepared in listed {
            if let Prepared::Branch(id) = prepared
                && id.tag == tag
            {
                let known = before.remove(&id);
                let is_due = |one: &Branch| {
                    one.transaction.is_none() && one.probe.as_ref().is_none_or(|(_, task)| task.is_finished())
                };
                due.extend(known.as_ref().is_some_and(is_due).then(|| id.clone()));
                self.branches.insert(id, known.unwrap_or_default());
            }
        }
        // A new branch may be what its own transaction waits for, which should be told soon.
        due.sort_by_key(|id| std::cmp::Reverse(id.branch.created));
        due.truncate(MAX_PROBES.saturating_sub(self.running.len()));
        for id in due {
            let opened = Arc::new(OnceLock::new());
            let task = self
                .running
                .spawn(probe(self.address.clone(), id.clone(), opened.clone()));
            self.branches.entry(id).or_default().probe = Some((opened, task));
        }
        Ok(())
    }
}

async fn probe(address: Arc<Address>, id: XaId, opened: Arc<OnceLock<u64>>) -> Result<(), Error> {
    let mut connection = address.connect().await?;
    opened.get_or_init(|| connection.id().into());
    let wait = format!(
        "SET SESSION innodb_lock_wait_timeout = {PROBE_TIMEOUT_S}; SELECT 1 FROM covenant_proof FORCE INDEX (PRIMARY) \
         WHERE deadline = {} AND xa_id = '{id}' LOCK IN SHARE MODE",
        id.branch.deadline
    );
    // It is cancelled, times out, or gets the lock because the branch has ended.
    let _ = connection.query_drop(wait).await;
    Ok(())
}
