//! Ends the loop: closes the sessions and the log, and lists the transactions that are left unfinished.

use covenant_rules::BranchState;
use covenant_rules::coordinator::{BranchView, State, View};
use serde::Serialize;
use tokio::time::Instant;
use tonic::Status;

use super::{Driver, Phase};
use crate::Error;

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
    /// From here on Execute is refused. Participants may still join, vote and acknowledge.
    pub(super) fn begin_stop(&mut self) {
        self.stop_at = Some(Instant::now() + self.drain);
        self.inputs.phase.send_replace(Phase::Stopping);
        if let count @ 1.. = self.machine.in_progress() {
            let bound = self.drain;
            tracing::info!("waiting up to {bound:?} (sessions.drain_ms) for {count} transactions to finish");
        }
    }

    pub(super) async fn stop(self) -> Result<Vec<Unfinished>, Error> {
        let why = Status::unavailable("the coordinator is shutting down; join again");
        for session in self.sessions.values() {
            session.outbox.end(why.clone());
        }
        self.services.end_all(&why);
        let branches = self.unconfirmed.total();
        if branches > 0 {
            tracing::warn!(
                branches,
                "abort decided, not confirmed: they may hold until the next start"
            );
        }
        let left = self.machine.running_after(None).map(unfinished).collect();
        let journal = self.journal.clone();
        drop(self);
        tokio::task::spawn_blocking(move || journal.close()).await??;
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
