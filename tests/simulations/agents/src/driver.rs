//! Carries out the effects of the coordinators' and the agents' machines, as their drivers would. The planted bugs are here.

use covenant_agent::{Answer, BranchId, Effect, Event, Request, Task, Undecided, Verdict, xa};
use covenant_rules::coordinator::{self, JoinRefusal, Reply, View};
use covenant_rules::{Decision, Lsn, Outcome, OutcomeKind, Record, ToCoordinator, ToParticipant};

use crate::database::State;
use crate::world::{Caller, Checked, IDS_PER_CALLER, Phase, Plant, World, lineage, name};

/// The branches that a COMMIT record names in one database.
fn list_of(commit: &Outcome, database: usize) -> Option<Vec<BranchId>> {
    let operation = commit.branches[database].operation.0.as_deref()?;
    xa::read_list(commit.transaction_id.as_str(), operation)
}

impl World {
    pub(crate) fn session(&self, agent: usize) -> u64 {
        agent as u64 * IDS_PER_CALLER + self.agents[agent].connection
    }

    /// The agent that still has this session.
    fn agent_of(&self, session: u64) -> Option<usize> {
        let agent = (0..self.agents.len()).find(|agent| self.session(*agent) == session)?;
        self.agents[agent].is_connected.then_some(agent)
    }

    /// Ends the session. The agent still reads what has reached it.
    pub(crate) fn disconnect(&mut self, agent: usize) -> Checked {
        let process = &mut self.agents[agent];
        process.is_connected = false;
        process.outbox.clear();
        self.coordinate(
            self.agents[agent].server,
            coordinator::Event::Left(self.session(agent)),
        )
    }

    pub(crate) fn deliver_to_coordinator(&mut self, agent: usize) -> Checked {
        let (server, session) = (self.agents[agent].server, self.session(agent));
        let message = self.agents[agent]
            .outbox
            .pop_front()
            .ok_or("no message to deliver")?;
        let wanted = self.servers[server].machine.wants_archive(&message);
        let known = wanted.and_then(|xid| self.servers[server].archive.get(&xid).cloned());
        self.coordinate(
            server,
            coordinator::Event::Message {
                session,
                message,
                known,
            },
        )
    }

    pub(crate) fn force(&mut self, server: usize) -> Checked {
        self.write_to_disk(server)?;
        let lsn = self.servers[server].durable as Lsn;
        self.coordinate(server, coordinator::Event::Durable(lsn))
    }

    pub(crate) fn force_all(&mut self, server: usize) -> Checked {
        while self.servers[server].durable < self.servers[server].log.len() {
            self.force(server)?;
        }
        Ok(())
    }

    pub(crate) fn force_losses(&mut self, server: usize) -> Checked {
        while !self.servers[server].are_losses_durable() {
            self.force(server)?;
        }
        Ok(())
    }

    /// Makes the next record durable, without telling the machine.
    pub(crate) fn write_to_disk(&mut self, server: usize) -> Checked {
        let disk = &mut self.servers[server];
        disk.durable += 1;
        if let Record::Commit(outcome) = disk.log[disk.durable - 1].clone() {
            for database in 0..outcome.branches.len() {
                for id in list_of(&outcome, database).ok_or("a COMMIT has no list")? {
                    if database == self.databases.len() {
                        self.decided.insert(id);
                        continue;
                    }
                    let branch = self.databases[database].branches.get(&id);
                    let branch = branch.ok_or("a COMMIT names a branch that was never prepared")?;
                    if branch.state == State::RolledBack && !branch.is_manual {
                        return Err("a COMMIT names a branch that was rolled back");
                    }
                    self.decided.insert(id);
                }
            }
        }
        Ok(())
    }

    pub(crate) fn coordinate(&mut self, server: usize, event: coordinator::Event) -> Checked {
        let effects = self.servers[server].step(self.now, event);
        self.carry_out(server, effects)
    }

    pub(crate) fn coordinate_resource(&mut self, event: coordinator::ResourceEvent) -> Checked {
        let server = &mut self.servers[0];
        let effects = server.machine.step_resource(self.now - server.started, event);
        server.store(&effects);
        self.carry_out(0, effects)
    }

    pub(crate) fn carry_out(&mut self, server: usize, effects: Vec<coordinator::Effect>) -> Checked {
        for effect in effects {
            match effect {
                coordinator::Effect::Send { session, message } => {
                    if let Some(agent) = self.agent_of(session) {
                        let event = self.translate(agent, message);
                        self.agents[agent].inbox.extend(event);
                        if !self.withholds_progress(server) {
                            self.agents[agent].position.0 = self.servers[server].machine.position();
                        }
                    }
                }
                coordinator::Effect::Welcome(session) => {
                    let agent = self.agent_of(session).ok_or("an unknown session was welcomed")?;
                    let (log, former) = (
                        self.servers[server].machine.lineage(),
                        self.servers[server].former(),
                    );
                    let process = &mut self.agents[agent];
                    self.servers[server]
                        .beside
                        .0
                        .rules
                        .lost_tail
                        .note_welcome(&name(process.database));
                    process.inbox.push_back(Event::Welcome { log, former });
                }
                coordinator::Effect::RefuseJoin(session, JoinRefusal::RolledBack) => {
                    self.refuse(self.agent_of(session).ok_or("an unknown session was refused")?)?;
                }
                coordinator::Effect::RefuseJoin(session, _) | coordinator::Effect::Replaced(session) => {
                    if let Some(agent) = self.agent_of(session) {
                        self.agents[agent].is_connected = false;
                        self.agents[agent].outbox.clear();
                    }
                }
                coordinator::Effect::Reply { request, reply } => self.reply(request, reply)?,
                _ => {}
            }
        }
        if self.withholds_progress(server) {
            return Ok(());
        }
        let passes_losses = self.has(Plant::PassLosses);
        for process in self
            .agents
            .iter_mut()
            .filter(|one| one.server == server && one.is_connected)
        {
            let (server, name) = (&self.servers[server], name(process.database));
            let mark = match passes_losses {
                true => server.machine.floor(&name),
                false => server
                    .beside
                    .0
                    .losses
                    .low_water(&server.machine, &name, || self.now),
            };
            if std::mem::replace(&mut process.low_water, mark) != mark {
                process.inbox.push_back(Event::LowWater(mark));
            }
        }
        Ok(())
    }

    fn translate(&self, agent: usize, message: ToParticipant) -> Option<Event> {
        let process = &self.agents[agent];
        Some(match message {
            ToParticipant::Prepare {
                xid,
                transaction_id,
                operation,
                ..
            } => {
                let branches = xa::read_list(transaction_id.as_str(), &operation)?;
                Event::Prepare {
                    xid,
                    transaction_id,
                    branches,
                }
            }
            ToParticipant::Commit(xid) => {
                let outcome = self.servers[process.server].commit_of(xid)?;
                let branches = list_of(outcome, process.database);
                Event::Commit { xid, branches }
            }
            ToParticipant::Abort(xid) => Event::Abort(xid),
            ToParticipant::Forget(xid) => Event::Forget(xid),
            ToParticipant::Pending(_) | ToParticipant::Unknown(_) | ToParticipant::ReportRecorded(_) => {
                return None;
            }
        })
    }

    fn reply(&mut self, request: u64, reply: Reply) -> Checked {
        let view = match reply {
            Reply::Transaction(view) => Some(*view),
            _ => None,
        };
        match self.calls.remove(&request) {
            Some(caller) => self.answer(caller, view),
            None => Ok(()),
        }
    }

    /// Ends a call. Without a view it was refused, or its answer was lost.
    pub(crate) fn answer(&mut self, caller: Caller, view: Option<View>) -> Checked {
        match caller {
            Caller::Application(at) => {
                let log = self.applications[at].named[0].log;
                // The answer of another log says nothing about what this log may have decided.
                let view = view.filter(|view| view.xid.is_some_and(|xid| xid.lineage == log));
                self.applications[at].phase = match view.map(|view| view.outcome) {
                    Some(OutcomeKind::Committed) => Phase::Told(Decision::Commit),
                    Some(OutcomeKind::Aborted) => Phase::Told(Decision::Abort),
                    _ if self.has(Plant::RollbackUnanswered) => Phase::Told(Decision::Abort),
                    _ => Phase::Unanswered,
                };
                Ok(())
            }
            Caller::Replica(at, listed) => self.instruct(at, listed, view.as_ref()),
            Caller::Agent(agent, branch) => {
                let verdict = view.map(|view| self.verdict(agent, &branch, view));
                let answer = verdict.map_or(Answer::Failed, Answer::Verdict);
                self.act(agent, Event::Answer(Task::Settle(branch), answer))
            }
        }
    }

    pub(crate) fn verdict(&self, agent: usize, branch: &BranchId, view: View) -> Verdict {
        let process = &self.agents[agent];
        let losses = &self.servers[process.server].beside.0.losses;
        let verdict = losses.verdict(&name(process.database), branch, &view);
        match (self.setup.plant, verdict, view.xid) {
            (Some(Plant::CommitWholeId), _, Some(xid)) if view.outcome == OutcomeKind::Committed => {
                Verdict::Commit(xid)
            }
            (Some(Plant::NoFence), Verdict::Undecided(Undecided::NotFound), _)
            | (Some(Plant::UnknownAborts), Verdict::Undecided(Undecided::Unknown), _)
            | (Some(Plant::ExpiredAborts), Verdict::Undecided(Undecided::Expired), _) => Verdict::Rollback,
            (Some(Plant::IgnoreLineage), ..) if view.outcome == OutcomeKind::Aborted => Verdict::Rollback,
            _ => verdict,
        }
    }

    pub(crate) fn act(&mut self, agent: usize, mut event: Event) -> Checked {
        if let (Event::Welcome { former, .. }, true) = (&mut event, self.has(Plant::IgnoreLineage)) {
            former.push(lineage(1));
        }
        let trusts_abort = self.has(Plant::TrustAbort) && matches!(event, Event::Abort(_));
        let is_attested = self.is_attested(agent, &event)?;
        let process = &mut self.agents[agent];
        let (effects, proven) = (process.machine.step(event), process.machine.take_proven());
        if let Some(session) = &mut process.session.0 {
            session.progress.note_proven(proven);
        }
        for effect in effects {
            match effect {
                Effect::Send(message) => {
                    self.check_message(agent, &message)?;
                    if let Some(session) = &mut self.agents[agent].session.0 {
                        session.judge.note_sent(&message);
                    }
                    if self.agents[agent].is_connected {
                        self.agents[agent].outbox.push_back(message);
                    }
                }
                Effect::Request(task, Request::ListPrepared(found)) if is_attested => {
                    let may_finish = true;
                    self.act(agent, Event::Answer(task, Answer::Prepared { found, may_finish }))?;
                }
                Effect::Request(task, _) if trusts_abort => {
                    self.act(agent, Event::Answer(task, Answer::Verdict(Verdict::Rollback)))?;
                }
                Effect::Request(task, request) => {
                    if self.agents[agent].requests.insert(task, request).is_some() {
                        return Err("a task has two requests under way");
                    }
                }
                Effect::Lost(branch) => self.check_loss(self.agents[agent].database, &[branch])?,
            }
        }
        Ok(())
    }

    fn check_message(&mut self, agent: usize, message: &ToCoordinator) -> Checked {
        let (ToCoordinator::Ack(xid) | ToCoordinator::LostState(xid)) = message else {
            return Ok(());
        };
        let (server, database) = (self.agents[agent].server, self.agents[agent].database);
        // The coordinator may have been replaced since it sent COMMIT.
        let Some(outcome) = self.servers[server].commit_of(*xid) else {
            return Ok(());
        };
        let branch = self.applications.iter().map(|one| &one.named[database]);
        let named = Vec::from_iter(
            branch
                .filter(|id| id.transaction_id == outcome.transaction_id)
                .cloned(),
        );
        if let ToCoordinator::LostState(_) = message {
            self.check_loss(database, &named)
        } else if named
            .iter()
            .map(|id| &self.databases[database].branches[id])
            .all(|one| one.was_committed || one.was_settled)
        {
            Ok(())
        } else {
            Err("a commit was acknowledged that did not happen")
        }
    }

    fn check_loss(&mut self, database: usize, branches: &[BranchId]) -> Checked {
        self.see("loss reported");
        let mut branches = branches.iter().map(|id| &self.databases[database].branches[id]);
        let is_lost = branches.any(|one| one.was_disturbed || one.state == State::RolledBack);
        is_lost
            .then_some(())
            .ok_or("an intact branch was reported as lost")
    }

    /// Lets a request reach the database or the coordinator.
    pub(crate) fn perform(&mut self, agent: usize, task: Task, is_answered: bool) -> Checked {
        if !self.prepare_request(agent, &task)? {
            return Ok(());
        }
        let request = self.agents[agent]
            .requests
            .remove(&task)
            .ok_or("no such request")?;
        let answer = match request {
            Request::LookUp(branch) => return self.call(agent, branch, self.has(Plant::IgnoreLineage)),
            Request::Fence(branch) => return self.call(agent, branch, !self.has(Plant::NoFence)),
            request => self.query(agent, &task, request)?,
        };
        self.act(
            agent,
            Event::Answer(task, if is_answered { answer } else { Answer::Failed }),
        )
    }

    fn scan(&mut self, agent: usize, now: u64) -> Answer {
        let uptime = if self.has(Plant::WallClockOnly) {
            0
        } else {
            self.now
        };
        let process = &mut self.agents[agent];
        let database = &self.databases[process.database];
        Answer::Scanned {
            prepared: process.overdue.0.among(database.prepared(), now, uptime),
            committed: database
                .proofs()
                .into_iter()
                .filter(|id| id.deadline < now)
                .collect(),
        }
    }

    fn query(&mut self, agent: usize, task: &Task, request: Request) -> Checked<Answer> {
        let (at, plant, is_current) = (
            self.agents[agent].database,
            self.setup.plant,
            self.is_current(agent) || self.setup.has_accidents,
        );
        let database = &mut self.databases[at];
        let among = |mut asked: Vec<BranchId>, all: Vec<BranchId>| {
            asked.retain(|id| all.contains(id));
            asked
        };
        Ok(match request {
            Request::ListPrepared(asked) => {
                let found = match (plant, task) {
                    (Some(Plant::BlindYes), Task::Vote(_)) => asked,
                    (Some(Plant::ProofFirst), Task::Commit(_)) => Vec::new(),
                    _ => among(asked, database.prepared()),
                };
                Answer::Prepared {
                    found,
                    may_finish: true,
                }
            }
            Request::Finish(decision, branches) => {
                branches.iter().try_for_each(|id| self.finish(at, id, decision))?;
                Answer::Done
            }
            Request::ReadProofs(log, asked) => {
                let is_trusted = plant == Some(Plant::TrustOk) && matches!(task, Task::Commit(_));
                let found = if is_trusted {
                    asked
                } else {
                    among(asked, database.proofs())
                };
                Answer::Proofs {
                    found,
                    marks: database.marks.get(&log).copied().unwrap_or_default(),
                }
            }
            Request::Promise(..) if !is_current => Answer::Failed,
            Request::Promise(..) if plant == Some(Plant::NoPromise) => Answer::Done,
            Request::Promise(log, mark) => {
                let marks = database.marks.entry(log).or_default();
                marks.promised = marks.promised.max(mark);
                Answer::Done
            }
            Request::DeleteProofs(log, mark, branches) => {
                if plant != Some(Plant::NoLowWater) {
                    let marks = database.marks.entry(log).or_default();
                    marks.low_water = marks.low_water.max(mark);
                }
                for (_, branch) in database
                    .branches
                    .iter_mut()
                    .filter(|(id, _)| branches.contains(id))
                {
                    branch.has_proof = false;
                }
                self.see("proof deleted");
                Answer::Done
            }
            Request::Scan(now) => self.scan(agent, now),
            Request::LookUp(_) | Request::Fence(_) => return Err("a call was sent to the database"),
        })
    }
}
