//! Lets a world come to rest without further faults, and checks how every branch has ended.

use std::ops::Bound;

use covenant_agent::{BranchId, Finding, Undecided};
use covenant_losses::{Loss, hazards};

use crate::broker::Step;
use crate::database::{Branch, State};
use crate::moves::Move;
use crate::world::{Checked, World, name};

/// A branch needs one round to pass its deadline, one to be finished, and two for its proof to be deleted.
const ROUNDS: usize = 5;
const MAX_MOVES_PER_ROUND: usize = 10_000;

impl World {
    /// The applications and the replaced agents die. The databases restart, and the current agents must do the rest.
    pub(crate) fn end(mut self) -> Checked<Self> {
        for agent in 0..self.agents.len() {
            if !self.is_current(agent) && self.setup.has_accidents {
                self.end_session(agent)?;
            } else if !self.is_current(agent) && self.agents[agent].is_connected {
                self.disconnect(agent)?;
            }
        }
        self.databases
            .iter_mut()
            .for_each(crate::database::Database::restart);
        if self.accidents.0.informed.is_some() {
            self.drain()?;
        }
        for _ in 0..ROUNDS {
            self.make(Move::Wait)?;
            self.drain()?;
            for agent in 0..self.agents.len() {
                if self.is_current(agent) {
                    self.make(Move::Retry(agent))?;
                    self.make(Move::Sweep(agent))?;
                }
            }
            if self.setup.has_broker {
                self.make(Move::Broker(Step::List(0)))?;
            }
            self.drain()?;
        }
        self.check_broker()?;
        for (at, database) in self.databases.clone().into_iter().enumerate() {
            for (id, branch) in &database.branches {
                self.check_ending(at, id, branch)?;
            }
        }
        self.check_keys()?;
        Ok(self)
    }

    fn drain(&mut self) -> Checked {
        for _ in 0..MAX_MOVES_PER_ROUND {
            match self.progress().into_iter().next() {
                Some(one) => self.make(one)?,
                None => return Ok(()),
            }
        }
        Err("the world does not come to rest")
    }

    fn check_ending(&mut self, database: usize, id: &BranchId, branch: &Branch) -> Checked {
        let agent = &self.agents[self.current_agent(database)];
        let finding = agent.machine.findings().get(id).copied();
        match finding {
            Some(Finding::Mismatch) if !branch.is_manual || self.decided.contains(id) => {
                return Err("a mismatch was reported that is none");
            }
            Some(Finding::Mismatch) => self.see("mismatch found"),
            // While its deadline lies ahead, R5 refuses a lookup, and no scan withdraws a finding.
            Some(Finding::Stuck) if id.created > self.now => {}
            Some(Finding::Stuck) => return Err("a branch is stuck in a healthy database"),
            Some(Finding::Undecided(Undecided::Forgotten)) if self.setup.settles => {}
            Some(_) if !self.has_forgotten => {
                return Err("a branch needs an operator, although no log forgot anything");
            }
            Some(Finding::Foreign) => self.see("foreign branch shown"),
            Some(Finding::Undecided(_)) => self.see("undecided branch shown"),
            None => {}
        }
        let server = &self.servers[0];
        let is_own = |one: &Loss| one.database == name(database).as_str();
        let hazards = Vec::from_iter(hazards(&server.machine).map(|(_, loss)| loss).filter(is_own));
        let has_loss = server.beside.0.losses.open_from(Bound::Unbounded).any(is_own);
        let is_held =
            server.machine.attempt_of(&id.transaction_id).is_some() || !hazards.is_empty() || has_loss;
        let is_reported = hazards.iter().any(|one| one.id == id.transaction_id.as_str());
        match (branch.state, self.decided.contains(id)) {
            (State::Prepared, _) if finding.is_none() => Err("a branch stays prepared, and is not shown"),
            (State::Committed, false) if finding.is_none() => Err("a manual commit is not reported"),
            (State::Lost | State::RolledBack, true) if branch.is_corrected => Ok(()),
            (State::RolledBack, true) if branch.was_settled && !is_reported => self.check_lost(database, id),
            (State::Lost, true) if !is_reported => self.check_lost(database, id),
            // A log that lost the COMMIT cannot miss its branch.
            (State::RolledBack, true) if !is_reported && !self.has_forgotten => {
                Err("a manual rollback is not reported")
            }
            // A hazard or a loss holds back the low-water mark, and a former log sends none.
            (State::Committed, true)
                if branch.has_proof && finding.is_none() && !is_held && !self.has_forgotten =>
            {
                Err("a proof is never deleted")
            }
            (State::Committed, true) if branch.was_disturbed => {
                self.see("committed again");
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
