//! Gives reports of lock waits to the graph, and tells it what is known about their transactions.
//!
//! It only looks transactions up. The graph chooses the victim of a deadlock.

use covenant_agent::xa::first_run;
use covenant_proto::v1::ReportWaitsRequest;
use covenant_rules::coordinator::State;
use covenant_rules::{Name, TransactionId};
use covenant_waits::Standing;

use crate::clock::unix_millis;
use crate::driver::Driver;

impl Driver {
    pub(crate) fn take_waits(&mut self, report: ReportWaitsRequest) {
        let mut graph = std::mem::take(&mut self.databases.waits.graph);
        let step = graph.report(unix_millis(), report, |id| self.standing(id));
        self.databases.waits.graph = graph;
        self.databases.waits.perform(step);
    }

    /// A library's transaction is unknown here until its commit, and its id says when its first run began.
    fn standing(&mut self, id: &str) -> Standing {
        let found = TransactionId::new(id).ok().and_then(|id| self.get(id, None).ok());
        let view = found.map(|found| found.view).filter(|view| view.state.is_some());
        let is_decided = (view.as_ref()).is_some_and(|view| view.state != Some(State::Preparing));
        let is_database = |name: &Name| self.databases.agents.report(name).is_some();
        match view.filter(|view| !view.branches.iter().any(|one| is_database(&one.participant))) {
            // Callers of Execute know a deadlock as a CONFLICT, and try again after that code.
            Some(view) => Standing {
                is_decided,
                began: view.created.unwrap_or_default(),
                code: "CONFLICT",
            },
            None => Standing {
                is_decided,
                began: first_run(id).unwrap_or_default(),
                code: "DEADLOCK",
            },
        }
    }
}
