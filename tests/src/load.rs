//! Callers in the background that send transfers of 1 from alice to bob and remember what they were told.

use std::time::Duration;

use anyhow::{Result, ensure};
use covenant_client::Client;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::checks::{Caller, Told};
use crate::{Cluster, Transfer, eventually};

/// The pause after a call without an outcome, so that a server that refuses is not flooded.
const BACK_OFF: Duration = Duration::from_millis(200);

/// Running callers.
pub struct Load {
    /// Counts commits. The callers stop when it is dropped.
    committed: watch::Receiver<usize>,
    callers: JoinSet<Vec<Caller>>,
}

impl Load {
    /// Each caller waits up to `timeout` for an answer, and then for `pause` before its next transfer.
    pub fn start(cluster: &Cluster, count: usize, timeout: Duration, pause: Duration) -> Self {
        Self::through(cluster.client(), "L", count, timeout, pause)
    }

    /// Like `start`, through any client and with ids that begin with `prefix`.
    pub fn through(
        client: &Client,
        prefix: &'static str,
        count: usize,
        timeout: Duration,
        pause: Duration,
    ) -> Self {
        let (counter, committed) = watch::channel(0);
        let mut callers = JoinSet::new();
        for caller in 0..count {
            let (client, counter) = (client.clone(), counter.clone());
            callers.spawn(async move {
                let mut sent = Vec::new();
                while !counter.is_closed() {
                    let transfer = Transfer::new(format!("{prefix}{caller}-{}", sent.len()), 1);
                    let answer = client.execute(&transfer.transaction(), timeout).await;
                    let told = answer.as_ref().map_or(Told::Nothing, Told::from);
                    sent.push(transfer.caller(told));
                    counter.send_modify(|count| *count += usize::from(told == Told::Committed));
                    tokio::time::sleep(if told == Told::Nothing { BACK_OFF } else { pause }).await;
                }
                sent
            });
        }
        Self { committed, callers }
    }

    /// Waits until `transfers` transfers have committed in total.
    pub async fn reach(&self, transfers: usize) -> Result<()> {
        eventually(async || {
            ensure!(*self.committed.borrow() >= transfers);
            Ok(())
        })
        .await
    }

    /// Waits until `transfers` more transfers have committed.
    pub async fn advance(&self, transfers: usize) -> Result<()> {
        let committed = *self.committed.borrow();
        self.reach(committed + transfers).await
    }

    /// Lets the calls under way end, and returns all that were sent.
    pub async fn end(self) -> Vec<Caller> {
        drop(self.committed);
        self.callers.join_all().await.concat()
    }
}
