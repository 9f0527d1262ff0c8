//! Takes databases and logs back to earlier states, and checks that no such loss goes unnoticed (A12, A13, A15, A16).
//!
//! Whenever a database lacks a branch that was committed, the loss is listed, it is a hazard, or the log became SUSPECT.
//! An agent that was refused does not count, because the operator here accepts every copy.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use covenant_agent::BranchId;
use covenant_agent::xa::Tag;
use covenant_losses::LossRecord;
use covenant_rules::{Floor, Lineage, Xid};

use crate::database::{Database, State};
use crate::excuses::Excuse;
use crate::gone_back::Unchecked;
use crate::moves::Fault;
use crate::world::{Checked, DEADLINE_MS, Phase, Process, World, name};

/// What a run remembers for its accidents and their checks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Accidents {
    /// The earlier states of each database, oldest first.
    copies: [Vec<Database>; 2],
    /// How many records of the log were durable at each of those states.
    pub(crate) log_ends: [Vec<usize>; 2],
    pub(crate) unchecked: Option<Unchecked>,
    /// The database that has gone back with the log, and its mark then. A mark that rose later excuses nothing.
    pub(crate) gone_back: Option<(usize, Lineage, Floor)>,
    /// How often another server has taken each database's place.
    pub(crate) servers: [u64; 2],
    /// The database that knows that the log was put back, until its agent has said Hello.
    pub(crate) informed: Option<usize>,
    pub(crate) was_put_back: bool,
    was_restored: bool,
    /// The branches that have been committed ever since the log was lost.
    witnesses: Vec<BranchId>,
    pub(crate) excuses: BTreeSet<Excuse>,
    /// Whether a lost branch may go unnoticed, because its outcome has expired.
    excused: BTreeMap<BranchId, bool>,
}

impl World {
    pub(crate) fn take_copies(&mut self) {
        let Accidents { copies, log_ends, .. } = &mut self.accidents.0;
        for ((database, copies), ends) in self.databases.iter().zip(copies).zip(log_ends) {
            if copies
                .last()
                .is_none_or(|last| last != database || last.rows.0 != database.rows.0)
            {
                ends.truncate(copies.len());
                ends.push(self.servers[0].durable);
                copies.push(database.clone());
            }
        }
    }

    pub(crate) fn possible_accidents(&self) -> Vec<Fault> {
        let (mut faults, server) = (Vec::new(), &self.servers[0]);
        for (at, database) in self.databases.iter().enumerate() {
            let is_unlocked = database.prepared().is_empty();
            for copy in 0..self.accidents.0.copies[at].len().saturating_sub(1) {
                faults.extend([Fault::Replica(at, copy), Fault::Dump(at, copy)]);
                faults.extend(self.may_go_back().then_some(Fault::GoBack(at, copy)));
                // The locks of a prepared branch would keep the dump waiting.
                faults.extend(is_unlocked.then_some(Fault::QuietDump(at, copy)));
            }
            // A copy that lacks nothing that a database has stored cannot be detected.
            let position = database.row(server.machine.lineage()).map(|row| row.position);
            let ends = server.first_end..position.map_or(0, |position| position as usize);
            faults.extend(
                ends.filter(|_| !self.has_forgotten)
                    .map(|end| Fault::PutBack(at, end)),
            );
        }
        if self.applications.len() < self.setup.transactions {
            faults.extend([Fault::PrepareAhead, Fault::PrepareAndAbandon]);
        }
        faults
    }

    /// Ends these agents' sessions and everything that they have under way, as a lost connection does in production.
    pub(crate) fn end_sessions(&mut self, is_hit: impl Fn(&Process) -> bool) -> Checked {
        for agent in 0..self.agents.len() {
            if is_hit(&self.agents[agent]) {
                self.end_session(agent)?;
                self.agents[agent].is_refused = false;
            }
        }
        Ok(())
    }

    pub(crate) fn end_session(&mut self, agent: usize) -> Checked {
        self.calls.retain(|_, caller| !caller.is_agent(agent));
        if self.agents[agent].is_connected {
            self.disconnect(agent)?;
        }
        self.agents[agent].forget_session();
        Ok(())
    }

    pub(crate) fn restore_database(&mut self, at: usize, copy: usize, keeps_prepared: bool) {
        // Until a database has met the new log, this is still the same accident.
        if self.was_replaced
            && self.databases[at]
                .row(self.servers[0].machine.lineage())
                .is_some()
        {
            self.note(Excuse::SecondAccident);
        }
        if !self.databases[at]
            .those(|one| one.state == State::Prepared && one.was_settled)
            .is_empty()
        {
            self.note(Excuse::LostCorrection);
        }
        let accidents = &mut self.accidents.0;
        self.databases[at].go_back_to(&accidents.copies[at][copy], keeps_prepared);
        accidents.copies[at].truncate(copy);
        accidents.was_restored = true;
        let committed = self.committed_branches();
        self.accidents.0.witnesses.retain(|id| committed.contains(id));
    }

    pub(crate) fn load_quietly(&mut self, at: usize, copy: usize) {
        let row = self.databases[at].row(self.servers[0].machine.lineage());
        if row.map_or(0, |row| row.position) < self.operator.0.settled_at[at] {
            self.note(Excuse::LostCorrection);
        }
        self.note(Excuse::QuietDump);
        self.restore_database(at, copy, false);
    }

    pub(crate) fn note_lost_log(&mut self) {
        if self.was_replaced {
            self.note(Excuse::SecondAccident);
        }
        (self.has_forgotten, self.was_replaced) = (true, true);
        self.accidents.0.witnesses = self.committed_branches();
    }

    /// Starts the coordinator on a plain copy of its directory. The database `informed` has stored a later position.
    /// It takes so long that every branch is overdue.
    pub(crate) fn put_back(&mut self, informed: usize, end: usize) -> Checked {
        // The copy raises the databases' marks, so a later backup of the original would miss no branch any more.
        self.backup = None;
        self.now += DEADLINE_MS + 1;
        self.end_sessions(|process| process.server == 0)?;
        self.replace_server(self.servers[0].put_back(end, self.now))?;
        // An id that runs again on a log that has not noticed its loss yet may get another outcome.
        for application in self
            .applications
            .iter_mut()
            .filter(|one| one.phase != Phase::Working)
        {
            application.phase = Phase::Gone;
        }
        self.note_lost_log();
        self.note(Excuse::PlainCopy);
        (self.accidents.0.informed, self.accidents.0.was_put_back) = (Some(informed), true);
        // The coordinator cannot wait for an agent that its copy has never heard of.
        match self.servers[0].machine.participant(&name(informed)) {
            Some(_) => Ok(()),
            None => {
                while self.accidents.0.informed.is_some() {
                    self.join(self.current_agent(informed), usize::MAX)?;
                }
                Ok(())
            }
        }
    }

    /// The agent has just said Hello.
    pub(crate) fn check_lost_tail(&mut self, agent: usize) -> Checked {
        let Process { server, database, .. } = self.agents[agent];
        let is_informed = server == 0 && self.accidents.0.informed == Some(database);
        if !self.servers[server].machine.is_suspect() {
            return (!is_informed)
                .then_some(())
                .ok_or("a log that was put back did not become SUSPECT");
        }
        if self.accidents.0.informed.take().is_some() {
            self.see("log that was put back found");
            // After a crash before SUSPECT is durable, the records of this start could hide the loss.
            self.force_all(0)?;
        }
        self.has_forgotten
            .then_some(())
            .ok_or("an intact log became SUSPECT")
    }

    /// Once outcomes have expired, an old copy is found only if it has acknowledged something and has no proof at all.
    pub(crate) fn hides_expired(&self, at: usize, acknowledged: Option<Xid>) -> bool {
        acknowledged.is_none() || !self.databases[at].proofs().is_empty()
    }

    pub(crate) fn excuse_expired(&mut self, at: usize, acknowledged: Option<Xid>) {
        let is_excused = self.hides_expired(at, acknowledged);
        for id in self.databases[at].those(|branch| branch.state == State::Lost) {
            if self.has_expired && !self.servers[0].has_retained(&id.transaction_id) {
                self.accidents.0.excused.entry(id).or_insert(is_excused);
            }
        }
    }

    /// Checks a branch that a COMMIT named, and that its database no longer has.
    pub(crate) fn check_lost(&mut self, database: usize, id: &BranchId) -> Checked {
        let server = &self.servers[0];
        let losses = server.beside.0.losses.open_from(Bound::Unbounded);
        let losses = Vec::from_iter(losses.filter(|one| one.database == name(database).as_str()));
        let is_retained = server.has_retained(&id.transaction_id);
        if losses.iter().any(|one| one.id == id.transaction_id.as_str()) {
            self.see("loss listed");
        } else if (self.has_expired || !is_retained) && losses.iter().any(|one| one.until.is_some()) {
            self.see("time range listed");
        } else {
            let excuses = self.excuses_for(database, id, is_retained);
            return self.excuse(&excuses, "a database lacks a commit, and nobody is told");
        }
        Ok(())
    }

    fn excuses_for(&mut self, at: usize, id: &BranchId, is_retained: bool) -> Vec<Excuse> {
        let mut excuses = Vec::from_iter(
            self.databases[at].branches[id]
                .was_settled
                .then_some(Excuse::LostCorrection),
        );
        // Neither of these leads to the check of A12.
        let is_unchecked = self.databases[at].branches[id].was_settled
            || !is_retained && self.accidents.0.excuses.contains(&Excuse::QuietDump);
        excuses.extend(
            (is_unchecked || self.accidents.0.excused.get(id) == Some(&true)).then_some(Excuse::Expired),
        );
        if is_retained || !self.was_replaced {
            return excuses;
        }
        excuses.extend([Excuse::PlainCopy, Excuse::SecondAccident, Excuse::Expired]);
        let rows = self.databases.iter().filter_map(|one| one.rows.0.get(&id.log));
        let mark = match self.accidents.0.gone_back {
            Some((database, log, mark)) if (database, log) == (at, id.log) => mark,
            _ => self.databases[at].marks_of(id.log).low_water,
        };
        let mut partners = rows
            .flat_map(|rows| rows.partners.values())
            .filter(|one| one.mark <= mark);
        let own = if !self
            .accidents
            .0
            .witnesses
            .iter()
            .any(|one| one.transaction_id == id.transaction_id)
        {
            Excuse::NoWitness
        } else if self.databases[at].row(id.log).is_none()
            && self.is_recovered(id.log)
            && !self.has_partners(1 - at, id.log)
        {
            Excuse::NoMarks
        } else if partners.any(|one| id.created <= one.created) {
            Excuse::SlowTransaction
        } else {
            return excuses;
        };
        self.note(own);
        vec![own]
    }

    fn is_recovered(&self, log: Lineage) -> bool {
        self.setup.settles || self.servers[0].former().contains(&log)
    }

    fn has_partners(&self, at: usize, log: Lineage) -> bool {
        self.databases[at].rows.0.get(&log).is_some_and(|rows| {
            rows.partners
                .contains_key(&Tag::of_pair(name(at).as_str(), name(1 - at).as_str()))
        })
    }

    /// A real library prepares nothing before the agent has joined, so a branch without its row is left out.
    fn committed_branches(&self) -> Vec<BranchId> {
        let of = |database: &Database| {
            let mut all = database.those(|one| one.state == State::Committed);
            all.retain(|id| database.row(id.log).is_some());
            all
        };
        self.databases.iter().flat_map(of).collect()
    }

    /// Checks the claim that this database has lost its part of a transaction.
    pub(crate) fn check_fact(&self, database: usize, id: &str) -> Checked {
        let hit = self.databases[database].those(|one| one.was_disturbed || one.state == State::RolledBack);
        let is_lost = hit
            .iter()
            .any(|one| one.transaction_id.as_str() == id && self.decided.contains(one));
        is_lost.then_some(()).ok_or("an intact commit is said to be lost")
    }

    /// Checks a change of a coordinator's list, and makes it.
    pub(crate) fn list(&mut self, server: usize, record: LossRecord) -> Checked {
        if let Some(loss) = record
            .loss
            .as_ref()
            .filter(|_| !record.settled && !record.withdrawn)
        {
            let is_touched = |one: &Database| !one.those(|one| one.was_disturbed || one.is_manual).is_empty();
            match (0..2).find(|at| name(*at).as_str() == loss.database) {
                _ if server != 0 => return Err("a coordinator that only shares the databases lists a loss"),
                None if !self.was_replaced => return Err("an intact log is listed as replaced"),
                None => self.see("replaced log listed"),
                Some(at) if loss.until.is_none() => self.check_fact(at, &loss.id)?,
                Some(_) if self.accidents.0.was_restored || self.databases.iter().any(is_touched) => {
                    self.see("doubt listed")
                }
                Some(_) => {
                    let excuses = [Excuse::SlowAgent, Excuse::Expired, Excuse::PlainCopy];
                    self.excuse(&excuses, "an intact database is doubted")?;
                }
            }
        }
        self.servers[server].change_loss(record);
        Ok(())
    }

    /// Checks that the key was used only once.
    pub(crate) fn check_keys(&mut self) -> Checked {
        let keyed = self.applications.iter().filter(|one| one.has_key);
        let uses = keyed.filter(|one| self.decided.contains(&one.named[0])).count();
        match uses > 1 && !self.has_forgotten {
            true => self.excuse(
                &[Excuse::QuietDump],
                "two transactions have committed with one key",
            ),
            false => Ok(()),
        }
    }

    /// Whether the first database lets a new transaction claim the run's one key.
    pub(crate) fn is_key_free(&self) -> bool {
        let mut keyed = self.applications.iter().filter(|one| one.has_key);
        let is_gone = |id| {
            let branch = self.databases[0].branches.get(id);
            branch.is_none_or(|one| {
                matches!(one.state, State::Lost | State::RolledBack) && !one.is_manual && !one.is_corrected
            })
        };
        self.setup.has_accidents
            && self.operator.0.command.is_none()
            && keyed.all(|one| is_gone(&one.named[0]))
    }

    pub(crate) fn is_key_prepared(&self) -> bool {
        let prepared = self.databases[0].prepared();
        self.applications
            .iter()
            .any(|one| one.has_key && prepared.contains(&one.named[0]))
    }
}
