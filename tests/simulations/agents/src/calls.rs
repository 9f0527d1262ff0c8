//! Makes the calls of applications, agents and operators, by the rules that the coordinator applies before its machine
//! sees them (A9, A13, A14, A16).

use covenant_agent::{BranchId, Event, Leftover, xa};
use covenant_losses::KeyRefusal;
use covenant_rules::coordinator::{self, Execute, Order};
use covenant_rules::{
    AbortReason, Fingerprint, Operator, OutcomeKind, Presumption, Trace, TransactionId, UnixMillis, Wait, Xid,
};

use crate::broker;
use crate::database::State;
use crate::world::{Caller, Checked, IDS_PER_CALLER, Phase, Plant, UNREAD, World, name};

impl World {
    pub(crate) fn execute(&mut self, at: usize, request: u64) -> Checked {
        let application = &self.applications[at];
        let mut branches = Vec::new();
        for (database, id) in application.named.iter().enumerate() {
            let mut list = xa::write_list(std::slice::from_ref(id)).ok_or("a branch makes no list")?;
            if database == 0 && application.has_key {
                list = xa::with_early(&xa::with_key(&list, "the key"));
            }
            branches.push((name(database), list.into_bytes().into()));
        }
        if let Some(id) = &application.in_broker {
            let list = xa::write_resource_list(std::slice::from_ref(id)).ok_or("a branch makes no list")?;
            branches.push((broker::name(), list.into_bytes().into()));
        }
        let first = &application.named[0];
        let execute = Execute {
            transaction_id: first.transaction_id.clone(),
            created: first.created,
            fingerprint: Fingerprint([0; 16]),
            branches,
            timeout_ms: 5_000,
            wait: Wait::Decided,
            presumption: Presumption::Abort,
            trace: Trace::default(),
        };
        let is_new = |view: coordinator::View| view.outcome == OutcomeKind::NotFound;
        if application.has_key && self.servers[0].view(self.now, first).is_some_and(is_new) {
            let claimed = self.servers[0].rule(self.now, |rules, facts| rules.claim_keys(facts, &execute));
            match &claimed {
                Err((KeyRefusal::Unconfirmed, _)) => {
                    self.see("key unconfirmed after an early answer");
                    return self
                        .calls
                        .remove(&request)
                        .map_or(Ok(()), |caller| self.answer(caller, None));
                }
                Err((KeyRefusal::Lost, key)) => self.check_fact(0, &key.earlier)?,
                _ => {}
            }
            if claimed.is_err() && !self.has(Plant::AcceptLostKey) {
                self.see("lost key refused");
                self.calls.remove(&request);
                self.applications[at].phase = Phase::Gone;
                return Ok(());
            }
        }
        let known = self.servers[0].known(&execute.transaction_id);
        self.coordinate(
            0,
            coordinator::Event::Execute {
                request,
                execute,
                known,
            },
        )
    }

    /// The attempt of this application, if it has the key and could now get an early answer (A24).
    pub(crate) fn visible_attempt(&self, at: usize) -> Option<Xid> {
        let application =
            Some(&self.applications[at]).filter(|one| one.has_key && self.decided.contains(&one.named[0]))?;
        let mut branches = self.databases.iter().zip(&application.named);
        let is_visible = branches.all(|(database, id)| database.branches[id].state == State::Committed);
        let xid = self.servers[0]
            .machine
            .attempt_of(&application.named[0].transaction_id);
        xid.filter(|_| is_visible && self.agents[self.current_agent(0)].is_connected)
    }

    pub(crate) fn answer_early(&mut self, at: usize) {
        self.applications[at].has_key = false;
    }

    pub(crate) fn may_fence(&self, agent: usize, branch: &BranchId) -> bool {
        let (server, database) = (
            &self.servers[self.agents[agent].server],
            self.agents[agent].database,
        );
        let uptime = if self.has(Plant::FenceAtOnce) {
            u64::MAX
        } else {
            self.now - server.started
        };
        self.has(Plant::IgnoreLineage)
            || covenant_agent::may_fence(&server.machine, uptime, &name(database), branch)
                && !(self.agents[agent].server == 0 && self.is_unchecked())
    }

    /// An agent asks about a branch.
    pub(crate) fn call(&mut self, agent: usize, branch: BranchId, is_fence: bool) -> Checked {
        let (server, is_fence) = (
            self.agents[agent].server,
            is_fence && self.may_fence(agent, &branch),
        );
        let request = (agent as u64 + 1) * IDS_PER_CALLER + branch.number;
        let (transaction_id, created) = (branch.transaction_id.clone(), Some(branch.created));
        let known = self.servers[server].known(&transaction_id);
        self.calls.insert(request, Caller::Agent(agent, branch));
        let by = AbortReason::Deadline;
        let event = if is_fence {
            coordinator::Event::Abort {
                request,
                transaction_id,
                created,
                by,
                known,
            }
        } else {
            coordinator::Event::Get {
                request,
                transaction_id,
                created,
                known,
            }
        };
        self.coordinate(server, event)
    }

    /// The coordinator aborts or fences an id by itself.
    pub(crate) fn abort(
        &mut self,
        server: usize,
        transaction_id: TransactionId,
        created: Option<UnixMillis>,
        by: AbortReason,
    ) -> Checked {
        let (request, known) = (UNREAD, self.servers[server].known(&transaction_id));
        self.coordinate(
            server,
            coordinator::Event::Abort {
                request,
                transaction_id,
                created,
                by,
                known,
            },
        )
    }

    pub(crate) fn operate(&mut self, server: usize, order: Order) -> Checked {
        let (request, who, why) = (UNREAD, "operator".into(), "".into());
        let by = Operator { who, why };
        self.coordinate(server, coordinator::Event::Operate { request, order, by })
    }

    /// An agent reports its prepared branches.
    pub(crate) fn report(&mut self, agent: usize) -> Checked {
        let (at, database) = (self.agents[agent].server, self.agents[agent].database);
        for branch in self.databases[database].prepared() {
            let server = &self.servers[at];
            let Some(view) = server.view(self.now, &branch) else {
                continue;
            };
            let (abandoned, uptime) = (&server.beside.0.abandoned, self.now - server.started);
            match abandoned.judge(&server.machine, uptime, &name(database), &branch, &view) {
                Leftover::Fence if !self.has(Plant::TrustAbandon) => {
                    self.see("abandoned id fenced");
                    self.abort(
                        at,
                        branch.transaction_id,
                        Some(branch.created),
                        AbortReason::Caller,
                    )?;
                }
                Leftover::Fence | Leftover::Release => {
                    self.see("leftover released");
                    self.agents[agent].inbox.push_back(Event::Dropped(branch));
                }
                Leftover::Keep => {}
            }
        }
        Ok(())
    }
}
