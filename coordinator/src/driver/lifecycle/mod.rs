//! Ends the loop.

pub(super) mod stopping;

use std::sync::Arc;
use std::time::Duration;

use covenant_cluster::Tenure;
use covenant_fault::CrashPoint;
use covenant_rules::coordinator::SessionId;
use tokio::time::Instant;
use tonic::Status;

use crate::storage::crash::Crash;
use crate::{Config, Error, refusal};

/// Everything that can end the loop: a lost leadership, a stop, an error or a crash point.
pub(crate) struct Lifecycle {
    /// Only in a cluster.
    pub(crate) leadership: Option<Arc<Tenure>>,
    /// After SIGTERM: when the loop ends at the latest.
    pub(super) stop_at: Option<Instant>,
    /// How long a stop waits for unfinished work.
    drain: Duration,
    /// The standby that takes over at the stop, and the audit entry if an operator asked for the handover.
    successor: Option<(String, Option<Vec<u8>>)>,
    /// An error that ends the loop before anything of this round is written or sent.
    pub(super) failed: Option<Error>,
    pub(super) crash: Crash,
    /// The session whose message ends the process once it is sent. No further effects are performed while this is set.
    pub(super) crashing: Option<(SessionId, CrashPoint)>,
}

impl Lifecycle {
    pub(super) fn new(config: &Config, leadership: Option<Arc<Tenure>>, crash: Crash) -> Self {
        Self {
            leadership,
            stop_at: None,
            drain: Duration::from_millis(config.sessions.drain_ms),
            successor: None,
            failed: None,
            crash,
            crashing: None,
        }
    }

    /// Whether this server has lost the log. Checked after an input arrives and before it is processed (H5).
    pub(super) fn is_deposed(&self) -> bool {
        self.leadership
            .as_ref()
            .is_some_and(|leadership| !leadership.lasts())
    }

    /// Completes when this server has lost the log, which never happens outside a cluster.
    pub(super) fn deposed(&self) -> impl Future<Output = ()> + use<> {
        let leadership = self.leadership.clone();
        async move {
            match leadership {
                Some(leadership) => leadership.over().await,
                None => std::future::pending().await,
            }
        }
    }

    /// Lets another database take this name in the list that a cluster keeps (H10).
    pub(super) fn retire_database(&self, name: &covenant_rules::Name) {
        if let Some(leadership) = &self.leadership {
            leadership.member().retire_database(name.as_str());
        }
    }

    pub(crate) fn check_not_stopping(&self) -> Result<(), Status> {
        self.stop_at.map_or(Ok(()), |_| Err(refusal::stopping()))
    }
}
