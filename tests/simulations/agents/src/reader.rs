//! Takes snapshots of both databases, and checks that each confirmed one is whole (section 18).

use std::collections::BTreeSet;

use covenant_agent::BranchId;
use covenant_rules::Floor;

use crate::database::{Database, State};
use crate::excuses::Excuse;
use crate::world::{Checked, Plant, World, name};

const HOLD_MS: u64 = 1_000;

/// A reader's hold, and what it has done so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reader {
    /// Counts the holds, and is the id of the latest one.
    id: u64,
    is_holding: bool,
    /// The branches that were decided when the hold was asked for.
    decided: BTreeSet<BranchId>,
    stamped: usize,
    snapshots: Vec<Database>,
}

impl World {
    /// Takes the reader's next step, if it can.
    pub(crate) fn read(&mut self) -> Checked {
        let (names, waits) = ([name(0), name(1)], !self.has(Plant::HoldWithoutDrain));
        let (server, reader) = (&mut self.servers[0], &mut self.reader.0);
        if !reader.is_holding {
            let id = reader.id + 1;
            *reader = Reader {
                id,
                is_holding: server
                    .machine
                    .begin_hold(self.now - server.started, id, &names, HOLD_MS)
                    .is_ok(),
                decided: self.decided.clone(),
                ..Reader::default()
            };
        } else if reader.stamped < names.len() {
            if !waits || server.machine.hold_awaits().next().is_none() {
                return self.stamp();
            }
        } else if let Some(database) = self.databases.get(reader.snapshots.len()) {
            reader.snapshots.push(database.clone());
        } else if self.release()? {
            self.check_snapshots()?;
        }
        Ok(())
    }

    fn stamp(&mut self) -> Checked {
        let (server, at) = (&self.servers[0], self.reader.0.stamped);
        let is_harmless = |branch: &BranchId| {
            let view = server.view(self.now, branch);
            view.is_some_and(|view| {
                covenant_losses::is_uncommitted(&server.machine, &name(at), branch, &view)
            })
        };
        let judges = !self.has(Plant::HoldIgnoresPrepared) && !self.has(Plant::HoldWithoutDrain);
        if judges && !self.databases[at].prepared().iter().all(is_harmless) {
            self.see("snapshot refused for a prepared branch");
            return self.release().map(drop);
        }
        let has_losses =
            server.beside.0.losses.casts_doubt_on(&name(at)) && !self.has(Plant::HoldIgnoresLosses);
        let agent = self
            .agents
            .iter()
            .position(|one| (one.server, one.database) == (0, at) && one.is_connected);
        let checks = self.setup.has_accidents && !self.has(Plant::HoldUnconfirmed);
        if has_losses || checks && agent.is_none_or(|agent| self.store(agent, 0, Floor::default()).is_err()) {
            return self.release().map(drop);
        }
        self.databases[at].stamp.0 = self.reader.0.id;
        self.reader.0.stamped += 1;
        Ok(())
    }

    /// Returns whether the snapshots may be used.
    fn release(&mut self) -> Checked<bool> {
        let (server, reader) = (&mut self.servers[0], &mut self.reader.0);
        let (lasted, effects) = server.machine.release_hold(self.now - server.started, reader.id);
        server.store(&effects);
        reader.is_holding = false;
        let has_stamps = reader.snapshots.iter().all(|one| one.stamp.0 == reader.id);
        let has_losses = (0..2).any(|at| server.beside.0.losses.casts_doubt_on(&name(at)));
        if !effects.is_empty() {
            self.see("commit waited for a hold");
        }
        self.carry_out(0, effects)?;
        // Nothing else in a run takes so little time as the gap between two holds.
        self.now += 10;
        Ok((lasted.is_ok() || self.has(Plant::HoldUnconfirmed))
            && (has_stamps || self.has(Plant::HoldIgnoresStamp))
            && (!has_losses || self.has(Plant::HoldIgnoresLosses)))
    }

    fn check_snapshots(&mut self) -> Checked {
        let reader = self.reader.0.clone();
        for application in self.applications.clone() {
            let found = reader.snapshots.iter().zip(&application.named);
            let found = Vec::from_iter(found.filter_map(|(database, id)| database.branches.get(id)));
            // Such a transaction is torn in the databases themselves, and nobody can know that yet.
            let is_torn = found.iter().any(|one| {
                one.is_corrected
                    || one.was_settled && self.accidents.0.excuses.contains(&Excuse::LostCorrection)
                    || one.is_manual && (one.state == State::Committed || self.has_forgotten)
                    || matches!(one.state, State::Lost | State::Hidden) && self.has_forgotten
                    || one.state == State::Hidden && one.was_committed
            });
            match found.iter().filter(|one| one.state == State::Committed).count() {
                _ if is_torn => {}
                0 if reader.decided.contains(&application.named[0]) => {
                    return Err("a snapshot lacks an earlier commit");
                }
                0 => {}
                1 => return Err("a snapshot shows a part of a transaction"),
                _ => self.see("snapshot with a commit"),
            }
        }
        Ok(())
    }
}
