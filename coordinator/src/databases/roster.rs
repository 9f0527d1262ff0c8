//! Says what is known about a database or an XA resource at this moment. It changes nothing.

use std::time::Duration;

use covenant_losses::Losses;
use covenant_rules::{Coordinator, Lineage, Name};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::failures::Failures;
use super::{Databases, Report, Resource, Stamper, State, word};
use crate::clock::Clock;
use crate::refusal;

#[derive(Clone, Copy)]
pub(crate) struct Roster<'a> {
    pub(crate) machine: &'a Coordinator,
    pub(crate) databases: &'a Databases,
    pub(crate) failures: &'a Failures,
    pub(crate) losses: &'a Losses,
    pub(crate) clock: &'a Clock,
}

pub(crate) fn not_whole(why: &str) -> Status {
    let why = format!("a snapshot could show a part of a transaction: {why}");
    refusal::new(Code::FailedPrecondition, "SNAPSHOT_NOT_WHOLE", why)
}

impl<'a> Roster<'a> {
    /// The lineage that holds this name, which for an agent is its database's identity. It need not be connected.
    pub(crate) fn identity(self, name: &Name) -> Option<Lineage> {
        Some(self.machine.participant(name)?.lineage).filter(|one| *one != Lineage::NOBODY)
    }

    /// Whether the holder of this name has a session, and so can vote.
    pub(crate) fn is_connected(self, name: &Name) -> bool {
        (self.identity(name)).is_some_and(|lineage| self.machine.is_joined(name, lineage))
    }

    /// Whether a database's agent has a session, or some replica scans an XA resource.
    pub(crate) fn is_attended(self, name: &Name) -> bool {
        self.is_connected(name) || self.is_scanned(name)
    }

    /// Whether this database's agent has a session, and has reported that it has no problem.
    pub(crate) fn is_well(self, name: &Name) -> bool {
        let has_no_problem = |report: &Report| report.summary.problem.is_empty();
        self.is_connected(name) && self.databases.agents.report(name).is_some_and(has_no_problem)
    }

    /// Why transactions cannot commit in this database, if that is known.
    pub(crate) fn database_problem(self, name: &Name) -> Option<&'a str> {
        let report = self.databases.agents.report(name);
        let reported = report.map(|one| &*one.summary.problem);
        let failing = || self.failures.of_database(name, Instant::now());
        reported.filter(|problem| !problem.is_empty()).or_else(failing)
    }

    pub(crate) fn resource(self, name: &Name) -> Option<&'a Resource> {
        (self.databases.resources.get(name)).filter(|_| self.machine.is_resource(name))
    }

    pub(crate) fn is_scanned(self, name: &Name) -> bool {
        self.resource(name).is_some_and(Resource::is_scanned)
    }

    /// For how long some resource manager with this name has not been scanned, and its address if there are several.
    pub(crate) fn unscanned(self, name: &Name) -> Option<(Duration, Option<&'a str>)> {
        let all = (self.resource(name)?.unscanned_for(), None);
        let one = self.databases.losses.scans.neglected(name, self.clock.now());
        Some(one.map_or(all, |(address, age)| (Duration::from_millis(age), Some(address))))
    }

    /// The streams of these databases' agents, if nothing is known that would tear a snapshot of them.
    pub(crate) fn stampers(self, names: &[Name]) -> Result<Vec<(Name, Stamper)>, Status> {
        let stamper = |name: &Name| {
            self.check_whole(name)?;
            let stamper = self.databases.holds.stampers.get(name);
            let open = stamper.filter(|one| !one.is_closed());
            let why = match (open, self.databases.agents.report(name)) {
                _ if !self.is_connected(name) => {
                    (self.database_problem(name)).unwrap_or("its agent is not connected")
                }
                (Some(open), Some(_)) => return Ok((name.clone(), open.clone())),
                _ => "it is no database, or its agent is starting or must be upgraded",
            };
            let why = format!("{name} cannot be part of a snapshot now: {why}");
            let code = "DATABASE_UNAVAILABLE";
            Err(refusal::with_values(
                Code::Unavailable,
                code,
                why,
                &[("database", name)],
            ))
        };
        names.iter().map(stamper).collect()
    }

    fn check_whole(self, name: &Name) -> Result<(), Status> {
        if self.machine.is_resource(name) {
            let why = "is an XA resource, and only a database with an agent can be part of a snapshot";
            return Err(refusal::invalid("databases", format!("{name} {why}")));
        }
        if self.identity(name).is_none() {
            return Err(self.databases.agents.unknown(name));
        }
        if self.losses.casts_doubt_on(name) {
            let why = format!("{name} may lack commits; settle what `covenant reconcile` lists");
            return Err(not_whole(&why));
        }
        let reported = self.databases.agents.report(name).into_iter();
        let mut states = reported.flat_map(|one| &one.branches).map(|one| one.state());
        let torn = states.find(|state| matches!(state, State::Unexplained | State::Mismatch | State::Lost));
        let why = |state| {
            format!(
                "{name} has a branch that is {}; see `covenant branch list`",
                word(state)
            )
        };
        torn.map_or(Ok(()), |state| Err(not_whole(&why(state))))
    }
}
