//! Runs the real rules of a join on both sides, and checks whom they admit (A12, A13, A15, A19, A23).

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use covenant_agent::joining::{Joining, Log};
use covenant_agent::progress::Stop;
use covenant_agent::{BranchId, Event, Overdue, inventory};
use covenant_losses::{Evidence, LogsReport, Missing, Remains, Report};
use covenant_rules::{AbortReason, Decision, Floor, Hello, Lineage, Lsn, Xid, coordinator};

use crate::database::State;
use crate::excuses::Excuse;
use crate::session::Session;
use crate::sources::{Answers, Ended, Servers};
use crate::world::{Checked, Plant, World, identity, name};

/// So few that a crash can come between the records of one inventory.
const MAX_WRITTEN: usize = 2;

/// A join that has paused.
#[derive(Clone, Debug)]
pub(crate) struct Join {
    log: Log,
    /// What the agent remembered when it began.
    memory: Joining,
    answers: Answers,
}

impl World {
    fn begin_join(&mut self, agent: usize) -> Checked<Join> {
        if self.setup.has_accidents {
            self.end_session(agent)?;
        }
        let process = &self.agents[agent];
        let (server, name) = (&mut self.servers[process.server], name(process.database));
        server.note_agent(&name);
        let log = Log {
            lineage: server.machine.lineage(),
            former: server.former(),
            // In the other runs, a second agent has asked just before the first one joined.
            is_joined: self.setup.has_accidents
                && server.machine.is_joined(&name, identity(process.database)),
            acknowledged: server.machine.last_acknowledged(&name),
        };
        Ok(Join {
            log,
            memory: process.memory.0.clone(),
            answers: Vec::new(),
        })
    }

    /// Takes at most so many steps of a join.
    pub(crate) fn join(&mut self, agent: usize, steps: usize) -> Checked {
        let paused = self.agents[agent].join.0.take();
        let mut join = paused.map_or_else(|| self.begin_join(agent), Ok)?;
        let (mut memory, name, log) = (
            join.memory.clone(),
            name(self.agents[agent].database),
            join.log.lineage,
        );
        let pause_at = join.answers.len().saturating_add(steps);
        let mut servers = Servers {
            world: self,
            agent,
            log,
            answers: &mut join.answers,
            used: 0,
            pause_at,
            position: 0,
        };
        let polled =
            pin!(memory.join(&name, &join.log, &mut servers)).poll(&mut Context::from_waker(Waker::noop()));
        let judge = self.judge(self.agents[agent].database);
        let process = &mut self.agents[agent];
        process.memory.0 = memory;
        match polled {
            Poll::Pending => process.join.0 = Some(join),
            Poll::Ready(Ok(progress)) => {
                process.is_refused = false;
                if self.setup.has_accidents {
                    process.inbox.insert(
                        process.inbox.len().min(1),
                        Event::LowWater(progress.stored().low_water),
                    );
                    let (heard, stages) = Default::default();
                    process.session.0 = Some(Session {
                        log,
                        progress,
                        judge,
                        heard,
                        stages,
                    });
                }
                self.check_admission(agent, join.log.acknowledged)?;
            }
            Poll::Ready(Err(Ended::Broken(why))) => return Err(why),
            Poll::Ready(Err(ended)) if self.setup.has_accidents => {
                match ended {
                    Ended::Stopped(Stop::TablesMissing) => process.is_refused = true,
                    Ended::Stopped(Stop::Retired) => self.see("retired during a join"),
                    _ => {}
                }
                self.end_session(agent)?;
            }
            Poll::Ready(Err(_)) => {}
        }
        Ok(())
    }

    pub(crate) fn take_inventory(
        &mut self,
        agent: usize,
        given: &inventory::Report,
        position: Lsn,
    ) -> Checked<Option<bool>> {
        let (at, database) = (self.agents[agent].server, self.agents[agent].database);
        let lacks_newest = given.lacks_newest && !self.has(Plant::IgnoreNewest);
        let (server, name) = (&mut self.servers[at], name(database));
        let missing = |xid: &Xid| Missing::of(&server.committed(*xid)?, &name);
        let report = Report {
            identity: identity(database),
            low_water: given.low_water,
            position,
            missing: given.missing.iter().filter_map(missing).collect(),
            first_omitted: None,
            lacks_newest,
        };
        let acknowledged = server.machine.last_acknowledged(&name);
        server
            .beside
            .0
            .losses
            .expire(server.machine.durable_state().retained_since);
        let changes = server.rule(self.now, |rules, facts| {
            rules.inventory(facts, &name, &report, MAX_WRITTEN)
        });
        let changes = changes.ok_or("a database was taken for another site's")?;
        for id in changes.aborts {
            if !self.has(Plant::KeepSecondClaim) {
                self.see("second claim aborted");
                self.abort(at, id, None, AbortReason::Operator)?;
            }
        }
        for record in changes.records {
            self.check_not_undone(database, &record)?;
            self.list(at, record)?;
        }
        if at == 0 {
            self.excuse_expired(database, acknowledged);
        }
        Ok(changes.is_old_copy)
    }

    /// What the database remembers of other logs than `own`. The neighbour's agents know whose they are.
    pub(crate) fn other_logs(&self, agent: usize, own: Lineage) -> LogsReport {
        let process = &self.agents[agent];
        let (database, mut report) = (
            &self.databases[process.database],
            LogsReport {
                logs: Vec::new(),
                evidence: Default::default(),
                joining: own,
                is_first: false,
            },
        );
        for (log, rows) in database.rows.0.iter().filter(|(log, _)| **log != own) {
            let of_log = |all: Vec<BranchId>| all.into_iter().filter(|id| id.log == *log).collect();
            let marks = database.marks_of(*log);
            let remains = Remains {
                low_water: marks.low_water,
                stored: rows.stored,
                has_commits: marks.promised != Floor::default(),
                proven: of_log(database.proofs()),
                prepared: of_log(database.prepared()),
            };
            report.logs.push((*log, remains));
            let evidence = Evidence {
                since: rows.coverage.since(marks.low_water),
                partners: rows.partners.clone(),
                is_closed: rows.closed_at == Some(rows.stored),
                is_shared: process.server != 0,
            };
            report.evidence.insert(*log, evidence);
        }
        report
    }

    pub(crate) fn compare_logs(&mut self, agent: usize, logs: LogsReport, is_first: bool) -> Checked<bool> {
        let (at, name) = (self.agents[agent].server, name(self.agents[agent].database));
        let records = self.servers[at].rule(self.now, |rules, facts| {
            rules.compare_logs(facts, &name, LogsReport { is_first, ..logs })
        });
        let Some(records) = records else { return Ok(false) };
        records.into_iter().try_for_each(|record| self.list(at, record))?;
        Ok(true)
    }

    /// Returns whether the log that the agent has compared its database with has welcomed it.
    pub(crate) fn hello(&mut self, agent: usize, mut hello: Hello) -> Checked<bool> {
        let process = &mut self.agents[agent];
        process.connection += 1;
        (process.is_connected, process.low_water) = (true, Floor::default());
        let (at, seen) = (process.server, hello.positions[0]);
        if self.has(Plant::SettleAfterHello) {
            let whole = Report {
                identity: hello.lineage,
                low_water: Floor::default(),
                position: 0,
                missing: Vec::new(),
                first_omitted: None,
                lacks_newest: false,
            };
            self.servers[at].rule(self.now, |rules, facts| {
                rules.inventory(facts, &hello.name, &whole, usize::MAX)
            });
        }
        let database = self.agents[agent].database;
        if at == 0 {
            self.show_proofs(database, &hello.name);
        }
        if !self.has(Plant::PresentEnd) {
            let server = &self.servers[at];
            server
                .beside
                .0
                .rules
                .lost_tail
                .expose(&server.machine, &mut hello);
        }
        let session = self.session(agent);
        self.coordinate(at, coordinator::Event::Joined { session, hello })?;
        self.check_lost_tail(agent)?;
        if at == 0 {
            self.note_asked(database);
        }
        Ok(self.agents[agent].is_connected && seen.lineage == self.servers[at].machine.lineage())
    }

    /// Only an operator may accept a copy that lacks the newest commit that its agent has acknowledged.
    fn check_admission(&mut self, agent: usize, acknowledged: Option<Xid>) -> Checked {
        let process = &self.agents[agent];
        let still = self.servers[process.server]
            .machine
            .last_acknowledged(&name(process.database));
        let acknowledged = acknowledged.filter(|xid| still == Some(*xid));
        let newest = acknowledged.and_then(|xid| self.servers[process.server].committed(xid));
        // An END after the retirement brings the acknowledgement back at a restart, although the operator has acted.
        let mut lost =
            self.databases[process.database].those(|one| one.state == State::Lost && !one.is_corrected);
        lost.retain(|id| {
            newest
                .as_ref()
                .is_some_and(|view| view.transaction_id == id.transaction_id)
        });
        lost.retain(|id| self.decided.contains(id));
        match process.is_connected && !lost.is_empty() && !self.has_forgotten {
            true => self.excuse(
                &[Excuse::QuietDump],
                "an old copy was admitted without an operator",
            ),
            false => Ok(()),
        }
    }

    /// The coordinator has refused the agent's database as an old copy.
    pub(crate) fn refuse(&mut self, agent: usize) -> Checked {
        let (server, database) = (self.agents[agent].server, self.agents[agent].database);
        if self.databases[database].those(|one| one.was_disturbed).is_empty() {
            return Err("an intact database was refused as an old copy");
        }
        self.see("old copy refused");
        self.agents[agent].is_connected = false;
        self.end_sessions(|one| (one.server, one.database) == (server, database))?;
        self.agents[agent].is_refused = true;
        let log = self.servers[server].machine.lineage();
        let prepared = self.databases[database].prepared();
        for branch in prepared.iter().filter(|id| id.log == log) {
            if Overdue::at_first_sight(branch, self.now) && self.may_fence(agent, branch) {
                let id = branch.transaction_id.clone();
                self.abort(server, id, Some(branch.created), AbortReason::Deadline)?;
            }
            let Some(view) = self.servers[server].view(self.now, branch) else {
                continue;
            };
            let planted = self.has(Plant::RefusedAborts).then_some(Decision::Abort);
            if let Some(decision) = self.verdict(agent, branch, view).decision().or(planted) {
                self.see("finished while refused");
                self.finish(database, branch, decision)?;
            }
        }
        Ok(())
    }
}
