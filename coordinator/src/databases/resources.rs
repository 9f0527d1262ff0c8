//! Keeps what the replicas last said about each XA resource, and the admin commands that wait for a scan.
//!
//! Nothing here is stored. The names are in the machine, and the reports are with those of the agents.

use std::collections::BTreeMap;
use std::time::Duration;

use covenant_agent::Overdue;
use covenant_proto::v1;
pub(crate) use covenant_proto::v1::{ListedBranch, ScanResourceResponse};
use covenant_rules::{Decision, Heuristic, Name};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::refusal;

/// Replicas scan every 2 s, so several scans have failed or stayed away after this time.
const SILENCE: Duration = Duration::from_secs(8);

/// The machine has no MIXED for one branch, and a hazard says the same: somebody must look at the data.
pub(crate) fn heuristic_of(given: &ListedBranch) -> Option<Heuristic> {
    match given.heuristic() {
        v1::Heuristic::Unspecified | v1::Heuristic::None => None,
        v1::Heuristic::Commit => Some(Heuristic::Commit),
        v1::Heuristic::Abort => Some(Heuristic::Abort),
        v1::Heuristic::Mixed | v1::Heuristic::Hazard => Some(Heuristic::Hazard),
    }
}

pub(crate) struct Resource {
    pub(crate) seen: Overdue,
    /// The last scan that succeeded, if there was one since `known`.
    pub(crate) scanned: Option<Instant>,
    known: Instant,
    /// By XA id. The sender takes the command's error, which is empty after a success.
    commands: BTreeMap<String, (Decision, oneshot::Sender<String>)>,
}

impl Default for Resource {
    fn default() -> Self {
        Self {
            seen: Overdue::default(),
            scanned: None,
            known: Instant::now(),
            commands: BTreeMap::new(),
        }
    }
}

impl Resource {
    /// The time since the last scan that succeeded, or since this coordinator learnt of the resource.
    pub(crate) fn unscanned_for(&self) -> Duration {
        self.scanned.unwrap_or(self.known).elapsed()
    }

    pub(crate) fn is_scanned(&self) -> bool {
        self.scanned.is_some_and(|at| at.elapsed() < SILENCE)
    }

    /// Checks that a replica is likely to fetch a command about this branch, and that no other one waits.
    pub(crate) fn takes_command(&mut self, name: &Name, xa_id: &str) -> Result<(), Status> {
        self.commands.retain(|_, (_, waiter)| !waiter.is_closed());
        let why = if !self.is_scanned() {
            format!("no replica scans the resource {name}; start the application, and run the command again")
        } else if self.commands.contains_key(xa_id) {
            "another command about this branch is under way; wait for its result".to_owned()
        } else {
            return Ok(());
        };
        let (code, values) = (Code::FailedPrecondition, &[("database", name as _)]);
        Err(refusal::with_values(code, "DATABASE_UNAVAILABLE", why, values))
    }

    pub(crate) fn command(&mut self, xa_id: String, decision: Decision) -> oneshot::Receiver<String> {
        let (waiter, result) = oneshot::channel();
        self.commands.insert(xa_id, (decision, waiter));
        result
    }

    /// What an operator, who is still waiting, wants done with a branch. The command fails if the resource has
    /// already ended the branch in the other way.
    pub(crate) fn ordered(&mut self, xa_id: &str, heuristic: Option<Heuristic>) -> Option<Decision> {
        let (decision, waiter) = self.commands.get(xa_id)?;
        let error = match (heuristic, decision) {
            (Some(Heuristic::Commit), Decision::Abort) => "the resource has committed it by itself",
            (Some(Heuristic::Abort), Decision::Commit) => "the resource has rolled it back by itself",
            _ => return (!waiter.is_closed()).then_some(*decision),
        };
        let (_, waiter) = self.commands.remove(xa_id)?;
        drop(waiter.send(error.to_owned()));
        None
    }

    /// Ends the commands whose branches a complete scan no longer lists.
    pub(crate) fn end_commands(&mut self, is_listed: impl Fn(&str) -> bool) {
        for (_, (_, waiter)) in self.commands.extract_if(.., |xa_id, _| !is_listed(xa_id)) {
            drop(waiter.send(String::new()));
        }
    }
}
