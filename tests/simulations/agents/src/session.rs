//! Carries out what a session stores and deletes in a run with accidents, one transaction or call at a time (A10, A22).

use covenant_agent::attestation::Judge;
use covenant_agent::progress::{Partners, Progress, Reading, Release, Stop};
use covenant_agent::{Answer, BranchId, Event, Marks, Request, Task};
use covenant_losses::Scan;
use covenant_rules::{Floor, Lineage, Lsn, UnixMillis};

use crate::broker;
use crate::database::State;
use crate::excuses::Excuse;
use crate::world::{Checked, Plant, World, identity, name};

/// What the driver of a session has beside the agent's machine.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    pub(crate) log: Lineage,
    pub(crate) progress: Progress,
    pub(crate) judge: Judge,
    /// The coordinator's clock, position and mark at the last sweep.
    pub(crate) heard: (UnixMillis, Lsn, Floor),
    /// How far the sweep and the deletion have come.
    pub(crate) stages: [Stage; 2],
}

#[derive(Clone, Debug, Default)]
pub(crate) enum Stage {
    #[default]
    Store,
    Ask,
    /// The proofs to delete and to keep, the partners to store, and the logs to close.
    Delete([Vec<BranchId>; 2], Partners, Vec<Lineage>),
}

impl World {
    fn own_session(&mut self, agent: usize) -> &mut Session {
        self.agents[agent]
            .session
            .0
            .as_mut()
            .expect("only a session has requests")
    }

    pub(crate) fn sweep(&mut self, agent: usize) -> Checked {
        let process = &mut self.agents[agent];
        if let Some(session) = &mut process.session.0 {
            // A sweep begins with a call to the coordinator.
            if !process.is_connected {
                return Ok(());
            }
            let position = process.position.0;
            session.heard = (self.now, position, process.low_water);
            process.memory.0.note_position(session.log, position);
        }
        self.act(agent, Event::Sweep(self.now))
    }

    /// Takes the step that comes before a request's answer. Returns whether the request is now due as in any other run.
    pub(crate) fn prepare_request(&mut self, agent: usize, task: &Task) -> Checked<bool> {
        let process = &self.agents[agent];
        let Some(session) = &process.session.0 else {
            return Ok(true);
        };
        let (database, stored) = (&self.databases[process.database], session.progress.stored());
        let checked = match (task, process.requests[task].clone()) {
            (Task::Vote(_), Request::ListPrepared(_)) => {
                stored.check(database.row(session.log)).map(|_| true)
            }
            (_, Request::ReadProofs(log, _)) if log == session.log => {
                stored.check_marks(database.marks_of(log)).map(|()| true)
            }
            (_, Request::Promise(log, _)) if log == session.log => {
                let row = database
                    .row(log)
                    .filter(|row| row.incarnation == stored.incarnation);
                row.map(|_| true).ok_or(Stop::Replaced)
            }
            (_, Request::Scan(_)) => self.advance(agent, None)?,
            (_, Request::DeleteProofs(_, mark, branches)) => self.advance(agent, Some((mark, branches)))?,
            _ => Ok(true),
        };
        if checked.is_err() {
            self.see("session ended by its checks");
            self.end_session(agent)?;
        }
        Ok(checked == Ok(true))
    }

    /// Takes one step of a sweep or, with `proven`, of a deletion.
    fn advance(
        &mut self,
        agent: usize,
        proven: Option<(Floor, Vec<BranchId>)>,
    ) -> Checked<Result<bool, Stop>> {
        let (session, lane) = (self.own_session(agent), usize::from(proven.is_some()));
        let ((now, position, heard), (mark, branches)) = (session.heard, proven.unzip());
        let next = match std::mem::take(&mut session.stages[lane]) {
            Stage::Store => self
                .store(agent, position, mark.unwrap_or(heard))
                .map(|()| Stage::Ask),
            Stage::Ask => {
                let asked = branches.unwrap_or_else(|| session.progress.leftovers(now));
                Ok(self.ask_release(agent, &asked, mark)?)
            }
            Stage::Delete([deleted, found], partners, closed) => {
                let (log, stored, at) = (
                    session.log,
                    session.progress.stored(),
                    self.agents[agent].database,
                );
                if let Err(stop) = stored.check(self.databases[at].row(log)) {
                    return Ok(Err(stop));
                }
                self.delete(at, log, &deleted, (partners, closed))?;
                if mark.is_some() {
                    let marks = Marks::default();
                    self.agents[agent].requests.remove(&Task::CleanUp);
                    self.act(
                        agent,
                        Event::Answer(Task::CleanUp, Answer::Proofs { found, marks }),
                    )?;
                } else {
                    self.own_session(agent).progress.keep_leftovers(found);
                    self.servers[self.agents[agent].server]
                        .beside
                        .0
                        .rules
                        .swept(&name(at));
                }
                return Ok(Ok(mark.is_none()));
            }
        };
        Ok(next
            .map(|stage| self.own_session(agent).stages[lane] = stage)
            .map(|()| false))
    }

    pub(crate) fn store(&mut self, agent: usize, position: Lsn, mark: Floor) -> Result<(), Stop> {
        let (is_blind, process) = (self.has(Plant::StoreUnchecked), &mut self.agents[agent]);
        let session = process.session.0.as_mut().ok_or(Stop::Replaced)?;
        let (database, log) = (&mut self.databases[process.database], session.log);
        let plan = session.progress.plan(position, mark);
        let write = plan.decide(Reading {
            row: database.row(log),
            identity: identity(process.database),
            has_expected: is_blind || plan.expected.iter().all(|id| database.branches[id].has_proof),
            is_loading_dump: false,
        })?;
        if plan.writes() {
            database.marks.entry(log).or_default().low_water = write.stored.low_water;
            let rows = database.rows.0.entry(log).or_default();
            (rows.position, rows.stored) = (write.stored.position, Some(session.heard.0));
            rows.coverage = write.coverage;
            session.progress.note_written(&plan, write);
        }
        Ok(())
    }

    fn ask_release(&mut self, agent: usize, asked: &[BranchId], mark: Option<Floor>) -> Checked<Stage> {
        let (at, name) = (self.agents[agent].server, name(self.agents[agent].database));
        let Session { log, progress, .. } = self.own_session(agent);
        let (log, stored) = (*log, progress.stored());
        if self.has(Plant::IgnoreScans) {
            let empty = Scan {
                after: Some(self.now),
                ..Scan::default()
            };
            self.servers[at]
                .beside
                .0
                .rules
                .scans
                .note(&broker::name(), empty, (self.now, 0));
        }
        let (server, mut closed) = (&mut self.servers[at], Vec::new());
        let proofs = Vec::from_iter(
            asked
                .iter()
                .map(|id| (id.clone(), server.retained(&id.transaction_id))),
        );
        let mut release = match asked.is_empty() {
            true => Release::default(),
            false => server.rule(self.now, |rules, facts| {
                rules.release(facts, &name, stored.low_water, &proofs)
            }),
        };
        if self.has(Plant::NoPartners) {
            release.partners.clear();
        }
        let mut logs = self.other_logs(agent, log);
        if mark.is_none() && !logs.logs.is_empty() {
            for (_, remains) in &mut logs.logs {
                (remains.proven, remains.prepared) = Default::default();
            }
            let is_taken = self.compare_logs(agent, logs, false)?;
            self.force_losses(at)?;
            closed = self.servers[at].rule(self.now, |rules, facts| rules.closed_logs(facts));
            closed.retain(|_| is_taken);
        }
        Ok(Stage::Delete(
            release.split(asked, stored, mark),
            release.partners,
            closed,
        ))
    }

    fn delete(
        &mut self,
        at: usize,
        log: Lineage,
        proofs: &[BranchId],
        (partners, closed): (Partners, Vec<Lineage>),
    ) -> Checked {
        for id in proofs {
            self.see("proof deleted");
            let is_sibling =
                |other: &BranchId| other.transaction_id == id.transaction_id && self.decided.contains(other);
            let mut prepared = self
                .databases
                .iter()
                .flat_map(|one| one.those(|one| one.state == State::Prepared && !one.was_disturbed));
            if self.broker.prepared().any(is_sibling) || prepared.any(|one| is_sibling(&one)) {
                let excuses = [Excuse::Expired, Excuse::PlainCopy];
                self.excuse(
                    &excuses,
                    "a proof was deleted while a branch of its transaction is prepared",
                )?;
            }
            self.databases[at]
                .branches
                .entry(id.clone())
                .and_modify(|one| one.has_proof = false);
        }
        for (pair, partner) in partners {
            let has_waited = self.now >= partner.decided.0 + 10_000;
            if has_waited
                && self
                    .databases
                    .iter()
                    .any(|one| one.marks_of(log).low_water < partner.mark)
            {
                self.note(Excuse::SlowAgent);
            }
            let rows = self.databases[at].rows.0.entry(log).or_default();
            rows.partners.entry(pair).or_default().add(partner);
        }
        for log in closed {
            self.see("log closed");
            self.databases[at]
                .rows
                .0
                .entry(log)
                .and_modify(|rows| rows.closed_at = Some(rows.stored));
        }
        Ok(())
    }
}
