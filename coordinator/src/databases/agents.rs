//! Keeps what the databases' agents last reported, and passes released branches and admin commands on to them.
//!
//! Nothing here is stored, and no rule depends on it. Agents report again within a second after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use covenant_losses::MAX_DATABASES;
pub(crate) use covenant_proto::time::millis;
pub(crate) use covenant_proto::v1::DatabaseBranchState as State;
pub(crate) use covenant_proto::v1::Outage;
use covenant_proto::v1::{AttendResponse, BranchCommand, BranchCommandResult, BranchResolution};
pub(crate) use covenant_proto::v1::{Database, DatabaseBranch};
use covenant_rules::{Name, UnixMillis};
use tokio::sync::{mpsc, oneshot};
use tonic::{Code, Status};

use crate::refusal;

/// The most branches in one report.
pub(crate) const MAX_REPORTED_BRANCHES: usize = 1_000;

/// The most admin commands that wait for the result from one agent.
const MAX_COMMANDS: usize = 64;

/// How long libraries are asked for attestations after an agent's sweep has named its role.
const ATTESTING_MS: u64 = 5_000;

/// The most known databases that an error names.
const MAX_NAMED: usize = 20;

/// An agent's report, with its branches sorted by XA id.
pub(crate) struct Report {
    pub(crate) summary: Database,
    pub(crate) branches: Vec<DatabaseBranch>,
}

impl Report {
    pub(crate) fn branch(&self, xa_id: &str) -> Option<&DatabaseBranch> {
        let at = self.branches.binary_search_by_key(&xa_id, |one| &one.xa_id);
        self.branches.get(at.ok()?)
    }

    /// How many branches are in this state. If the list is cut off, the summary has the rest.
    pub(crate) fn count(&self, state: State) -> u64 {
        let listed = |state| self.branches.iter().filter(|one| one.state() == state).count() as u64;
        let summed = match state {
            _ if self.branches.len() < MAX_REPORTED_BRANCHES => 0,
            State::Prepared => {
                let others = listed(State::Undecided) + listed(State::Stuck);
                self.summary.prepared.saturating_sub(others)
            }
            State::Foreign => self.summary.foreign,
            _ => 0,
        };
        listed(state).max(summed)
    }

    /// When the transaction of the oldest prepared branch began. Foreign branches do not count.
    pub(crate) fn oldest_prepared(&self) -> Option<UnixMillis> {
        let prepared = self.branches.iter().filter(|one| is_prepared(one.state()));
        prepared.filter_map(|one| millis(one.since)).min()
    }
}

/// Whether a branch of this coordinator is still prepared in this state.
pub(crate) fn is_prepared(state: State) -> bool {
    matches!(state, State::Prepared | State::Undecided | State::Stuck)
}

pub(crate) fn word(state: State) -> &'static str {
    state.as_str_name().trim_start_matches("DATABASE_BRANCH_STATE_")
}

/// The loop's end of an Attend stream.
pub(crate) struct Stream {
    pub(crate) frames: mpsc::Sender<Result<AttendResponse, Status>>,
    pub(crate) end: oneshot::Sender<Status>,
}

struct Entry {
    report: Report,
    /// The newest stream and its number, while it is open.
    stream: Option<(u64, Stream)>,
    /// Who waits for the result of each command. A result may come on a later stream than its command.
    commands: BTreeMap<u64, oneshot::Sender<String>>,
}

#[derive(Default)]
pub(crate) struct Agents {
    entries: BTreeMap<Name, Entry>,
    last_stream: u64,
    /// The known participants that an application has asked about as a database, even if no agent has reported.
    pub(crate) used: BTreeSet<Name>,
    /// The roles of the agents that accept attestations (A26), and when each expires.
    attesting: BTreeMap<Name, (u32, UnixMillis)>,
    /// Transactions that were aborted because an agent found one of their branches past its deadline.
    pub(crate) sweep_aborts: u64,
}

impl Agents {
    pub(crate) fn report(&self, name: &Name) -> Option<&Report> {
        self.entries.get(name).map(|entry| &entry.report)
    }

    /// The reports of the databases from this name on, or of all, sorted by name.
    pub(crate) fn reports_from(&self, from: Option<&Name>) -> impl Iterator<Item = (&Name, &Report)> {
        let from = from.map_or(Bound::Unbounded, |from| Bound::Included(from.clone()));
        let range = self.entries.range((from, Bound::Unbounded));
        range.map(|(name, entry)| (name, &entry.report))
    }

    /// The refusal for a name that no agent has joined with.
    pub(crate) fn unknown(&self, name: &Name) -> Status {
        let problem = self.report(name).map(|report| &report.summary.problem);
        let why = if let Some(problem) = problem.filter(|problem| !problem.is_empty()) {
            format!(
                "the agent of the database {name} has not joined this coordinator, and reports: {problem}"
            )
        } else {
            let others = self.reports_from(None).filter(|(one, _)| *one != name);
            let mut others = others.map(|(one, _)| one.as_str());
            let named = Vec::from_iter(others.by_ref().take(MAX_NAMED)).join(", ");
            let known = match others.count() {
                _ if named.is_empty() => "no other database is known".to_owned(),
                0 => format!("the known databases are {named}"),
                more => format!("the known databases are {named}, and {more} more"),
            };
            format!(
                "no agent has joined this coordinator for the database {name}; {known}. Correct the name, or start its \
             agent with `covenant serve --database {name}=URL` or `covenant database run {name}=URL`"
            )
        };
        refusal::with_values(
            Code::FailedPrecondition,
            "DATABASE_UNKNOWN",
            why,
            &[("database", name)],
        )
    }

    pub(crate) fn check_room(&self, name: &Name) -> Result<(), Status> {
        if self.entries.len() < MAX_DATABASES || self.entries.contains_key(name) {
            return Ok(());
        }
        let why = format!(
            "too many databases are known: the bound MAX_DATABASES is {MAX_DATABASES}; remove one that is no longer \
             used with `covenant participant retire`"
        );
        Err(refusal::new(Code::ResourceExhausted, "BOUND_REACHED", why))
    }

    /// Notes the role in a GetLog. One without a role changes nothing, because an agent that stands by sends those.
    pub(crate) fn note_attesting(&mut self, name: &Name, role: u32, now: UnixMillis) {
        if self.attesting.remove(name).is_none() && self.attesting.len() >= MAX_DATABASES {
            self.attesting.retain(|_, (_, until)| now < *until);
        }
        if self.attesting.len() < MAX_DATABASES {
            self.attesting.insert(name.clone(), (role, now + ATTESTING_MS));
        }
    }

    pub(crate) fn attesting(&self, name: &Name, now: UnixMillis) -> Option<u32> {
        let (role, until) = *self.attesting.get(name)?;
        (now < until).then_some(role)
    }

    /// Keeps the report of an XA resource, which has no stream.
    pub(crate) fn put(&mut self, name: &Name, report: Report) {
        let entry = Entry {
            report,
            stream: None,
            commands: BTreeMap::new(),
        };
        self.entries.insert(name.clone(), entry);
    }

    pub(crate) fn note_failed_scan(&mut self, name: &Name, problem: String) {
        if let Some(entry) = self.entries.get_mut(name) {
            entry.report.summary.problem = problem;
            entry.report.summary.set_outage(Outage::ScanFailed);
        }
    }

    /// Makes this the stream of the database, ends the older one, and returns the new stream's number.
    pub(crate) fn connect(&mut self, name: Name, report: Report, stream: Stream) -> Result<u64, Status> {
        self.check_room(&name)?;
        let older = self.entries.remove(&name);
        let (replaced, commands) = older.map(|one| (one.stream, one.commands)).unwrap_or_default();
        end(
            replaced,
            "this stream was replaced by a newer one of the same database",
        );
        self.last_stream += 1;
        let entry = Entry {
            report,
            stream: Some((self.last_stream, stream)),
            commands,
        };
        self.entries.insert(name, entry);
        Ok(self.last_stream)
    }

    /// Takes a frame of a stream. Only the newest stream's report counts.
    pub(crate) fn take(
        &mut self,
        name: &Name,
        stream: u64,
        report: Option<Report>,
        results: Vec<BranchCommandResult>,
    ) {
        let Some(entry) = self.entries.get_mut(name) else {
            return;
        };
        if let Some(report) = report.filter(|_| entry.is_on(stream)) {
            entry.report = report;
        }
        for result in results {
            if let Some(waiter) = entry.commands.remove(&result.number) {
                // The waiter may have given up.
                let _ = waiter.send(result.error);
            }
        }
    }

    /// Notes the end of a stream. The report stays only if the name has joined: otherwise nobody could retire it.
    pub(crate) fn leave(&mut self, name: &Name, stream: u64, has_joined: bool) {
        if let Some(entry) = self.entries.get_mut(name).filter(|entry| entry.is_on(stream)) {
            entry.stream = None;
            if !has_joined {
                self.entries.remove(name);
            }
        }
    }

    pub(crate) fn retire(&mut self, name: &Name) {
        self.used.remove(name);
        self.attesting.remove(name);
        let stream = self.entries.remove(name).and_then(|entry| entry.stream);
        end(stream, "an operator retired this database");
    }

    /// Passes released branches on. If the agent is away or does not read, its sweep rolls them back later.
    pub(crate) fn release(&self, name: &Name, released: Vec<String>) {
        if let Ok(place) = self.place(name) {
            let commands = Vec::new();
            place.send(Ok(AttendResponse { released, commands }));
        }
    }

    /// Checks that the agent can be given a command now.
    pub(crate) fn takes_command(&mut self, name: &Name) -> Result<(), Status> {
        self.place(name).map(drop)?;
        let mut waiting = 0;
        if let Some(entry) = self.entries.get_mut(name) {
            entry.commands.retain(|_, waiter| !waiter.is_closed());
            waiting = entry.commands.len();
        }
        let what = "too many commands are waiting for this database's agent";
        let full = || refusal::exhausted("MAX_COMMANDS", MAX_COMMANDS, what);
        (waiting < MAX_COMMANDS).ok_or_else(full)
    }

    /// Sends a command to the agent, and returns where its error will arrive; an empty one means success.
    pub(crate) fn command(
        &mut self,
        name: &Name,
        xa_id: String,
        resolution: BranchResolution,
    ) -> Result<oneshot::Receiver<String>, Status> {
        self.takes_command(name)?;
        // A random number keeps a result for an earlier coordinator process from being taken for this one's.
        let (number, (waiter, result)) = (covenant_trace::new_span_id(), oneshot::channel());
        let command = BranchCommand {
            number,
            xa_id,
            resolution: resolution.into(),
        };
        let (released, commands) = (Vec::new(), vec![command]);
        self.place(name)?.send(Ok(AttendResponse { released, commands }));
        if let Some(entry) = self.entries.get_mut(name) {
            entry.commands.insert(number, waiter);
        }
        Ok(result)
    }

    fn place(&self, name: &Name) -> Result<mpsc::Permit<'_, Result<AttendResponse, Status>>, Status> {
        let stream = self.entries.get(name).and_then(|entry| entry.stream.as_ref());
        let place = stream.and_then(|(_, stream)| stream.frames.try_reserve().ok());
        place.ok_or_else(|| {
            let why = format!(
                "the agent of the database {name} is not connected, or does not read its commands; start it, and \
                 run the command again"
            );
            let values = &[("database", name as _)];
            refusal::with_values(Code::FailedPrecondition, "DATABASE_UNAVAILABLE", why, values)
        })
    }
}

impl Entry {
    fn is_on(&self, stream: u64) -> bool {
        self.stream.as_ref().is_some_and(|(newest, _)| *newest == stream)
    }
}

fn end(stream: Option<(u64, Stream)>, why: &str) {
    if let Some((_, stream)) = stream {
        // The agent may have hung up.
        let _ = stream.end.send(Status::aborted(why));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_expires_and_then_leaves_its_room() {
        let (mut agents, name) = (Agents::default(), |at| Name::new(&format!("db{at}")).unwrap());
        for at in 0..=MAX_DATABASES {
            agents.note_attesting(&name(at), 7, 0);
        }
        let (first, last) = (name(0), name(MAX_DATABASES));
        assert_eq!(agents.attesting(&first, ATTESTING_MS - 1), Some(7));
        assert_eq!(agents.attesting(&first, ATTESTING_MS), None);
        assert_eq!(agents.attesting(&last, 0), None);
        agents.note_attesting(&last, 8, ATTESTING_MS);
        assert_eq!(agents.attesting(&last, ATTESTING_MS), Some(8));
    }
}
