//! Retires names and settles losses, one step of the command at a time.
//!
//! If nothing fails after a retirement, the settlement that follows it must be neither refused nor undone.

use std::ops::Bound;

use covenant_losses::{LossRecord, Obstacle, Settling, Step, hazards};
use covenant_rules::coordinator::Order;
use covenant_rules::{Control, Lsn, Name, Xid};

use crate::database::State;
use crate::excuses::Excuse;
use crate::world::{Checked, Plant, World, name};

#[derive(Clone, Debug, Default)]
pub(crate) struct Operator {
    pub(crate) command: Option<Settling>,
    /// The database that was retired last, unless something has failed or taken long since.
    pub(crate) retired: Option<usize>,
    /// The ids that were settled since then.
    settled: Vec<String>,
    /// For each database, the position of its last settlement.
    pub(crate) settled_at: [Lsn; 2],
}

impl Operator {
    /// A takeover is no failure here, unless it ends a command or comes before the agent has stored the result.
    pub(crate) fn note_takeover(&mut self) {
        if self.command.take().is_some() || !self.settled.is_empty() {
            self.retired = None;
        }
    }
}

impl World {
    /// An operator accepts the old copy.
    pub(crate) fn retire(&mut self, agent: usize) -> Checked {
        let process = &mut self.agents[agent];
        process.is_refused = false;
        let (server, database) = (process.server, process.database);
        let order = Order::Control(Control::Retire(name(database)));
        if self.servers[server].machine.may(&order).is_ok() && server == 0 {
            if !self.has(Plant::SettleAtOnce) {
                self.servers[0].rule(self.now, |rules, facts| rules.retire(facts, &name(database)));
            }
            let is_alone = self
                .agents
                .iter()
                .filter(|one| (one.server, one.database) == (0, database))
                .count()
                == 1;
            // A join learns of a quiet dump only at its end, so that failure is not over.
            let may_fail =
                self.agents[agent].join.0.is_some() && self.accidents.0.excuses.contains(&Excuse::QuietDump);
            self.operator.0.retired = (is_alone && !may_fail).then_some(database);
            self.operator.0.settled.clear();
        }
        self.operate(server, order)?;
        self.force_all(server)
    }

    fn open_ids(&self) -> impl Iterator<Item = String> {
        let listed = self.servers[0].beside.0.losses.open_from(Bound::Unbounded);
        listed
            .map(|one| one.id.clone())
            .chain(hazards(&self.servers[0].machine).map(|(_, one)| one.id))
    }

    pub(crate) fn may_settle(&self) -> bool {
        self.setup.settles && (self.operator.0.command.is_some() || self.open_ids().next().is_some())
    }

    pub(crate) fn settle(&mut self) -> Checked {
        let command = self.operator.0.command.take();
        let mut command = command.unwrap_or_else(|| Settling::completed(self.open_ids().collect()));
        let has_agent = |it: &Name| {
            self.agents
                .iter()
                .any(|one| one.server == 0 && name(one.database) == *it && one.is_connected)
        };
        let step = self.servers[0].rule(self.now, |rules, facts| {
            rules.settle(facts, &mut command, has_agent)
        });
        match step {
            Err(Obstacle::Away(away) | Obstacle::KeysAway(away)) => {
                let is_due = self.operator.0.retired.map(name) == Some(away.clone())
                    && self.servers[0].beside.0.losses.has_open(&away);
                return (!is_due)
                    .then_some(())
                    .ok_or("a settlement after a retirement was refused");
            }
            Ok(Step::Done(_)) => return Ok(()),
            Ok(Step::Wait) => self.see("settlement waits"),
            // The key's row is locked.
            Ok(Step::Correct(..) | Step::Write(_)) if self.is_key_prepared() => return Ok(()),
            Ok(Step::Correct(..)) => {}
            Ok(Step::Write(records)) => {
                records
                    .into_iter()
                    .try_for_each(|(xid, record)| self.write_settlement(xid, record))?;
                self.force_all(0)?;
            }
        }
        self.operator.0.command = Some(command);
        Ok(())
    }

    fn write_settlement(&mut self, hazard: Option<Xid>, mut record: LossRecord) -> Checked {
        self.see("loss settled");
        let loss = record.loss.clone().unwrap_or_default();
        let lsn = self.servers[0].log.len() as Lsn + 1;
        record.settled_at = lsn;
        self.servers[0].change_loss(record);
        for at in (0..self.databases.len()).filter(|at| name(*at).as_str() == loss.database) {
            self.operator.0.settled_at[at] = lsn;
            for (id, branch) in &mut self.databases[at].branches {
                let is_meant = loss.id.contains('-') || id.transaction_id.as_str() == loss.id;
                branch.is_corrected |= is_meant && branch.state != State::Committed;
                branch.was_settled |= branch.is_corrected;
            }
            if let Some(xid) = hazard {
                self.operate(
                    0,
                    Order::Forget {
                        xid,
                        participant: name(at),
                    },
                )?;
            }
        }
        self.operator.0.settled.push(loss.id);
        Ok(())
    }

    /// Checks a record that an inventory of this database has led to.
    pub(crate) fn check_not_undone(&self, database: usize, record: &LossRecord) -> Checked {
        let (operator, losses) = (&self.operator.0, &self.servers[0].beside.0.losses);
        let open = record
            .loss
            .as_ref()
            .filter(|_| !record.settled && !record.withdrawn);
        let was_settled = open.is_some_and(|one| {
            operator.settled.contains(&one.id) && losses.is_settled(&one.id, &name(database))
        });
        match was_settled && operator.retired == Some(database) {
            true => Err("an inventory has undone a settlement"),
            false => Ok(()),
        }
    }
}
