//! Lists what can happen next in a world, and makes it happen.

use covenant_agent::{Answer, BranchId, Event, Request, Task};
use covenant_losses::{Facts, Losses};
use covenant_rules::coordinator::{self, Order};
use covenant_rules::{Decision, Noted};

use crate::broker::{self, Step};
use crate::database::State;
use crate::excuses::Excuse;
use crate::server::Server;
use crate::world::{
    Application, Caller, Checked, DEADLINE_MS, Phase, Plant, UNREAD, World, lineage, transaction_id,
};

/// Longer than a deadline, and than the longest pause before COMMIT is repeated.
const WAIT_MS: u64 = 12_000;
/// Longer than outcomes are retained.
const EXPIRY_MS: u64 = 8 * 24 * 3_600_000;
/// Longer than any run lasts.
const AHEAD_MS: u64 = 10 * EXPIRY_MS;

/// One step of the world. The numbers are those of an application, an agent, a database or a server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Move {
    /// An application runs its SQL and prepares a branch in each database.
    Prepare,
    Call(usize),
    /// An application that knows the decision finishes its branches itself.
    FinishOwn(usize),
    /// An agent runs its join to the end.
    Connect(usize),
    /// An agent takes so many steps of its join.
    Join(usize, usize),
    /// An application gets an early answer, and deletes its key.
    Early(usize),
    /// An operator's settlement of all losses begins, or takes its next step.
    Settle,
    ToAgent(usize),
    ToCoordinator(usize),
    Perform(usize, Task),
    Retry(usize),
    Force(usize),
    /// The coordinator starts again, and gives a log that has gone back a new lineage.
    Renew,
    ClearSuspect,
    /// An operator accepts the old copy for which this agent is refused.
    Retire(usize),
    Report(usize),
    Sweep(usize),
    Broker(Step),
    /// The reader of snapshots takes its next step.
    Read,
    Wait,
    Fault(Fault),
}

/// A step that counts against the budget of faults.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// PREPARE TRANSACTION rolled back after a failed statement, and the application did not notice. Or the branch is in a
    /// clone of the database, and has its attestation.
    PrepareNothing,
    /// A service prepared a branch, its receipt was lost, and the retried call prepared another.
    PrepareTwice,
    /// The same, but the receipt came and was dropped.
    PrepareAndDrop,
    /// An application dies before its commit call.
    ApplicationDies(usize),
    /// An application's commit call times out, while the coordinator goes on with it.
    CallTimesOut(usize),
    /// A copy of an application's commit call arrives late.
    CallRepeats(usize),
    /// A coordinator restarts, or a standby takes over. So many of the records that were not yet durable survive.
    Restart(usize),
    /// A second agent starts, and the first one continues.
    SecondAgent(usize),
    Disconnect(usize),
    /// A request takes effect, but its answer is lost.
    LoseAnswer(usize, Task),
    /// A statement to finish a branch does nothing, because another session has the branch locked.
    Busy(usize, Task),
    /// MariaDB answers OK to a commit, and hides the branch instead.
    Hide(usize, Task),
    /// A database fails over to a replica in which a committed branch is still prepared.
    Failover(usize, BranchId),
    Administrator(usize, BranchId, Decision),
    Backup,
    Restore,
    LoseLog,
    Expire,
    /// A database fails over to a replica that has only this earlier state.
    Replica(usize, usize),
    /// A database is loaded from a dump of this earlier state.
    Dump(usize, usize),
    /// The same, without breaking a connection.
    QuietDump(usize, usize),
    /// The coordinator's directory is replaced with a copy that has so many records, and this database knows better.
    PutBack(usize, usize),
    /// A database and the log are on one server, which is restored to this earlier state.
    GoBack(usize, usize),
    /// An application prepares, and somebody says wrongly that it will never call Execute.
    PrepareAndAbandon,
    /// An application prepares while the clock is far ahead, and dies.
    PrepareAhead,
    Broker(Step),
}

impl World {
    /// The moves that a healthy system makes by itself.
    pub(crate) fn progress(&self) -> Vec<Move> {
        let mut moves = Vec::new();
        let mut add = |is_possible: bool, one| moves.extend(is_possible.then_some(one));
        for (at, process) in self.agents.iter().enumerate() {
            let is_joining = process.join.0.is_some();
            add(!process.inbox.is_empty() && !is_joining, Move::ToAgent(at));
            add(!process.outbox.is_empty(), Move::ToCoordinator(at));
            let may_connect = !process.is_connected && process.inbox.is_empty() && self.is_current(at);
            add(
                is_joining || may_connect && !process.is_refused,
                Move::Connect(at),
            );
            add(may_connect && process.is_refused, Move::Retire(at));
            process
                .requests
                .keys()
                .for_each(|task| add(true, Move::Perform(at, task.clone())));
        }
        for (at, server) in self.servers.iter().enumerate() {
            add(server.durable < server.log.len(), Move::Force(at));
        }
        let server = &self.servers[0];
        add(
            server.machine.is_suspect() && server.durable == server.log.len(),
            if self.is_unchecked() {
                Move::Renew
            } else {
                Move::ClearSuspect
            },
        );
        moves.extend(self.broker.steps(false).map(Move::Broker));
        moves
    }

    /// Every move that is possible, except faults.
    pub(crate) fn moves(&self) -> Vec<Move> {
        let mut moves = self.progress();
        let mut add = |is_possible: bool, one| moves.extend(is_possible.then_some(one));
        add(self.applications.len() < self.setup.transactions, Move::Prepare);
        // A13 promises nothing if the agent that knows better stays away.
        let may_wait = self.budget.waits > 0 && self.accidents.0.informed.is_none();
        add(may_wait && !self.applications.is_empty(), Move::Wait);
        for (at, application) in self.applications.iter().enumerate() {
            add(
                matches!(application.phase, Phase::Working | Phase::Unanswered),
                Move::Call(at),
            );
            add(matches!(application.phase, Phase::Told(_)), Move::FinishOwn(at));
            add(self.visible_attempt(at).is_some(), Move::Early(at));
        }
        for (at, process) in self.agents.iter().enumerate() {
            add(
                process.session.0.is_some() && process.is_connected,
                Move::Report(at),
            );
            add(
                self.setup.has_accidents && process.is_refused && !process.is_connected,
                Move::Connect(at),
            );
            add(process.machine.wants_retry(), Move::Retry(at));
            add(
                self.budget.sweeps > 0 && !self.applications.is_empty(),
                Move::Sweep(at),
            );
        }
        add(self.may_settle(), Move::Settle);
        // An empty scan matters only for the proofs.
        let matters =
            self.broker.listed().next().is_some() || self.setup.has_broker && self.setup.has_accidents;
        let scans = self.broker.steps(self.budget.sweeps > 0 && matters);
        moves.extend(
            scans
                .filter(|step| matches!(step, Step::List(_)))
                .map(Move::Broker),
        );
        moves
    }

    pub(crate) fn faults(&self) -> Vec<Move> {
        let mut faults = Vec::new();
        if self.budget.faults == 0 || self.accidents.0.informed.is_some() {
            return Vec::new();
        }
        if self.applications.len() < self.setup.transactions {
            faults.extend([Fault::PrepareNothing, Fault::PrepareTwice, Fault::PrepareAndDrop]);
        }
        faults.extend([Fault::LoseLog, Fault::Expire]);
        faults.extend((0..=self.servers[0].log.len() - self.servers[0].durable).map(Fault::Restart));
        faults.push(if self.backup.is_some() {
            Fault::Restore
        } else {
            Fault::Backup
        });
        for (at, application) in self.applications.iter().enumerate() {
            faults.push(match application.phase {
                Phase::Working => Fault::ApplicationDies(at),
                Phase::Waiting => Fault::CallTimesOut(at),
                Phase::Gone if self.accidents.0.was_put_back => continue,
                Phase::Unanswered | Phase::Told(_) | Phase::Gone => Fault::CallRepeats(at),
            });
        }
        for (at, process) in self.agents.iter().enumerate() {
            faults.extend(process.is_connected.then_some(Fault::Disconnect(at)));
            for (task, request) in &process.requests {
                match request {
                    Request::Finish(decision, _) => {
                        faults.extend([Fault::Busy(at, task.clone()), Fault::LoseAnswer(at, task.clone())]);
                        faults.extend((*decision == Decision::Commit).then(|| Fault::Hide(at, task.clone())));
                    }
                    Request::LookUp(_) | Request::Fence(_) => {}
                    _ => faults.push(Fault::LoseAnswer(at, task.clone())),
                }
            }
        }
        for (at, database) in self.databases.iter().enumerate() {
            faults.push(Fault::SecondAgent(at));
            // This fault leaves the marks as they are, so a dump of its result would be no state of a real database.
            let committed =
                database.those(|one| one.has_proof && !one.is_manual && !self.setup.has_accidents);
            faults.extend(committed.into_iter().map(|id| Fault::Failover(at, id)));
            // Nobody can notice if an administrator undoes a commit that was already acknowledged.
            let prepared = database.those(|branch| branch.state == State::Prepared && !branch.was_committed);
            // A proof is looked at only after its deadline.
            for id in prepared.into_iter().filter(|id| id.created <= self.now) {
                let decisions = [Decision::Commit, Decision::Abort];
                faults.extend(decisions.map(|decision| Fault::Administrator(at, id.clone(), decision)));
            }
        }
        if self.setup.has_accidents {
            faults.extend(self.possible_accidents());
        }
        faults.extend(self.broker.faults().into_iter().map(Fault::Broker));
        faults.retain(|one| self.fits_unchecked(one));
        faults.into_iter().map(Move::Fault).collect()
    }

    pub(crate) fn make(&mut self, one: Move) -> Checked {
        if self.setup.has_accidents {
            self.now += 1;
            self.take_copies();
            if matches!(one, Move::Wait | Move::Fault(_)) && !matches!(one, Move::Fault(Fault::Restart(_))) {
                self.operator.0.retired = None;
            }
        }
        match one {
            Move::Prepare => self.prepare(None),
            Move::Call(at) => self.commit_call(at),
            Move::FinishOwn(at) => self.finish_own(at),
            Move::Connect(at) => self.join(at, usize::MAX),
            Move::Join(at, steps) => self.join(at, steps),
            Move::Early(at) => {
                self.answer_early(at);
                Ok(())
            }
            Move::Settle => self.settle(),
            Move::ToAgent(at) => {
                let event = self.agents[at].inbox.pop_front().ok_or("no message to deliver")?;
                self.act(at, event)
            }
            Move::ToCoordinator(at) => self.deliver_to_coordinator(at),
            Move::Perform(at, task) => self.perform(at, task, true),
            Move::Retry(at) => self.act(at, Event::Retry),
            Move::Force(at) => self.force(at),
            Move::Renew => self.renew_lineage(),
            Move::ClearSuspect => self.operate(0, Order::ClearSuspect),
            Move::Retire(at) => self.retire(at),
            Move::Report(at) => self.report(at),
            Move::Sweep(at) => {
                self.budget.sweeps = self.budget.sweeps.saturating_sub(1);
                self.sweep(at)
            }
            Move::Broker(step) => {
                let begins = matches!(step, Step::List(_));
                self.budget.sweeps = self.budget.sweeps.saturating_sub(begins.into());
                self.step_broker(step)
            }
            Move::Read => self.read(),
            Move::Wait => {
                self.budget.waits = self.budget.waits.saturating_sub(1);
                self.wait(WAIT_MS)
            }
            Move::Fault(fault) => {
                self.budget.faults -= 1;
                self.inject(fault)
            }
        }
    }

    fn wait(&mut self, ms: u64) -> Checked {
        self.now += ms;
        let server = &mut self.servers[0];
        server.beside.0.rules.tick(&server.machine);
        (0..self.servers.len()).try_for_each(|server| self.coordinate(server, coordinator::Event::Tick))
    }

    fn prepare(&mut self, fault: Option<&Fault>) -> Checked {
        let (at, log) = (self.applications.len(), self.servers[0].machine.lineage());
        let (is_ahead, has_key) = (fault == Some(&Fault::PrepareAhead), self.is_key_free());
        let created = self.now + u64::from(is_ahead) * AHEAD_MS;
        let branch = |number: usize| BranchId {
            log,
            transaction_id: transaction_id(at),
            created,
            deadline: created + DEADLINE_MS,
            number: (at * 3 + number) as u64,
        };
        let named = Vec::from_iter((0..self.databases.len()).map(branch));
        let skipped = usize::from(fault == Some(&Fault::PrepareNothing));
        for (database, id) in self.databases.iter_mut().zip(&named).skip(skipped) {
            database.prepare(id.clone());
        }
        let in_broker = self.setup.has_broker.then(|| branch(100));
        if self.setup.has_broker {
            self.coordinate_resource(coordinator::ResourceEvent::Register(broker::name()))?;
            let dropped = (fault == Some(&Fault::PrepareTwice)).then(|| branch(200));
            for id in in_broker.iter().cloned().chain(dropped) {
                self.broker.branches.entry(id).or_default();
            }
        }
        let attested = (named.iter().enumerate()).map(|(at, id)| self.attest(at, id, at < skipped));
        self.applications.push(Application {
            attested: Noted(attested.collect()),
            in_broker,
            phase: if is_ahead { Phase::Gone } else { Phase::Working },
            named,
            has_key: has_key && skipped == 0,
        });
        if matches!(fault, Some(Fault::PrepareTwice | Fault::PrepareAndDrop)) {
            self.databases[0].prepare(branch(2));
        }
        if fault == Some(&Fault::PrepareAndDrop) {
            self.act(0, Event::Dropped(branch(2)))?;
        }
        Ok(())
    }

    fn commit_call(&mut self, at: usize) -> Checked {
        self.applications[at].phase = Phase::Waiting;
        self.calls.insert(at as u64, Caller::Application(at));
        self.execute(at, at as u64)
    }

    fn finish_own(&mut self, at: usize) -> Checked {
        let Phase::Told(decision) = std::mem::replace(&mut self.applications[at].phase, Phase::Gone) else {
            return Err("the application does not know the decision");
        };
        let named = self.applications[at].named.clone();
        if named
            .iter()
            .any(|id| self.decided.contains(id) != (decision == Decision::Commit))
        {
            return Err("an application was told the wrong outcome");
        }
        self.see(if decision == Decision::Commit {
            "committed"
        } else {
            "aborted"
        });
        if let Some(id) = self.applications[at].in_broker.clone() {
            self.finish_in_broker(at % 2, &id, decision)?;
        }
        named
            .iter()
            .enumerate()
            .try_for_each(|(database, id)| self.finish(database, id, decision))
    }

    fn inject(&mut self, fault: Fault) -> Checked {
        // Budgets only fall, so this lineage is new in the run.
        let lineage = lineage(10 + self.budget.faults);
        match fault {
            Fault::PrepareNothing | Fault::PrepareTwice | Fault::PrepareAndDrop | Fault::PrepareAhead => {
                self.prepare(Some(&fault))?
            }
            Fault::ApplicationDies(at) => self.applications[at].phase = Phase::Gone,
            Fault::CallTimesOut(at) => {
                self.calls.remove(&(at as u64));
                self.answer(Caller::Application(at), None)?;
            }
            Fault::CallRepeats(at) => self.execute(at, UNREAD)?,
            Fault::Restart(kept) => {
                (0..kept).try_for_each(|_| self.write_to_disk(0))?;
                self.replace_server(self.servers[0].restarted(self.now))?;
            }
            Fault::SecondAgent(database) => self.start_agent(0, database),
            Fault::Disconnect(at) => self.disconnect(at)?,
            Fault::LoseAnswer(at, task) => self.perform(at, task, false)?,
            Fault::Busy(at, task) => {
                self.agents[at].requests.remove(&task);
                self.act(at, Event::Answer(task, Answer::Done))?;
            }
            Fault::Hide(at, task) => {
                let database = &mut self.databases[self.agents[at].database];
                if let Some(Request::Finish(_, branches)) = self.agents[at].requests.get(&task) {
                    let hidden = database.prepared().into_iter().filter(|id| branches.contains(id));
                    hidden.for_each(|id| database.disturb(&id, State::Hidden));
                }
                self.perform(at, task, true)?;
            }
            Fault::Failover(database, id) => self.databases[database].disturb(&id, State::Prepared),
            Fault::Administrator(database, id, decision) => {
                let branch = self.databases[database]
                    .finish(&id, decision)
                    .ok_or("the branch is not prepared")?;
                // A branch that comes back after its settlement is left to an operator, who decides it in this way.
                (branch.is_manual, branch.is_corrected) = (true, branch.was_settled);
            }
            Fault::Broker(step) => self.step_broker(step)?,
            Fault::Backup => self.backup = Some(self.servers[0].clone()),
            Fault::Restore | Fault::LoseLog => {
                self.note_lost_log();
                let backup = self.backup.take().filter(|_| fault == Fault::Restore);
                let restored = backup.map(|backup| backup.restored(lineage, self.now));
                self.replace_server(restored.unwrap_or_else(|| Server::new(lineage, self.now)))?;
            }
            Fault::Expire => {
                (self.has_forgotten, self.has_expired) = (true, true);
                self.note(Excuse::Expired);
                self.wait(EXPIRY_MS)?;
            }
            Fault::Replica(database, copy) | Fault::Dump(database, copy) => {
                self.restore_database(database, copy, matches!(fault, Fault::Replica(..)));
                self.accidents.0.servers[database] += 1;
                self.end_sessions(|process| process.database == database)?;
            }
            Fault::QuietDump(database, copy) => self.load_quietly(database, copy),
            Fault::GoBack(database, copy) => self.go_back(database, copy)?,
            Fault::PutBack(database, end) => self.put_back(database, end)?,
            Fault::PrepareAndAbandon => {
                let id = transaction_id(self.applications.len());
                self.servers[0].beside.0.abandoned.note(id);
                self.prepare(None)?;
                self.report(self.current_agent(0))?;
            }
        }
        Ok(())
    }

    /// Ends the sessions and calls of the first coordinator. Agents still read what it had sent.
    pub(crate) fn replace_server(&mut self, server: Server) -> Checked {
        self.servers[0] = server;
        self.begin_unchecked();
        let planted = self.has(Plant::SettleAfterTakeover).then(Losses::default);
        self.servers[0].rule(self.now, |rules, facts| {
            let losses = planted.as_ref().unwrap_or(facts.losses);
            rules.start(Facts { losses, ..facts });
        });
        self.operator.0.note_takeover();
        for process in self.agents.iter_mut().filter(|process| process.server == 0) {
            (process.is_connected, process.is_refused) = (false, false);
            process.outbox.clear();
        }
        for (request, caller) in std::mem::take(&mut self.calls) {
            match caller {
                Caller::Agent(agent, _) if self.agents[agent].server != 0 => {
                    drop(self.calls.insert(request, caller))
                }
                _ => self.answer(caller, None)?,
            }
        }
        Ok(())
    }
}
