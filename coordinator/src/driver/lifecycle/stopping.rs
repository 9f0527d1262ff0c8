//! Ends the loop: closes the sessions and the log, and lists the transactions that are left unfinished.
//!
//! A stop refuses new work at once, and waits at most `sessions.drain_ms` for the rest. The leadership is released only
//! after the log is closed.

use std::sync::Arc;
use std::time::Duration;

use covenant_cluster::Tenure;
use covenant_rules::BranchState;
use covenant_rules::coordinator::{BranchView, State, View};
use serde::Serialize;
use tokio::time::Instant;
use tonic::Status;

use crate::Error;
use crate::driver::{Driver, Phase};

/// How long running transactions may take to finish before a standby takes over.
const HAND_OVER_DRAIN: Duration = Duration::from_millis(100);

/// A transaction that was not finished when the coordinator stopped. The next start on the same directory finishes it.
#[derive(Clone, Debug, Serialize)]
pub struct Unfinished {
    /// The caller's id.
    pub transaction_id: String,
    /// Whether the decision is COMMIT. If not, it will abort.
    pub committed: bool,
    /// The participants whose branch has not ended; they may hold money or locks meanwhile.
    pub participants: Vec<String>,
}

impl Driver {
    /// Whether a stop should wait. The outcome of an HTTP request that it cuts off would be unknown.
    pub(in crate::driver) fn is_busy(&self) -> bool {
        self.machine.in_progress() > 0 || !self.services.http.is_idle()
    }

    /// Hands the log to a standby if this server's disk is full.
    pub(in crate::driver) fn hand_over_if_full(&mut self) {
        let has_standby = |leadership: &Arc<Tenure>| leadership.member().successor().is_some();
        if self.lifecycle.stop_at.is_none()
            && self.storage.room.is_full()
            && self.lifecycle.leadership.as_ref().is_some_and(has_standby)
        {
            self.begin_stop();
        }
    }

    /// H15: ends this incarnation once it has stored that the log has gone back. The next one gives the log a new lineage.
    pub(in crate::driver) fn start_again_if_gone_back(&mut self) {
        if self.machine.is_suspect()
            && self.lifecycle.stop_at.is_none()
            && self.cold_start.has_gone_back(&self.machine)
        {
            let own = |leadership: &Arc<Tenure>| (leadership.member().cluster().answered_by, None);
            self.lifecycle.successor = self.lifecycle.leadership.as_ref().map(own);
            self.lifecycle.drain = Duration::ZERO;
            self.begin_stop();
        }
    }

    pub(crate) fn hand_over(&mut self, address: String, audit: Vec<u8>) -> Result<(), Status> {
        self.lifecycle.check_not_stopping()?;
        self.lifecycle.successor = Some((address, Some(audit)));
        self.begin_stop();
        Ok(())
    }

    /// From here on Execute is refused. Participants may still join, vote and acknowledge.
    pub(in crate::driver) fn begin_stop(&mut self) {
        let leadership = self.lifecycle.leadership.as_ref();
        let standby = leadership.and_then(|leadership| leadership.member().successor());
        let standby = standby.map(|address| (address, None));
        self.lifecycle.successor = self.lifecycle.successor.take().or(standby);
        if self.lifecycle.successor.is_some() {
            self.lifecycle.drain = self.lifecycle.drain.min(HAND_OVER_DRAIN);
        }
        self.lifecycle.stop_at = Some(Instant::now() + self.lifecycle.drain);
        self.inputs.phase.send_replace(Phase::Stopping);
        if let count @ 1.. = self.machine.in_progress() {
            let bound = self.lifecycle.drain;
            tracing::info!("waiting up to {bound:?} (sessions.drain_ms) for {count} transactions to finish");
        }
        if !self.services.http.is_idle() {
            tracing::info!(
                "waiting up to {:?} (sessions.drain_ms) for HTTP steps to get their responses",
                self.lifecycle.drain
            );
        }
    }

    pub(in crate::driver) async fn stop(self) -> Result<Vec<Unfinished>, Error> {
        let why = Status::unavailable("the coordinator is shutting down; join again");
        for session in self.sessions.open.values() {
            session.send_queue.end(why.clone());
        }
        self.services.end_all(&why);
        let branches = self.transactions.unconfirmed.total();
        if branches > 0 && self.lifecycle.leadership.is_none() {
            tracing::warn!(
                branches,
                "abort decided, not confirmed: these branches may keep their holds until the coordinator starts \
                 again"
            );
        }
        let left = self.machine.running_after(None).map(unfinished).collect();
        let (journal, leadership) = (self.storage.journal.clone(), self.lifecycle.leadership.clone());
        let (successor, audit) = self.lifecycle.successor.clone().unwrap_or_default();
        let audit = leadership.clone().zip(audit);
        self.inputs
            .phase
            .send_replace(leadership.as_ref().map_or(Phase::Stopping, |_| Phase::Standby));
        drop(self);
        let close = move || {
            journal.close()?;
            audit.map_or(Ok(()), |(leadership, entry)| {
                covenant_journal::add_to_chain(&*leadership, &entry)
            })
        };
        let closed = tokio::task::spawn_blocking(close).await?;
        // After losing the log, the list of unfinished transactions may be out of date.
        if leadership.as_ref().is_some_and(|leadership| !leadership.lasts()) {
            return Ok(Vec::new());
        }
        closed?;
        if let Some(leadership) = leadership {
            leadership.release(&successor).await;
        }
        Ok(left)
    }
}

fn unfinished(view: View) -> Unfinished {
    use BranchState::{Committed, Forgotten, ReadOnly};
    let is_open = |branch: &&BranchView| !matches!(branch.state, Committed | Forgotten | ReadOnly);
    let open = view.branches.iter().filter(is_open);
    Unfinished {
        transaction_id: view.transaction_id.to_string(),
        // Closing the log forces a COMMIT that was only appended.
        committed: matches!(view.state, Some(State::Deciding | State::Committing)),
        participants: open.map(|branch| branch.participant.to_string()).collect(),
    }
}
